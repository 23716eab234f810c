//! TLS connections to real servers, with new certificates for each test.

#[cfg(feature = "cli")]
mod failures;
#[cfg(feature = "serde")]
mod files;
mod renewal;

use std::path::Path;
use std::time::Duration;

use crate::servers::connecting::{at_distance, gets_a_lock};
use futures::future::join_all;
use harness::process::free_port;
use harness::proxy::Direction;
use harness::sentinels::Sentinel;
use harness::{Cluster, PROMPT, Server, over, owned, unprotected, until};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use redlock_quorum::{ConnectError, NodeConfig, Redlock, RedlockBuilder};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// A certificate authority.
struct Authority(CertifiedIssuer<'static, KeyPair>);

/// A certificate and its key, in PEM.
struct Identity {
    certificate: String,
    key: String,
}

impl Authority {
    fn new(name: &str) -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, name);
        let key = KeyPair::generate().expect("a key");
        Authority(CertifiedIssuer::self_signed(params, key).expect("an authority"))
    }

    fn pem(&self) -> String {
        self.0.pem()
    }

    /// Creates a self-signed certificate.
    fn of_itself(names: &[&str], is_ca: IsCa) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(owned(names)).expect("names");
        params.is_ca = is_ca;
        let certificate = params.self_signed(&key).expect("signed");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
    }

    fn sign(&self, names: &[&str]) -> Identity {
        self.sign_with(names, |_| {})
    }

    fn sign_with(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Identity {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::new(owned(names)).expect("names");
        change(&mut params);
        let certificate = params.signed_by(&key, &self.0).expect("signed");
        Identity { certificate: certificate.pem(), key: key.serialize_pem() }
    }
}

/// Starts servers that support only TLS. Each one has a certificate for these names.
async fn cluster(count: usize, authority: &Authority, names: &[&str], more: &[&str]) -> Cluster {
    let server = || async { server_as(&authority.sign(names), &authority.pem(), more).await };
    Cluster { servers: join_all((0..count).map(|_| server())).await }
}

async fn server_as(identity: &Identity, authority: &str, more: &[&str]) -> Server {
    Server::start_in(|directory, port| [only_tls(identity, authority, directory, port), owned(more)].concat())
        .await
}

/// Returns the arguments of a server that supports only TLS.
fn only_tls(identity: &Identity, authority: &str, directory: &Path, port: u16) -> Vec<String> {
    let mut arguments = owned(&["--port", "0", "--tls-port", &port.to_string()]);
    for (option, file, text) in [
        ("--tls-cert-file", "cert.pem", identity.certificate.as_str()),
        ("--tls-key-file", "key.pem", &identity.key),
        ("--tls-ca-cert-file", "ca.pem", authority),
    ] {
        arguments.extend([option.to_owned(), write(directory, file, text)]);
    }
    arguments
}

fn write(directory: &Path, file: &str, text: impl AsRef<[u8]>) -> String {
    let path = directory.join(file);
    std::fs::write(&path, text).expect("a writable directory");
    path.display().to_string()
}

const HERE: [&str; 2] = ["127.0.0.1", "localhost"];

/// Whether a server asks its clients for a certificate.
const ASKING: [&str; 2] = ["--tls-auth-clients", "yes"];
const NOT_ASKING: [&str; 2] = ["--tls-auth-clients", "no"];

/// Returns the builder of a client. The address of each node is `before`, followed by its port. `complete` adds settings to each
/// node.
fn nodes(cluster: &Cluster, before: &str, complete: impl Fn(NodeConfig) -> NodeConfig) -> RedlockBuilder {
    let node = |server: &Server| complete(NodeConfig::new(format!("{before}{}", server.port())));
    over(cluster.servers.iter().map(node))
}

/// Checks that the client cannot connect, and that a majority of the nodes reports this reason. The last node may not have
/// answered yet.
async fn refused_because(builder: RedlockBuilder, because: &str) {
    let error = builder.connect().await.expect_err("refused");
    let ConnectError::NoQuorum { nodes } = &error else { panic!("{error}") };
    let count =
        nodes.iter().filter_map(|(_, reason)| reason.as_ref()).filter(|said| said.contains(because)).count();
    assert!(count > nodes.len() / 2, "{because:?} is not said: {error:#}");
}

