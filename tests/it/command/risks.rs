//! What `run` and `once` say about a server that can lose a held lock.

use harness::{Server, promptly};
use tokio::process::Command;

#[tokio::test]
async fn risks_of_a_server_are_shown_only_with_verbose() {
    let server = Server::start().await;
    let messages = async |arguments: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.env("REDLOCK_NODES", format!("redis://{}?appendfsync_always=true", server.address()));
        let output = promptly(command.args(arguments.split(' ')).output()).await.expect("started");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).expect("UTF-8")
    };
    server.type_in::<()>("CONFIG SET maxmemory-policy allkeys-lru").await;
    let without_limit = messages("run a -v -- true").await;
    assert!(!without_limit.contains("evict"), "{without_limit}");

    server.type_in::<()>("CONFIG SET maxmemory 100mb").await;
    for verb in ["run a", "once a --every 1s"] {
        let said = messages(&format!("{verb} -v -- true")).await;
        for risk in ["maxmemory-policy is allkeys-lru", "appendfsync_always is ignored"] {
            assert_eq!(said.matches(risk).count(), 1, "{said}");
        }
        assert_eq!(messages(&format!("{verb} -- true")).await, "");
    }
}
