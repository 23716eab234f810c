//! Health checks: `diagnose` and `redlock status` notice servers that refuse locks.

use std::time::Duration;

use harness::{Cluster, LONG_TTL, Server, over, promptly, until};
use redlock_quorum::{Redlock, Severity};

/// A reason for which a server refuses locks, although it answers.
struct Refusal {
    begin: &'static [&'static str],
    end: &'static [&'static str],
    reason: &'static str,
    remedy: &'static str,
}

const OUT_OF_MEMORY: Refusal = Refusal {
    begin: &["CONFIG SET maxmemory 1"],
    end: &["CONFIG SET maxmemory 0"],
    reason: "OOM: out of memory",
    remedy: "raise maxmemory",
};

const REFUSALS: [Refusal; 5] = [
    OUT_OF_MEMORY,
    Refusal {
        begin: &["CONFIG SET min-replicas-to-write 1"],
        end: &["CONFIG SET min-replicas-to-write 0"],
        reason: "NOREPLICAS: too few replicas are connected",
        remedy: "lower min-replicas-to-write",
    },
    Refusal {
        begin: &["ACL SETUSER locks -set"],
        end: &["ACL SETUSER locks +set"],
        reason: "no permissions to run the 'set' command",
        remedy: "grant the ACL permissions listed in docs/servers.md",
    },
    // A client without this right gets locks, but cannot release them.
    Refusal {
        begin: &["ACL SETUSER locks -del"],
        end: &["ACL SETUSER locks +del"],
        reason: "no permissions to run the 'del' command",
        remedy: "grant the ACL permissions listed in docs/servers.md",
    },
    // The last one, because a former replica cannot vote for a while.
    Refusal { begin: &["REPLICAOF 127.0.0.1 1"], end: &[], reason: "is a replica", remedy: "master" },
];

async fn type_into(server: &Server, lines: &[&str]) {
    for line in lines {
        server.type_in::<redis::Value>(line).await;
    }
}

#[tokio::test]
async fn diagnose_names_why_a_server_refuses_locks() {
    let cluster = Cluster::start(1).await;
    let (server, redlock) = (&cluster.servers[0], cluster.redlock().await);
    let votes = async || redlock.diagnose().await.voting() == 1;
    until("a server that can vote", votes).await;
    for Refusal { begin, end, reason, remedy } in REFUSALS {
        type_into(server, begin).await;
        let diagnosis = promptly(redlock.diagnose()).await;
        assert_eq!(diagnosis.voting(), 0, "{begin:?}: {diagnosis:#}");
        let trouble = diagnosis.nodes()[0].trouble().unwrap_or_default();
        assert!(trouble.contains(reason), "{begin:?}: {diagnosis:#}");
        assert!(diagnosis.findings().iter().any(|found| found.advice().contains(remedy)), "{diagnosis:#}");
        type_into(server, end).await;
        assert!(end.is_empty() || votes().await, "after {begin:?}");
    }
}

#[tokio::test]
async fn advice_for_a_master_with_replicas_promises_no_cure() {
    let (cluster, replica) = tokio::join!(Cluster::start(1), Server::start());
    let redlock = cluster.redlock().await;
    replica.follow(&cluster.servers[0]).await;
    let diagnosis = format!("{:#}", redlock.diagnose().await);
    for advice in ["stop the former master", "only makes two holders less likely"] {
        assert!(diagnosis.contains(advice), "{diagnosis}");
    }
}

/// Monitoring may call `diagnose` all the time, also while locks are held.
#[tokio::test]
async fn diagnose_changes_nothing_on_the_server() {
    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let redlock = promptly(over(cluster.addresses()).connect()).await.expect("the server answers");
    for namespace in ["redlock", ""] {
        let redlock = redlock.namespace(namespace);
        let guard = redlock.mutex("-").ttl(LONG_TTL).acquire().await.expect("free");
        let state = async || {
            let value = server.value(&guard.key()).await;
            let changes = server.info("persistence", "rdb_changes_since_last_save").await;
            (server.all_keys().await, value, changes)
        };
        let before = state().await;
        let diagnosis = promptly(redlock.diagnose()).await;
        assert_eq!(diagnosis.voting(), 1, "{diagnosis:#}");
        assert_eq!(state().await, before, "in the namespace {namespace:?}");
        let calls = server.info("commandstats", "cmdstat_set").await;
        assert!(calls.ends_with("rejected_calls=0,failed_calls=0"), "{calls}");
        guard.release().await.expect("held");
    }
}