/// Starts one server that supports only TLS, and returns it with the builder of a client.
pub(crate) async fn server_and_builder() -> (Cluster, RedlockBuilder) {
    let authority = Authority::new("ours");
    let cluster = cluster(1, &authority, &HERE, &NOT_ASKING).await;
    let builder = nodes(&cluster, "rediss://127.0.0.1:", |node| node.ca_certificate(authority.pem()));
    (cluster, builder)
}

async fn use_lock_in_every_way(redlock: &Redlock, cluster: &Cluster) {
    let guard = redlock.mutex("a").acquire().await.expect("a free lock");
    assert!(redlock.clone().mutex("a").try_acquire().await.is_err_and(|error| error.is_held()));
    let all = cluster.servers.len();
    until("the key is everywhere", async || cluster.ours().await.len() == all).await;
    guard.extend(Duration::from_secs(10)).await.expect("extended");
    let release = guard.release().await;
    release.expect("the lock was held");
    cluster.assert_nothing_left().await;
}

#[tokio::test]
async fn lock_works_over_tls() {
    let authority = Authority::new("ours");
    let cluster = cluster(3, &authority, &HERE, &NOT_ASKING).await;
    for before in ["rediss://127.0.0.1:", "rediss://localhost:", "valkeys://127.0.0.1:"] {
        let redlock = nodes(&cluster, before, |node| node.ca_certificate(authority.pem())).connect().await;
        use_lock_in_every_way(&redlock.unwrap_or_else(|error| panic!("{before}: {error:#}")), &cluster).await;
    }
}

/// No other test uses the provider of the process. `tests/package` tests `tls-no-provider` without `tls`.
#[tokio::test]
async fn feature_tls_neither_installs_nor_uses_a_default_provider() {
    let (_cluster, builder) = server_and_builder().await;
    gets_a_lock(builder.clone()).await;
    #[allow(deprecated)]
    let unsuitable = CryptoProvider { cipher_suites: Vec::new(), ..ring::default_provider() };
    unsuitable.install_default().expect("the client has installed none");
    gets_a_lock(builder).await;
}

/// The Sentinel and the master have certificates for different host names. Also returns the node's address.
async fn master_and_sentinel(authority: &Authority) -> (Cluster, Sentinel, String) {
    let master = cluster(1, authority, &["127.0.0.1"], &NOT_ASKING).await;
    let identity = authority.sign(&["localhost"]);
    let sentinel = Sentinel::start(&master.servers[0], 1, PROMPT, |directory, port| {
        let tls = only_tls(&identity, &authority.pem(), directory, port);
        [tls, owned(&["--tls-replication", "yes"]), owned(&NOT_ASKING)].concat()
    })
    .await;
    let address = format!("rediss+sentinel://localhost:{}/mymaster?sentinel_password=guard", sentinel.port());
    (master, sentinel, address)
}

#[tokio::test]
async fn sentinel_and_master_are_reached_over_tls() {
    let authority = Authority::new("ours");
    let (master, _sentinel, address) = master_and_sentinel(&authority).await;
    let builder = over([NodeConfig::new(address).ca_certificate(authority.pem())]);
    let mut redlock = None;
    until("the Sentinel has watched the master for two seconds", async || {
        redlock = builder.clone().connect().await.ok();
        redlock.is_some()
    })
    .await;
    use_lock_in_every_way(&redlock.expect("connected"), &master).await;
}

/// Announces its IP address, but its certificate only contains `localhost`.
async fn only_cluster_member(authority: &Authority) -> Server {
    let bus = free_port().to_string();
    let member = [
        &["--cluster-enabled", "yes", "--cluster-port", &bus, "--tls-cluster", "yes"][..],
        &["--cluster-announce-ip", "127.0.0.1", NOT_ASKING[0], NOT_ASKING[1]][..],
    ]
    .concat();
    let server = server_as(&authority.sign(&["localhost"]), &authority.pem(), &member).await;
    server.take_all_slots("CLUSTER").await;
    server
}

