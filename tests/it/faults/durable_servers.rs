//! The conditions of `appendfsync_always`: what clients check, and the manual's steps for a torn append-only file.

use harness::{Server, over, until};
use redlock_quorum::NodeConfig;

use super::restart_protection::{guarded, write_transaction};
use crate::common::{all_vote, connected};

/// The server cuts off only the torn command, and leaves its transaction open in the file.
async fn server_with_a_torn_file() -> Server {
    let mut server = Server::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    write_transaction(&server).await;
    server.restart_with_a_log_of(server.log_length() - "EXEC\r\n".len() as u64).await;
    server
}

/// The remedy in docs/servers.md, after its wait.
async fn rewrite_and_restart(server: &mut Server) {
    server.type_in::<()>("BGREWRITEAOF").await;
    until("the rewrite", async || server.info("persistence", "aof_rewrite_in_progress").await == "0").await;
    server.restart_with_its_data(&[]).await;
}

/// Without the rewrite, the server drops this write with the open transaction, and counts no error.
#[tokio::test]
async fn rewrite_of_a_torn_file_keeps_later_writes() {
    let mut server = server_with_a_torn_file().await;
    server.set("later", "1").await;
    rewrite_and_restart(&mut server).await;
    assert!(server.value("later").await.is_some());
}

/// In a replay, the next transaction is nested in the open one. Redis counts that as an error, but Valkey 9.1
/// does not.
#[tokio::test]
async fn torn_file_is_named_until_its_rewrite() {
    let mut server = server_with_a_torn_file().await;
    let builder = guarded(over([NodeConfig::new(server.address()).appendfsync_always()]));
    write_transaction(&server).await;
    server.restart_with_its_data(&[]).await;

    let has_errors = server.info("stats", "unexpected_error_replies").await != "0";
    assert!(has_errors || server.type_in::<String>("INFO server").await.contains("valkey_version"));
    let redlock = connected(builder.clone()).await;
    let diagnosis = format!("{:#}", redlock.diagnose().await);
    for cause in ["if the user default lacks ACL permissions", "a crash may have torn the file"] {
        assert_eq!(diagnosis.contains(cause), has_errors, "{diagnosis}");
    }

    all_vote(&redlock).await;
    rewrite_and_restart(&mut server).await;
    assert_eq!(connected(builder).await.diagnose().await.findings(), []);
}
