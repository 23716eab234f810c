//! Failures of TLS lead to their rows in the manual. The tests of the other rows are in the parent module, in
//! `managed.rs`, in `tests/warnings.rs` and in `tests/service`.

use harness::process::{command_without_settings, free_port};
use harness::{Server, over, promptly, until};
use rcgen::{ExtendedKeyUsagePurpose, date_time_ymd};
use redlock_quorum::NodeConfig;

use super::{ASKING, Authority, HERE, Identity, NOT_ASKING, master_and_sentinel, server_as, write};
use crate::repository::tidy::read;

const TABLE: &str = "deploy/runbook.md#tls-errors";

/// Returns all that the command prints when it fails.
async fn failure(server: &Server, trusted: &Authority, client: &Identity, line: &str) -> String {
    let file = |name, text: &str| write(server.directory(), name, text);
    let settings = format!(
        "[[nodes]]\naddress = 'rediss://{}'\nca_certificate = '{}'\nclient_certificate = '{}'\nclient_key = '{}'",
        server.address(),
        file("trusted.pem", &trusted.pem()),
        file("client.pem", &client.certificate),
        file("client.key", &client.key),
    );
    let mut command = tokio::process::Command::from(command_without_settings(env!("CARGO_BIN_EXE_redlock")));
    command.args(["--config", &file("redlock.toml", &settings)]).args(line.split(' '));
    let output = promptly(command.output()).await.expect("started");
    assert!(!output.status.success(), "{output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
}

#[tokio::test]
async fn refused_certificate_leads_to_the_table() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let mut server = server_as(&ours.sign(&HERE), &ours.pem(), &ASKING).await;
    let for_servers = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let mistakes = [
        ("UnknownIssuer", &theirs, ours.sign(&HERE)),
        ("UnknownCA", &ours, theirs.sign(&HERE)),
        ("CertificateExpired", &ours, ours.sign_with(&HERE, |it| it.not_after = date_time_ymd(2000, 1, 1))),
        ("BadCertificate", &ours, ours.sign_with(&HERE, |it| it.not_before = date_time_ymd(3000, 1, 1))),
        ("UnsupportedCertificate", &ours, ours.sign_with(&HERE, |it| it.extended_key_usages = for_servers)),
    ];
    // With TLS 1.3, the server refuses a certificate only after the client has finished its handshake.
    for version in ["TLSv1.2", "TLSv1.3"] {
        server.type_in::<()>(&format!("CONFIG SET tls-protocols {version}")).await;
        for (error, trusted, client) in &mistakes {
            for line in ["status", "run job --nonblock -- true"] {
                let said = failure(&server, trusted, client, line).await;
                assert!(said.contains(error) && said.contains(TABLE), "{version}, {line}: {said}");
                assert!(!said.contains("the login"), "{version}, {line}: {said}");
            }
            assert!(read("deploy/runbook.md").contains(&format!("{error}` |")), "{error}");
        }
    }
    server.kill();
    for line in ["status", "run job --nonblock -- true"] {
        let said = failure(&server, &ours, &ours.sign(&HERE), line).await;
        assert!(!said.contains(TABLE), "{said}");
    }
}

#[tokio::test]
async fn lock_with_an_untrusted_sentinel_leads_to_the_table() {
    let (_master, _sentinel, address) = master_and_sentinel(&Authority::new("ours")).await;
    let node = NodeConfig::new(address).ca_certificate(Authority::new("theirs").pem());
    let redlock = over([node]).connect_lazy().expect("valid settings");
    until("the cause and the table", async || {
        let error = redlock.mutex("job").try_acquire().await.expect_err("no master").to_string();
        error.contains("UnknownIssuer") && error.contains(TABLE)
    })
    .await;
}

/// Checks that a client of this node gets the `error`, and that the table has a row for it.
async fn assert_leads_to_its_row(node: NodeConfig, error: &str) {
    let said = promptly(over([node]).connect()).await.expect_err(error).to_string();
    assert!(said.contains(error) && said.contains(TABLE), "{error}: {said}");
    assert!(read("deploy/runbook.md").contains(&format!("| `{error}` |")), "{error}");
}

fn node_of(server: &Server, trusted: &Authority) -> NodeConfig {
    NodeConfig::new(format!("rediss://{}", server.address())).ca_certificate(trusted.pem())
}

#[tokio::test]
async fn missing_client_certificate_leads_to_the_table() {
    let ours = Authority::new("ours");
    let server = server_as(&ours.sign(&HERE), &ours.pem(), &ASKING).await;
    for (version, error) in [("TLSv1.2", "HandshakeFailure"), ("TLSv1.3", "CertificateRequired")] {
        server.type_in::<()>(&format!("CONFIG SET tls-protocols {version}")).await;
        assert_leads_to_its_row(node_of(&server, &ours), error).await;
    }
}

#[tokio::test]
async fn certificate_of_version_1_leads_to_the_table() {
    let ours = Authority::new("ours");
    // rcgen writes only version 3, so edit that field in the Base64 text. The long name gives the field a
    // fixed offset. A client checks the version before the signature.
    let mut identity = ours.sign(&["127.0.0.1", &"a".repeat(60)]);
    assert!(identity.certificate.contains("AwIBAg"), "{}", identity.certificate);
    identity.certificate = identity.certificate.replacen("AwIBAg", "AwIBAA", 1);
    let server = server_as(&identity, &ours.pem(), &NOT_ASKING).await;
    assert_leads_to_its_row(node_of(&server, &ours), "UnsupportedCertVersion").await;
}

/// The client's second connection to a member of a cluster resumes the session of its first one.
#[tokio::test]
async fn refused_session_ticket_leads_to_the_table() {
    let ours = Authority::new("ours");
    let bus = free_port().to_string();
    let member = ["--cluster-enabled", "yes", "--cluster-port", &bus, "--tls-cluster", "yes"];
    let more = ["--cluster-announce-ip", "127.0.0.1", "--tls-session-caching", "no"];
    let server = server_as(&ours.sign(&HERE), &ours.pem(), &[&member[..], &more, &ASKING].concat()).await;
    server.take_all_slots("CLUSTER").await;
    let client = ours.sign(&HERE);
    let node = NodeConfig::new(format!("rediss+cluster://{}", server.address()))
        .ca_certificate(ours.pem())
        .client_certificate(&client.certificate, &client.key);
    assert_leads_to_its_row(node, "InternalError").await;
}
