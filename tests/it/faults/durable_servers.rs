//! The conditions of `appendfsync_always`: what clients check, and the manual's steps for a torn append-only file.

use std::time::{Duration, Instant};

use futures::future::join;
use harness::pausable::PausableClient;
use harness::proxy::{Direction, Proxy};
use harness::rewriter::{CLOSE, Rewriter};
use harness::{SHORT_TTL, Server, UnlessHeld, is_redis_6, over, promptly, unprotected, until};
use redlock_quorum::{AcquireError, Guard, NodeConfig, Redlock, RedlockBuilder, Severity};

use super::data_loss::ON_A_VOLUME;
use super::restart_protection::{guarded, write_transaction};
use crate::common::{acquired, all_vote, connected, end_of_wait, tried};

const NEVER_CUTS: [&str; 2] = ["--aof-load-truncated", "no"];
const STEPS: &str = "deploy/runbook.md#a-torn-append-only-file";

/// The user `default` may read the server's settings.
fn checking(address: String) -> RedlockBuilder {
    guarded(over([NodeConfig::new(address).appendfsync_always()]))
}

/// The manual's user may not.
fn trusting(server: &Server) -> RedlockBuilder {
    guarded(over([NodeConfig::new(server.address())
        .username("locks")
        .password("secret")
        .appendfsync_always()]))
}

/// The server cuts off only the torn command, and leaves its transaction open in the file.
async fn server_with_a_torn_file() -> Server {
    let mut server = Server::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    write_transaction(&server).await;
    server.restart_with_a_log_of(server.log_length() - "EXEC\r\n".len() as u64).await;
    server
}

/// This holder notices no restart.
async fn paused_holder(server: &Server) -> (PausableClient, Guard) {
    let builder = unprotected(over([server.address()])).ttl(SHORT_TTL).max_ttl(SHORT_TTL);
    let client = PausableClient::connect(builder).await;
    let guard = acquired(client.mutex("job")).await;
    client.pause().await;
    (client, guard)
}

/// The file of the stopped server ends inside a transaction, before the key of a paused holder.
async fn crash_that_loses_a_lock() -> (Server, (PausableClient, Guard)) {
    let mut server = Server::start_with(&["--appendonly", "yes", "--appendfsync", "always"]).await;
    write_transaction(&server).await;
    let torn = server.log_length() - "EXEC\r\n".len() as u64;
    let holder = paused_holder(&server).await;
    server.cut_log(torn);
    (server, holder)
}

/// Steps 2 and 3 in deploy/runbook.md.
async fn rewrite_and_restart(server: &mut Server) {
    let page = include_str!("../../../deploy/runbook.md");
    let step = page.lines().find(|line| line.starts_with("2. Run `BGREWRITEAOF`")).expect("the step");
    let fields: Vec<_> = step.split('`').filter(|code| code.starts_with("aof_")).collect();
    assert_eq!(fields.len(), 3, "{step}");
    server.type_in::<()>("BGREWRITEAOF").await;
    until("the rewrite", async || {
        let info: String = server.type_in("INFO persistence").await;
        fields.iter().all(|field| info.contains(field))
    })
    .await;
    server.restart_with_its_data(&NEVER_CUTS).await;
}

async fn assert_waits(redlock: &Redlock, setting: &str) {
    let attempt = promptly(redlock.mutex("job").try_acquire()).await.unless_held();
    assert!(matches!(attempt, Err(AcquireError::NotReady { .. })), "{attempt:?}");
    let said = redlock.diagnose().await.to_string();
    assert!(
        said.contains(&format!("appendfsync_always is ignored: {setting}")) && said.contains(STEPS),
        "{said}"
    );
}

/// The server counts no error, so only its setting shows the risk.
///
/// Guarantee: Restart protection
#[tokio::test]
async fn server_that_cuts_its_file_gives_no_second_holder() {
    let mut server = server_with_a_torn_file().await;
    // As version 0.2 does it. The `EXEC` of a script would close the torn transaction.
    let valid_until = Instant::now() + SHORT_TTL;
    server.type_in::<()>(&format!("SET redlock:job older NX PX {}", SHORT_TTL.as_millis())).await;
    server.restart_with_its_data(&[]).await;
    assert_eq!(server.value("redlock:job").await, None);

    let rival = checking(server.address()).connect_lazy().expect("valid settings");
    assert_waits(&rival, "aof-load-truncated is yes, not no").await;
    assert!(end_of_wait(rival.mutex("job")).await > valid_until);
}

/// Only newer versions of Redis have this setting. The others keep the option.
#[tokio::test]
async fn server_that_may_cut_a_corrupt_tail_waits() {
    let mut server = Server::start_with(&ON_A_VOLUME).await;
    write_transaction(&server).await;
    server.restart_with_its_data(&[]).await;
    let setting = redis::cmd("CONFIG").arg(&["SET", "aof-load-corrupt-tail-max-size", "4096"]).clone();
    let has_setting = server.try_ask::<()>(&setting).await.is_ok();
    if has_setting {
        let redlock = checking(server.address()).connect_lazy().expect("valid settings");
        assert_waits(&redlock, "aof-load-corrupt-tail-max-size is 4096, not 0").await;
    } else {
        let redlock = connected(checking(server.address())).await;
        assert!(!redlock.diagnose().await.to_string().contains("appendfsync_always is ignored"));
        assert!(tried(redlock.mutex("job")).await.is_some());
    }
}

