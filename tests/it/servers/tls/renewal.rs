//! Certificate files that change while a client runs.

use std::os::unix::fs::symlink;
use std::path::PathBuf;

use harness::process::Directory;
use harness::{SHORT_TTL, Server, over, promptly, renewed, until};
use redlock_quorum::{Guard, NodeConfig, Redlock};

use super::{ASKING, Authority, HERE, Identity, master_and_sentinel, only_cluster_member, server_as, write};
use crate::common::{acquired, all_vote, connected, in_the_end, released};

/// The files of a client, as Kubernetes mounts a Secret: a renewal replaces the link to their folder.
struct Secret(Directory);

impl Secret {
    fn new(authorities: &str, identity: &Identity) -> Self {
        let secret = Secret(Directory::new());
        secret.renew(authorities, identity);
        secret
    }

    fn renew(&self, authorities: &str, identity: &Identity) {
        let root = self.0.path();
        let folder = root.join(std::fs::read_dir(root).expect("a folder").count().to_string());
        std::fs::create_dir(&folder).expect("a new folder");
        write(&folder, "ca.crt", authorities);
        write(&folder, "tls.crt", &identity.certificate);
        write(&folder, "tls.key", &identity.key);
        symlink(folder, root.join("next")).expect("a new link");
        std::fs::rename(root.join("next"), root.join("data")).expect("a writable folder");
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join("data").join(name)
    }

    fn node(&self, address: String) -> NodeConfig {
        let node = NodeConfig::new(address).ca_certificate_file(self.path("ca.crt")).expect("a file");
        node.client_certificate_files(self.path("tls.crt"), self.path("tls.key")).expect("two files")
    }

    async fn client(&self, server: &Server) -> Redlock {
        connected(over([self.node(format!("rediss://{}", server.address()))]).ttl(SHORT_TTL)).await
    }

    /// The manual's example, with this server and these files.
    #[cfg(feature = "cli")]
    fn settings(&self, server: &Server) -> String {
        let page = include_str!("../../../../docs/servers.md");
        let example = page.split("```").find_map(|code| code.strip_prefix("toml")).expect("the example");
        let mut settings = example.replace("10.0.0.1", &server.address());
        for (theirs, ours) in [("ca.pem", "ca.crt"), ("client.pem", "tls.crt"), ("client.key", "tls.key")] {
            settings = settings.replace(&format!("/etc/redis/{theirs}"), &self.path(ours).to_string_lossy());
        }
        settings
    }
}

/// Starts a server that asks for client certificates, and creates the files for its clients.
async fn server_and_secret(authority: &Authority) -> (Server, Secret) {
    let server = server_as(&authority.sign(&HERE), &authority.pem(), &ASKING).await;
    (server, Secret::new(&authority.pem(), &authority.sign(&["client"])))
}

/// The server also forgets its TLS sessions, so the next connection needs the certificates.
async fn reconfigure(server: &Server, authorities: &str, identity: &Identity) {
    let path = write(server.directory(), "ca.pem", authorities);
    write(server.directory(), "key.pem", &identity.key);
    write(server.directory(), "cert.pem", &identity.certificate);
    server.ask::<()>(redis::cmd("CONFIG").arg(&["SET", "tls-ca-cert-file", &path])).await;
    server.kill_clients().await;
}

async fn assert_reconnects(redlock: &Redlock, guard: &Guard) {
    released(in_the_end(redlock.mutex("other")).await).await.expect("the lock was held");
    assert!(guard.is_valid(), "{:#}", guard.last_report());
}

/// The order of docs/servers.md, with a reconnect after each step.
#[tokio::test]
async fn holder_and_waiter_survive_a_new_authority() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let both = old.pem() + &new.pem();
    let (server, secret) = server_and_secret(&old).await;
    let (holder, standby) = (secret.client(&server).await, secret.client(&server).await);
    let guard = acquired(holder.mutex("job")).await;
    let waiter = tokio::spawn(in_the_end(standby.mutex("job")));

    for (trusted, signer) in [(&both, &old), (&both, &new), (&new.pem(), &new)] {
        secret.renew(trusted, &signer.sign(&["client"]));
        reconfigure(&server, trusted, &signer.sign(&HERE)).await;
        assert_reconnects(&holder, &guard).await;
    }
    renewed(&guard).await;
    assert!(!waiter.is_finished());
    released(guard).await.expect("the lock was held");
    drop(waiter.await.expect("no panic"));

    reconfigure(&server, &new.pem(), &old.sign(&HERE)).await;
    until("a refusal of the old authority", async || {
        holder.diagnose().await.to_string().contains("invalid peer certificate")
    })
    .await;
}

#[tokio::test]
async fn sentinel_and_cluster_use_renewed_files() {
    let (wrong, right) = (Authority::new("wrong"), Authority::new("right"));
    let (_master, _sentinel, with_sentinel) = master_and_sentinel(&right).await;
    let member = only_cluster_member(&right).await;
    for address in [with_sentinel, format!("rediss+cluster://localhost:{}", member.port())] {
        let identity = right.sign(&["client"]);
        let secret = Secret::new(&wrong.pem(), &identity);
        let redlock = over([secret.node(address)]).connect_lazy().expect("valid settings");
        until("a refusal", async || {
            redlock.diagnose().await.to_string().contains("invalid peer certificate")
        })
        .await;
        secret.renew(&right.pem(), &identity);
        all_vote(&redlock).await;
    }
}