#[tokio::test]
async fn diagnose_warns_of_the_settings_of_other_clients() {
    let mut cluster = Cluster::start(2).await;
    let [first, second] = &cluster.addresses()[..] else { unreachable!("two servers") };
    let warning = async |redlock: &Redlock| {
        let diagnosis = promptly(redlock.diagnose()).await;
        let mut warnings = diagnosis.findings().iter().filter(|found| found.severity() == Severity::Warning);
        warnings.find(|found| found.what().contains("other clients")).map(|found| found.what().to_owned())
    };
    let old = over([first.as_str()]).connect().await.expect("the server runs");
    let longer = over([first.as_str()]).max_ttl(2 * LONG_TTL).connect().await.expect("the server runs");
    let more = over(cluster.addresses()).connect().await.expect("the servers run");
    assert_eq!(warning(&longer).await, None, "no settings are stored yet");

    promptly(old.fenced_mutex("job").acquire()).await.expect("free").release().await.expect("held");
    let stored = format!("other clients use {first}, with a max_ttl of 100s");
    assert_eq!(warning(&old).await, None);
    assert_eq!(warning(&longer).await, Some(format!("{stored} instead of 200s; this client uses {first}")));
    assert_eq!(warning(&more).await, Some(format!("{stored}; this client uses {first}, {second}")));
    assert_eq!(warning(&longer.namespace("other")).await, None);

    longer.reconfigure().await.expect("the server answers");
    assert_eq!(warning(&longer).await, None);
    assert!(warning(&old).await.is_some(), "also while the node cannot vote yet");

    for client in [old, longer, more] {
        client.shutdown(Duration::ZERO).await;
    }
    cluster.servers[0].type_in::<()>("SAVE").await;
    cluster.servers[0].restart_with_its_data(&[]).await;
    let new = over([first.as_str()]).max_ttl(3 * LONG_TTL).connect().await.expect("the server runs");
    assert_eq!(warning(&new).await, None, "the marker of a former process refuses no client");
}

#[cfg(feature = "cli")]
mod command {
    use std::process::{Command, Output};

    use futures::future::join_all;

    use super::*;

    fn status(variables: &[(&str, &str)], arguments: &[&str]) -> (i32, String) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        let Output { status, stdout, stderr } =
            command.args(arguments).arg("status").envs(variables.iter().copied()).output().expect("started");
        let text = [stdout, stderr].map(|text| String::from_utf8(text).expect("UTF-8")).concat();
        (status.code().expect("an exit code"), text)
    }

    #[tokio::test]
    async fn status_fails_if_too_few_servers_accept_locks() {
        let cluster = Cluster::start(3).await;
        let nodes = cluster.addresses().join(",");
        for (full, code) in [(0, 0), (1, 0), (2, 1)] {
            join_all(cluster.servers[..full].iter().map(|server| type_into(server, OUT_OF_MEMORY.begin)))
                .await;
            // A new client may have to wait until the last server can vote.
            until("the exit code and the reason for each server", async || {
                let (ended, text) = status(&[("REDLOCK_NODES", &nodes)], &[]);
                let refused = text.matches("cannot vote: refused (OOM: out of memory)").count();
                (ended, refused) == (code, full)
            })
            .await;
        }
    }

    #[test]
    fn wrong_variable_is_named_in_the_error() {
        for (nodes, expected) in [
            (":18101", "REDLOCK_NODES is \"***\", but must be with a host before the port"),
            ("127.0.0.1:1;127.0.0.1:2", "REDLOCK_NODES is \"***\", but must be one address, or"),
            ("a?appendfsync_always=x", "appendfsync_always is \"***\", but must be true or false"),
        ] {
            let (code, text) = status(&[("REDLOCK_NODES", nodes)], &[]);
            assert!(code == 125 && text.contains(expected), "{text}");
        }
    }

    #[tokio::test]
    async fn invalid_file_is_explained_with_line_and_setting() {
        let server = Server::start().await;
        let file = server.directory().join("settings");
        let file = file.to_str().expect("UTF-8");
        const FORMAT: &str = "The file must be in the TOML format, as in nodes = [";
        for (text, expected) in [
            ("nodes = \"a\"\nttl = \"9s\"\n\nttl = \"8s\"\n", ", line 4: duplicate key (ttl)"),
            ("{\"nodes\": [\"redis://:secret@10.0.0.1\"]}\n", FORMAT),
            ("{\n  \"nodes\": [\"redis://:secret@10.0.0.1?a=b\"]\n}\n", FORMAT),
            ("nodes:\n  - redis://:secret@10.0.0.1\n", FORMAT),
            ("nodes = \"a\"\nttl = 10\n", ": ttl is \"10\", but must be a duration"),
            ("nodes = \"redis://:secret@a\npassword = \"secret", ", line 1: "),
        ] {
            std::fs::write(file, text).expect("a file");
            let (code, error) = status(&[], &["--config", file]);
            assert!(code == 125 && error.contains(expected) && !error.contains("secret"), "{error}");
        }
    }
}