/// Without the rewrite, the server would not start. Without the wait, it would vote while the dropped lock is valid.
#[tokio::test]
async fn extra_lengthy_steps_for_a_running_server_give_no_second_holder() {
    let (mut server, (_client, holder)) = crash_that_loses_a_lock().await;
    server.restart_with_its_data(&[]).await;
    server.set("later", "1").await;

    until("an uptime of max_ttl", async || {
        server.info("server", "uptime_in_seconds").await.parse::<u64>().expect("a number")
            > SHORT_TTL.as_secs()
    })
    .await;
    rewrite_and_restart(&mut server).await;

    let rival = connected(checking(server.address())).await;
    assert!(tried(rival.mutex("job")).await.is_some() && holder.remaining().is_zero());
    assert!(server.value("later").await.is_some());
    assert_eq!(rival.diagnose().await.findings(), []);
}

/// The rival cannot see that the next start cuts the file, so only the wait protects the holder.
#[tokio::test]
async fn extra_lengthy_steps_for_a_stopped_server_give_no_second_holder() {
    let (mut server, (_client, holder)) = crash_that_loses_a_lock().await;
    server.fail_to_restart(&NEVER_CUTS).await;

    tokio::time::sleep(SHORT_TTL + Duration::from_secs(5)).await;
    server.restart_with_its_data(&["--aof-load-truncated", "yes"]).await;
    let rival = connected(trusting(&server)).await;
    let guard = acquired(rival.mutex("job").wait_forever()).await;
    assert!(holder.remaining().is_zero());

    rewrite_and_restart(&mut server).await;
    assert!(tried(connected(checking(server.address())).await.mutex("job")).await.is_none());
    all_vote(&rival).await;
    promptly(guard.release()).await.expect("the lock was held");
}

/// In a replay, the next transaction is nested in the open one. Redis counts that as an error, but Valkey 9.1
/// does not.
#[tokio::test]
async fn extra_lengthy_torn_file_is_named_until_its_rewrite() {
    let mut server = server_with_a_torn_file().await;
    let builder = checking(server.address());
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

#[tokio::test]
async fn check_of_the_settings_fetches_no_password() {
    let server = Server::start_with(&[&ON_A_VOLUME[..], &["--masterauth", "hunter2"]].concat()).await;
    for setting in ["requirepass", "tls-key-file-pass", "tls-client-key-file-pass"] {
        server.type_in::<()>(&format!("CONFIG SET {setting} hunter2")).await;
    }
    let rewriter = Rewriter::before(&server, &[("hunter2", CLOSE)]).await;
    let redlock = connected(checking(format!("redis://:hunter2@{}", rewriter.address()))).await;
    assert_eq!(redlock.diagnose().await.nodes()[0].persistence(), Some("appendfsync always"));
}

#[tokio::test]
async fn check_of_the_settings_waits_for_no_earlier_reply() {
    let server = Server::start_with(&ON_A_VOLUME).await;
    let proxy = Proxy::before(server.port()).await;
    proxy.hold([Direction::ToClient]);
    let _redlock = checking(proxy.address()).connect_lazy().expect("valid settings");
    let command = if is_redis_6() { "config" } else { "config|get" };
    until("the question", async || server.calls(command).await > 0).await;
}

#[tokio::test]
async fn replica_gives_a_warning_and_no_wait() {
    let (mut server, replica) = join(Server::start_with(&ON_A_VOLUME), Server::start()).await;
    write_transaction(&server).await;
    server.restart_with_its_data(&[]).await;
    replica.follow(&server).await;

    let diagnosis = connected(checking(server.address())).await.diagnose().await;
    let [finding] = diagnosis.findings() else { panic!("{diagnosis:#}") };
    assert_eq!((finding.severity(), diagnosis.voting()), (Severity::Warning, 1), "{diagnosis:#}");
    assert_eq!(finding.what(), "has appendfsync_always, and replicas: 1");
    assert!(!finding.advice().contains("grants no locks"), "{diagnosis:#}");

    let without_option = connected(over([server.address()])).await.diagnose().await;
    assert!(without_option.to_string().ends_with(&format!("notice: {}: replicas: 1", server.address())));
}

#[tokio::test]
async fn denied_config_get_gives_a_notice_and_no_wait() {
    let mut server = Server::start_with(&ON_A_VOLUME).await;
    write_transaction(&server).await;
    server.restart_with_its_data(&[]).await;

    let diagnosis = connected(trusting(&server)).await.diagnose().await;
    let [finding] = diagnosis.findings() else { panic!("{diagnosis:#}") };
    assert_eq!((finding.severity(), diagnosis.voting()), (Severity::Notice, 1), "{diagnosis:#}");
    assert!(finding.what().contains("appendfsync_always") && finding.advice().contains("+config|get"));

    let without_option = NodeConfig::new(server.address()).username("locks").password("secret");
    assert_eq!(connected(unprotected(over([without_option]))).await.diagnose().await.findings(), []);
}

/// Such a client cannot see whether the server has started with its data.
///
/// Guarantee: Restart protection
#[tokio::test]
async fn option_is_ignored_without_a_run_id() {
    let mut server = Server::start_with(&ON_A_VOLUME).await;
    let _guard = acquired(connected(checking(server.address())).await.mutex("first")).await;
    // Makes the witness old, so that it causes no wait.
    server.type_in::<()>("HINCRBY redlock#held since -3600000000").await;
    server.restart_with_its_data(&[]).await;
    server.type_in::<()>("ACL SETUSER locks -info").await;
    let without_field = Rewriter::before(&server, &[("run_id:", "ran_id:")]).await;
    for builder in [trusting(&server), checking(without_field.address())] {
        let redlock = builder.connect_lazy().expect("valid settings");
        let attempt = promptly(redlock.mutex("job").try_acquire()).await;
        assert!(matches!(attempt, Err(AcquireError::NotReady { .. })), "{attempt:?}");
        let said = redlock.diagnose().await.to_string();
        assert!(said.contains("appendfsync_always is ignored: INFO is denied or has no run_id"), "{said}");
    }
}
