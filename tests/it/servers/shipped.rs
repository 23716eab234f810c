//! The files of `deploy/redis-cluster`, unchanged, and the remedies of its README. The matrix runs these
//! servers under load.

use std::process::{Output, Stdio};
use std::time::Instant;

use futures::future::join_all;
use harness::process::Directory;
use harness::promptly;
use harness::shipped::{FOLDER, PASSWORD, README, ShippedServer, nodes};
use redlock_quorum::Redlock;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::common::{all_vote, connected};
use crate::repository::tidy::{read, root};

/// Parts of the README's commands, by which the tests find them.
const REPAIR: &str = "server/repair";
const EMPTY: &str = "mv appendonly";

async fn three_servers() -> Vec<ShippedServer> {
    join_all((0..3).map(|_| ShippedServer::start(&[]))).await
}

async fn client(servers: &[ShippedServer]) -> Redlock {
    connected(Redlock::builder().nodes(nodes(servers))).await
}

/// The log has such a script as a transaction.
async fn write_two_keys(server: &ShippedServer) {
    let script = "redis.call('SET', KEYS[1], 1) redis.call('SET', KEYS[2], 1)";
    server.ask::<()>(redis::cmd("EVAL").arg(script).arg(2).arg(&["redlock:a", "redlock:b"])).await;
}

async fn has_both_keys(server: &ShippedServer) -> bool {
    server.ask::<u32>(redis::cmd("EXISTS").arg(&["redlock:a", "redlock:b"])).await == 2
}

fn log_of(server: &ShippedServer) -> Vec<u8> {
    std::fs::read(server.log()).expect("a log")
}

/// Kills the server. Only the first `kept` bytes of its log have reached the disk, and zeros follow.
async fn cut_power(server: &mut ShippedServer, kept: usize) {
    server.kill();
    let mut log = log_of(server);
    log.truncate(kept);
    log.extend([0; 4096]);
    std::fs::write(server.log(), log).expect("a log");
    assert_does_not_start(server).await;
}

async fn assert_does_not_start(server: &mut ShippedServer) {
    let output = server.try_start().await.expect_err("the log is damaged");
    assert!(output.contains("Bad file format"), "{output}");
}