/// Some managed clusters announce IP addresses, but their certificates only contain the configured host name.
#[tokio::test]
async fn cluster_member_may_have_a_certificate_for_the_configured_name() {
    let authority = Authority::new("ours");
    let server = only_cluster_member(&authority).await;
    let connect = async |host: &str| {
        let address = format!("rediss+cluster://{host}:{}", server.port());
        over([NodeConfig::new(address).ca_certificate(authority.pem())]).connect().await
    };
    let mut redlock = None;
    until("a complete cluster", async || {
        redlock = connect("localhost").await.ok();
        redlock.is_some()
    })
    .await;
    let redlock = redlock.expect("connected");
    redlock.mutex("a").acquire().await.expect("free").release().await.expect("the lock was held");
    let diagnosis = redlock.diagnose().await;
    assert!(diagnosis.to_string().contains("the Redis Cluster has only one master"), "{diagnosis}");
    let error = connect("127.0.0.1").await.expect_err("the certificate has another name").to_string();
    assert!(error.contains("certificate not valid for name"), "{error}");
}

#[tokio::test]
async fn tls_1_2_and_1_3_are_supported() {
    let authority = Authority::new("ours");
    for version in ["TLSv1.2", "TLSv1.3"] {
        let protocol = [NOT_ASKING, ["--tls-protocols", version]].concat();
        let cluster = cluster(1, &authority, &HERE, &protocol).await;
        let redlock = nodes(&cluster, "rediss://127.0.0.1:", |node| node.ca_certificate(authority.pem()));
        use_lock_in_every_way(&redlock.connect().await.expect(version), &cluster).await;
    }
}

#[tokio::test]
async fn distant_server_with_tls_grants_a_lock() {
    let authority = Authority::new("ours");
    let cluster = cluster(1, &authority, &HERE, &NOT_ASKING).await;
    let proxy = at_distance(cluster.servers[0].port(), Duration::from_millis(600)).await;
    let node = NodeConfig::new(format!("rediss://{}", proxy.address())).ca_certificate(authority.pem());
    gets_a_lock(over([node.clone()])).await;
    proxy.hold(Direction::BOTH);
    refused_because(over([node]), "timed out while waiting for the TLS handshake").await;
}

#[tokio::test]
async fn one_of_several_authorities_is_sufficient() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let cluster = cluster(3, &ours, &HERE, &NOT_ASKING).await;
    let both = format!("{}{}", theirs.pem(), ours.pem());
    let redlock = nodes(&cluster, "rediss://127.0.0.1:", |node| node.ca_certificate(&both)).connect().await;
    use_lock_in_every_way(&redlock.expect("a majority"), &cluster).await;
}

#[tokio::test]
async fn pem_with_byte_order_marks_works_in_each_setting() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let cluster = cluster(1, &ours, &HERE, &ASKING).await;
    let client = ours.sign(&["client"]);
    let saved = |pem: &str| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
    let (certificate, key) = (saved(&client.certificate), saved(&client.key));
    let latin_1 = b"B\xfcro \xef\xbb\n";
    let bundle = [theirs.pem().as_bytes(), latin_1, saved(&ours.pem()).as_bytes()].concat();
    for authorities in [bundle, saved(&ours.pem()).into_bytes()] {
        let complete =
            |node: NodeConfig| node.ca_certificate(&authorities).client_certificate(&certificate, &key);
        gets_a_lock(nodes(&cluster, "rediss://127.0.0.1:", complete)).await;
        #[cfg(feature = "serde")]
        {
            let server = &cluster.servers[0];
            let settings = serde_json::json!({ "nodes": [{
                "address": format!("rediss://{}", server.address()),
                "ca_certificate": write(server.directory(), "saved-ca.pem", &authorities),
                "client_certificate": write(server.directory(), "saved.pem", &certificate),
                "client_key": write(server.directory(), "saved.key", &key),
            }]});
            gets_a_lock(serde_json::from_value(settings).expect("valid settings")).await;
        }
    }
}