#[tokio::test]
async fn holder_with_broken_files_keeps_the_last_good_ones() {
    let authority = Authority::new("ours");
    let (server, secret) = server_and_secret(&authority).await;
    let redlock = secret.client(&server).await;
    let guard = acquired(redlock.mutex("job")).await;
    let other = authority.sign(&["other"]);
    let faults: [&dyn Fn() -> std::io::Result<()>; 5] = [
        &|| std::fs::write(secret.path("tls.crt"), &other.certificate),
        &|| std::fs::write(secret.path("tls.key"), &other.key[..100]),
        &|| std::fs::write(secret.path("ca.crt"), ""),
        &|| std::fs::remove_file(secret.path("tls.crt")),
        &|| {
            std::fs::remove_file(secret.path("tls.crt"))?;
            std::process::Command::new("mkfifo").arg(secret.path("tls.crt")).status().map(drop)
        },
    ];
    for fault in faults {
        // Otherwise, an earlier fault would hide this one.
        secret.renew(&authority.pem(), &authority.sign(&["client"]));
        fault().expect("a writable folder");
        reconfigure(&server, &authority.pem(), &authority.sign(&HERE)).await;
        assert_reconnects(&redlock, &guard).await;
    }
    renewed(&guard).await;
    promptly(guard.release()).await.expect("the lock was held");
}

/// The files of a CA arrive before the server trusts it.
#[cfg(feature = "cli")]
#[tokio::test]
async fn only_reload_certificates_reads_the_files_again() {
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let (server, secret) = server_and_secret(&old).await;
    let client = async |settings: &str| connected(toml::from_str(settings).expect("valid settings")).await;
    let settings = secret.settings(&server);
    let reloading = client(&settings).await;
    let switched_off = client(&settings.replace("= true", "= false")).await;
    let unset = client(&settings.replace("reload_certificates = true", "")).await;

    secret.renew(&new.pem(), &new.sign(&["client"]));
    until("a refusal", async || {
        server.kill_clients().await;
        promptly(reloading.mutex("a").try_acquire())
            .await
            .is_err_and(|error| format!("{error:#}").contains("invalid peer certificate"))
    })
    .await;
    for redlock in [switched_off, unset] {
        released(in_the_end(redlock.mutex("b")).await).await.expect("the lock was held");
    }
}

#[cfg(all(feature = "cli", target_os = "linux"))]
#[tokio::test]
async fn command_warns_once_of_an_unusable_file() {
    use std::process::Stdio;
    use tokio::io::{AsyncBufReadExt, BufReader};

    use crate::common::secs;

    let authority = Authority::new("ours");
    let (server, secret) = server_and_secret(&authority).await;
    let file = write(server.directory(), "redlock.toml", secret.settings(&server));
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.args(["--config", &file, "run", "job", "--", "cat"]).kill_on_drop(true);
    let mut command = command.stdin(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("started");
    until("a holder", async || server.value("redlock:job").await.is_some()).await;

    let other = authority.sign(&["other"]);
    std::fs::write(secret.path("tls.key"), &other.key).expect("a writable file");
    server.kill_clients().await;
    let mut lines = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    let said = promptly(lines.next_line()).await.expect("UTF-8").expect("a warning");
    assert!(said.contains("a TLS file is unusable") && said.contains("its own private key"), "{said}");
    assert!(other.key.lines().all(|line| !said.contains(line)), "{said}");

    server.kill_clients().await;
    let expiry = async || server.expiry("redlock:job").await.expect("a holder");
    until("a renewal", async || expiry().await > secs(9)).await;
    until("time for a second warning", async || expiry().await < secs(8)).await;
    assert!(promptly(command.wait()).await.expect("started").success());
    assert_eq!(promptly(lines.next_line()).await.expect("UTF-8"), None);
}

#[cfg(all(feature = "cli", target_os = "linux"))]
#[tokio::test]
async fn standby_with_a_refused_certificate_leads_to_the_table() {
    use std::process::Stdio;
    use tokio::io::{AsyncBufReadExt, BufReader};

    let authority = Authority::new("ours");
    let (server, secret) = server_and_secret(&authority).await;
    server.type_in::<()>("SET redlock:job holder").await;
    let file = write(server.directory(), "redlock.toml", secret.settings(&server));
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.args(["--config", &file, "run", "job", "--", "true"]).kill_on_drop(true);
    let mut command = command.stderr(Stdio::piped()).spawn().expect("started");
    until("a waiter", async || server.type_in("EXISTS redlock#wait:job").await).await;

    reconfigure(&server, &Authority::new("theirs").pem(), &authority.sign(&HERE)).await;
    let mut lines = BufReader::new(command.stderr.take().expect("a pipe")).lines();
    let mut said = String::new();
    while !said.contains("UnknownCA") {
        said = promptly(lines.next_line()).await.expect("UTF-8").expect("a warning");
    }
    assert!(said.contains("still waits") && said.ends_with("deploy/runbook.md#tls-errors"), "{said}");
}