/// Runs a command of the README, checks that it has kept the damaged log, and starts the server.
async fn apply(remedy: &str, server: &mut ShippedServer) {
    let damaged = log_of(server);
    let name = server.log().strip_prefix(server.directory()).expect("its own file").to_owned();
    let line = README.lines().find(|line| line.contains(remedy)).expect("the command");
    let line = line.replace("/srv/redis-cluster", r#""$0""#);
    let output =
        Command::new("sh").args(["-c", &line, FOLDER]).current_dir(server.directory()).output().await;
    assert!(output.as_ref().expect("sh").status.success(), "{output:?}");

    let folders = std::fs::read_dir(server.directory()).expect("a folder");
    let mut copies = folders.flat_map(|folder| std::fs::read(folder.expect("an entry").path().join(&name)));
    assert!(copies.any(|copy| copy == damaged), "the log was not copied");
    server.start_again().await;
}

fn repair(server: &ShippedServer, max_ttl: &str) -> Command {
    let mut command = Command::new(format!("{FOLDER}/{REPAIR}"));
    command.arg(max_ttl).current_dir(server.directory()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn assert_refused(output: std::io::Result<Output>, cause: &str) {
    let output = output.expect("the script runs");
    assert!(
        !output.status.success() && String::from_utf8_lossy(&output.stderr).contains(cause),
        "{output:?}"
    );
}

#[tokio::test]
async fn restarted_server_keeps_scripts_with_several_writes() {
    let mut server = ShippedServer::start(&[]).await;
    write_two_keys(&server).await;
    server.shut_down().await;
    server.start_again().await;
    assert!(has_both_keys(&server).await);
    let servers = [server];
    assert_eq!(client(&servers).await.diagnose().await.findings(), []);
}

/// That user has all permissions.
#[tokio::test]
async fn nobody_can_log_in_as_default() {
    let server = ShippedServer::start(&[]).await;
    let assert_error = async |command: &[&str], code: &str| {
        let error = server.ask_without_login(command).await.expect_err("no login");
        assert_eq!(error.code(), Some(code), "{command:?}: {error}");
    };
    assert_error(&["GET", "redlock:a"], "NOAUTH").await;
    for password in ["", "other", PASSWORD] {
        assert_error(&["AUTH", password], "WRONGPASS").await;
        assert_error(&["AUTH", "default", password], "WRONGPASS").await;
        assert_error(&["HELLO", "2", "AUTH", "default", password], "WRONGPASS").await;
    }
}

#[tokio::test]
async fn repair_of_one_server_ends_no_lock() {
    let mut servers = three_servers().await;
    let redlock = client(&servers).await;
    all_vote(&redlock).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("a free lock");
    let server = &mut servers[0];
    write_two_keys(server).await;
    write_two_keys(server).await;
    // The zeros begin inside a transaction.
    let kept = log_of(server).windows(4).rposition(|bytes| bytes == b"EXEC").expect("a transaction") - 6;
    cut_power(server, kept).await;

    apply(REPAIR, server).await;
    assert!(has_both_keys(server).await);
    all_vote(&redlock).await;
    promptly(guard.release()).await.expect("the lock was held");
}

async fn keeps_a_new_write(server: &mut ShippedServer) -> bool {
    server.ask::<()>(redis::cmd("SET").arg("redlock:later").arg(1)).await;
    server.shut_down().await;
    server.start_again().await;
    server.ask(redis::cmd("EXISTS").arg("redlock:later")).await
}

/// The zeros begin after a transaction, in its `EXEC`, before that, and in its last write.
#[tokio::test]
async fn repaired_server_keeps_later_writes() {
    join_all([0, 1, 10, 14, 20].map(async |lost| {
        let mut server = ShippedServer::start(&[]).await;
        server.ask::<()>(redis::cmd("SET").arg("redlock:binary").arg(b"\0\xff\xc3\xa4\n")).await;
        write_two_keys(&server).await;
        let kept = log_of(&server).len() - lost;
        cut_power(&mut server, kept).await;
        apply(REPAIR, &mut server).await;
        assert!(keeps_a_new_write(&mut server).await, "{lost} bytes lost");
        assert_eq!(has_both_keys(&server).await, lost == 0, "{lost} bytes lost");
        assert!(server.ask::<bool>(redis::cmd("EXISTS").arg("redlock:binary")).await);
    }))
    .await;
}

#[tokio::test]
async fn repair_takes_no_value_for_a_transaction() {
    let mut server = ShippedServer::start(&[]).await;
    server.ask::<()>(redis::cmd("SET").arg("redlock:a").arg("MULTI")).await;
    let intact = log_of(&server);
    cut_power(&mut server, intact.len()).await;
    apply(REPAIR, &mut server).await;
    assert_eq!(log_of(&server), intact);
}

/// The README's remedy for a log that ends inside a transaction, without zeros.
#[tokio::test]
async fn second_restart_after_a_torn_log_keeps_later_writes() {
    const SYMPTOM: &str = "short read while loading the AOF";
    for has_new_transaction in [false, true] {
        let mut server = ShippedServer::start(&[]).await;
        write_two_keys(&server).await;
        write_two_keys(&server).await;
        server.kill();
        let log = log_of(&server);
        std::fs::write(server.log(), &log[..log.len() - 20]).expect("a log");
        server.start_again().await;
        let output = read(server.directory().join("output"));
        assert!(output.contains(SYMPTOM) && README.contains(SYMPTOM), "{output}");
        server.ask::<()>(redis::cmd("SET").arg("redlock:between").arg(1)).await;
        if has_new_transaction {
            write_two_keys(&server).await;
        }

        server.shut_down().await;
        server.start_again().await;
        assert!(keeps_a_new_write(&mut server).await && has_both_keys(&server).await);
    }
}

/// All servers lose a lock. If its holder is paused, it relies on the lock until the validity ends.
async fn assert_paused_holder_gets_no_rival(remedy: &str) -> Vec<ShippedServer> {
    let mut servers = three_servers().await;
    join_all(servers.iter().map(write_two_keys)).await;
    let kept: Vec<_> = servers.iter().map(|server| log_of(server).len()).collect();
    let guard = promptly(client(&servers).await.mutex("job").acquire()).await.expect("a free lock");
    join_all(servers.iter_mut().zip(kept).map(|(server, kept)| cut_power(server, kept))).await;
    let valid_until = Instant::now() + guard.remaining();
    drop(guard);

    join_all(servers.iter_mut().map(|server| apply(remedy, server))).await;
    let rival = client(&servers).await;
    let _guard = promptly(rival.mutex("job").acquire()).await.expect("a free lock");
    assert!(Instant::now() > valid_until, "two holders");
    servers
}

/// Guarantee: One holder
#[tokio::test]
async fn repair_of_all_servers_outlasts_a_paused_holder() {
    for server in assert_paused_holder_gets_no_rival(REPAIR).await {
        assert!(has_both_keys(&server).await);
    }
}

/// Guarantee: One holder
#[tokio::test]
async fn emptying_all_servers_outlasts_a_paused_holder() {
    assert_paused_holder_gets_no_rival(EMPTY).await;
}

#[tokio::test]
async fn repair_with_bad_input_names_it_and_changes_nothing() {
    let server = ShippedServer::start(&[]).await;
    write_two_keys(&server).await;
    let before = log_of(&server);
    for max_ttl in ["", "0", "010", "-1", "10s"] {
        assert_refused(repair(&server, max_ttl).output().await, &format!("max_ttl is '{max_ttl}', but must"));
    }
    assert_refused(repair(&server, "10").output().await, "does not end with zeros");
    let elsewhere = Directory::new();
    assert_refused(repair(&server, "10").current_dir(elsewhere.path()).output().await, "cannot read a log");
    assert_eq!(log_of(&server), before);
}

/// A supervisor keeps starting the server, and another operator may repair it first.
#[tokio::test]
async fn waiting_repair_allows_no_start_and_cuts_no_newer_log() {
    let mut server = ShippedServer::start(&[]).await;
    write_two_keys(&server).await;
    let intact = log_of(&server);
    cut_power(&mut server, intact.len()).await;
    let mut script = repair(&server, "10").spawn().expect("the script runs");
    let mut lines = BufReader::new(script.stdout.take().expect("a pipe")).lines();
    let line = promptly(lines.next_line()).await.expect("UTF-8").expect("a line");
    assert!(line.contains("Waiting 15 s"), "{line}");
    assert_does_not_start(&mut server).await;

    std::fs::write(server.log(), &intact).expect("a log");
    assert_refused(script.wait_with_output().await, "has changed during the wait");
    assert_eq!(log_of(&server), intact);
}

/// With only a major version, a server can get an older image than the one that wrote its data.
#[test]
fn images_have_the_same_minor_version() {
    let [compose, kubernetes] = ["compose.yaml", "kubernetes.yaml"].map(|name| {
        let text = read(format!("{FOLDER}/{name}"));
        text.split_whitespace().skip_while(|word| *word != "image:").nth(1).expect("an image").to_owned()
    });
    assert_eq!(compose, kubernetes);
    assert_eq!(compose.matches('.').count(), 1, "{compose}");
}

#[tokio::test]
async fn checkout_with_autocrlf_changes_no_script() {
    const CHECK_OUT: &str = r#"cp "$0/.gitattributes" "$0/$1" . && git init -q && git add . &&
        git -c core.autocrlf=true cat-file --filters ":${1##*/}""#;
    for script in ["deploy/redis-cluster/server/start", "src/node/redis/scripts/release.lua"] {
        let directory = Directory::new();
        let mut command = Command::new("sh");
        command.args(["-c", CHECK_OUT]).arg(root()).arg(script).current_dir(directory.path());
        // In a hook, the variables of git name the real repository.
        command.env_clear().env("PATH", std::env::var_os("PATH").expect("a PATH"));
        let output = command.output().await.expect("sh");
        assert!(output.stdout == read(script).as_bytes(), "{output:?}");
    }
}