#[tokio::test]
async fn self_signed_certificate_is_trusted_unless_it_is_a_ca() {
    for (is_ca, refusal) in
        [(IsCa::NoCa, None), (IsCa::Ca(BasicConstraints::Unconstrained), Some("CaUsedAsEndEntity"))]
    {
        let identity = Authority::of_itself(&["127.0.0.1"], is_ca);
        let server = server_as(&identity, &identity.certificate, &NOT_ASKING).await;
        let cluster = Cluster { servers: vec![server] };
        let builder =
            nodes(&cluster, "rediss://127.0.0.1:", |node| node.ca_certificate(&identity.certificate));
        match refusal {
            None => use_lock_in_every_way(&builder.connect().await.expect("trusted"), &cluster).await,
            Some(refusal) => refused_because(builder, refusal).await,
        }
    }
}

#[tokio::test]
async fn unknown_authority_is_refused() {
    let (ours, theirs) = (Authority::new("ours"), Authority::new("theirs"));
    let cluster = cluster(3, &ours, &HERE, &NOT_ASKING).await;
    let with_theirs = |node: NodeConfig| node.ca_certificate(theirs.pem());
    refused_because(nodes(&cluster, "rediss://127.0.0.1:", with_theirs), "invalid peer certificate: ").await;
    refused_because(nodes(&cluster, "rediss://127.0.0.1:", |node| node), "invalid peer certificate: ").await;
}

#[tokio::test]
async fn certificate_for_another_name_is_refused() {
    let authority = Authority::new("ours");
    let cluster = cluster(3, &authority, &["redis.elsewhere"], &NOT_ASKING).await;
    for before in ["rediss://127.0.0.1:", "rediss://localhost:"] {
        let builder = nodes(&cluster, before, |node| node.ca_certificate(authority.pem()));
        refused_because(builder, "certificate not valid for name").await;
    }
}

#[tokio::test]
async fn client_certificate_is_sent_if_the_server_asks() {
    let authority = Authority::new("ours");
    let cluster = cluster(3, &authority, &HERE, &ASKING).await;
    let trusting = |node: NodeConfig| node.ca_certificate(authority.pem());
    refused_because(nodes(&cluster, "rediss://127.0.0.1:", trusting), "ertificate").await;

    let stranger = Authority::new("theirs").sign(&["client"]);
    let strange = |node| trusting(node).client_certificate(&stranger.certificate, &stranger.key);
    refused_because(nodes(&cluster, "rediss://127.0.0.1:", strange), "received fatal alert").await;

    let client = authority.sign(&["client"]);
    let known = |node| trusting(node).client_certificate(&client.certificate, &client.key);
    let redlock = nodes(&cluster, "rediss://127.0.0.1:", known).connect().await.expect("a majority");
    use_lock_in_every_way(&redlock, &cluster).await;
}

#[tokio::test]
async fn private_key_of_another_certificate_is_refused_early() {
    let authority = Authority::new("ours");
    let (one, other) = (authority.sign(&["one"]), authority.sign(&["other"]));
    let node = NodeConfig::new("rediss://:secret@127.0.0.1:1")
        .ca_certificate(authority.pem())
        .client_certificate(&one.certificate, &other.key);
    let error = Redlock::builder().nodes(node.clone()).connect_lazy().expect_err("refused");
    let ConnectError::Settings(settings) = &error else { panic!("{error}") };
    assert_eq!(settings.field(), "client_certificate");
    assert!(settings.bound().contains("its own private key"), "{error}");
    let shown = format!("{error} {error:?} {node:?}");
    let in_key = other.key.lines().nth(1).expect("PEM");
    assert!(!shown.contains("secret") && !shown.contains(in_key), "{shown}");
}

#[tokio::test]
async fn password_over_tls_works_and_is_not_shown() {
    let authority = Authority::new("ours");
    let cluster = cluster(3, &authority, &HERE, &NOT_ASKING).await;
    for server in &cluster.servers {
        server.type_in::<()>("CONFIG SET requirepass first-secret").await;
    }
    let trusting = |node: NodeConfig| node.ca_certificate(authority.pem());
    let wrong = nodes(&cluster, "rediss://:wrong-secret@127.0.0.1:", trusting);
    let shown = format!("{wrong:?} {:?}", wrong.clone().connect().await.expect_err("refused"));
    assert!(shown.contains("wrong user name or password") && !shown.contains("secret"), "{shown}");
    let right = nodes(&cluster, "rediss://:first-secret@127.0.0.1:", trusting).connect().await;
    use_lock_in_every_way(&right.expect("a majority"), &cluster).await;
}

#[tokio::test]
async fn plain_and_tls_connections_do_not_mix() {
    let authority = Authority::new("ours");
    let (secure, plain) = (cluster(1, &authority, &HERE, &NOT_ASKING).await, Cluster::start(1).await);
    let trusting = |node: NodeConfig| node.ca_certificate(authority.pem());
    let quickly = Duration::from_millis(500);
    for builder in
        [nodes(&secure, "redis://127.0.0.1:", |node| node), nodes(&plain, "rediss://127.0.0.1:", trusting)]
    {
        let error = builder
            .connect_timeout(quickly)
            .connect()
            .await
            .expect_err("TLS and plain connections do not work together");
        assert!(matches!(error, ConnectError::NoQuorum { .. }), "{error:#}");
    }
}

#[tokio::test]
async fn restarted_node_is_reconnected_over_tls() {
    let authority = Authority::new("ours");
    let client = authority.sign(&["client"]);
    let mut cluster = cluster(3, &authority, &HERE, &ASKING).await;
    let builder = nodes(&cluster, "rediss://127.0.0.1:", |node| {
        node.ca_certificate(authority.pem()).client_certificate(&client.certificate, &client.key)
    });
    let redlock = unprotected(builder).connect().await.expect("a majority");

    cluster.servers[0].kill();
    let guard = redlock.mutex("a").acquire().await.expect("a majority is left");
    guard.release().await.expect("released");
    cluster.servers[1].kill();
    redlock
        .mutex("a")
        .acquire_timeout(Duration::from_millis(50))
        .acquire()
        .await
        .expect_err("no majority is left");
    for server in &mut cluster.servers {
        server.restart_empty().await;
    }
    let guard = redlock
        .mutex("a")
        .acquire_timeout(PROMPT * 2)
        .acquire()
        .await
        .expect("the nodes are reachable again");
    guard.release().await.expect("released");
    cluster.assert_nothing_left().await;
    use_lock_in_every_way(&redlock, &cluster).await;
}

/// A process reads the system certificates only once. So this test continues in a child process that trusts our authority.
#[tokio::test]
async fn system_certificates_are_trusted() {
    const NODE: &str = "REDLOCK_TEST_NODE";
    if let Ok(node) = std::env::var(NODE) {
        let redlock = over([node]).connect().await.expect("trusted");
        redlock.mutex("a").acquire().await.expect("free").release().await.expect("released");
        return;
    }
    let authority = Authority::new("ours");
    let cluster = cluster(1, &authority, &HERE, &NOT_ASKING).await;
    let server = &cluster.servers[0];
    let run = |trusted: &Authority| {
        std::process::Command::new(std::env::current_exe().expect("the path of this test"))
            .args(["--exact", "servers::tls::system_certificates_are_trusted"])
            .env(NODE, format!("rediss://127.0.0.1:{}", server.port()))
            .env("SSL_CERT_FILE", write(server.directory(), "machine.pem", trusted.pem()))
            .env_remove("SSL_CERT_DIR")
            .output()
            .expect("run")
    };
    let trusted = run(&authority);
    assert!(trusted.status.success(), "{}", String::from_utf8_lossy(&trusted.stdout));
    assert!(!run(&Authority::new("theirs")).status.success());
}
