//! The files of `deploy/redis-cluster`, unchanged, and the remedies of its README. The matrix runs these
//! servers under load.

use std::process::{Output, Stdio};
use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::process::{Directory, Process};
use harness::shipped::{FOLDER, PASSWORD, README, ShippedServer, nodes};
use harness::{promptly, until};
use redlock_quorum::Redlock;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::common::{all_vote, connected};
use crate::repository::tidy::{read, root};

/// Parts of what `repair` prints.
const WAITING: &str = "Waiting";
const JOBS_CAN_REPEAT: &str = "Finished jobs can run again";

/// What a power cut can leave after the last bytes that have reached the disk.
const ZEROS: &[u8] = &[0; 4096];
const NOTHING: &[u8] = &[];

/// The end of a transaction in the log.
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// A repair of this server waits only 6 s.
async fn quick_server() -> ShippedServer {
    let mut server = ShippedServer::start(&[]).await;
    server.max_ttl_seconds = Some("1");
    server
}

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

async fn write(server: &ShippedServer, key: &str) {
    server.ask::<()>(redis::cmd("SET").arg(key).arg(1)).await;
}

async fn has(server: &ShippedServer, key: &str) -> bool {
    server.ask(redis::cmd("EXISTS").arg(key)).await
}

/// Kills the server. Only the first `kept` bytes of its log have reached the disk. Returns the damaged log.
fn cut_power(server: &mut ShippedServer, kept: usize, rest: &[u8]) -> Vec<u8> {
    server.kill();
    let log = [&log_of(server)[..kept], rest].concat();
    std::fs::write(server.log(), &log).expect("a log");
    log
}

/// Returns a stopped server whose log ends inside a transaction, and that log.
async fn torn_server() -> (ShippedServer, Vec<u8>) {
    let mut server = quick_server().await;
    write(&server, "redlock:earlier").await;
    write_two_keys(&server).await;
    let kept = log_of(&server).len() - EXEC.len();
    let log = cut_power(&mut server, kept, NOTHING);
    (server, log)
}

/// The contents of the log in each folder `damaged.*`.
fn copies(server: &ShippedServer) -> Vec<Vec<u8>> {
    let name = server.log().strip_prefix(server.directory()).expect("its own file").to_owned();
    let folders = std::fs::read_dir(server.directory()).expect("a folder");
    folders.flat_map(|folder| std::fs::read(folder.expect("an entry").path().join(&name))).collect()
}

async fn assert_does_not_start(server: &mut ShippedServer) {
    let before = log_of(server);
    let output = server.try_start().await.expect_err("the log is damaged");
    assert!(output.contains("reading the append only file") && !output.contains(WAITING), "{output}");
    assert_eq!(log_of(server), before);
}

/// Runs the command of the README.
async fn empty(server: &ShippedServer) {
    let line = README.lines().find(|line| line.contains("mv appendonly")).expect("the command");
    let output = Command::from(server.command("sh")).args(["-c", line]).output().await;
    assert!(output.as_ref().expect("sh").status.success(), "{output:?}");
}

fn repair(server: &ShippedServer, max_ttl: &str) -> Command {
    let mut command = Command::from(server.command(format!("{FOLDER}/server/repair")));
    command.arg(max_ttl).stdout(Stdio::piped()).stderr(Stdio::piped());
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
async fn extra_lengthy_repair_of_one_server_ends_no_lock() {
    let mut servers = three_servers().await;
    let redlock = client(&servers).await;
    all_vote(&redlock).await;
    let guard = promptly(redlock.mutex("job").acquire()).await.expect("a free lock");
    let server = &mut servers[0];
    write_two_keys(server).await;
    write_two_keys(server).await;
    // The zeros begin inside a transaction.
    let kept = log_of(server).windows(4).rposition(|bytes| bytes == b"EXEC").expect("a transaction") - 6;
    cut_power(server, kept, ZEROS);

    server.start_again().await;
    assert!(has_both_keys(server).await);
    all_vote(&redlock).await;
    promptly(guard.release()).await.expect("the lock was held");
}

async fn keeps_a_new_write(server: &mut ShippedServer) -> bool {
    write(server, "redlock:later").await;
    server.shut_down().await;
    server.start_again().await;
    has(server, "redlock:later").await
}

/// The log ends after a transaction, in its `EXEC`, before that, and in its last write.
#[tokio::test]
async fn torn_transaction_is_cut_and_later_writes_stay() {
    let with_zeros = [0, 1, 10, EXEC.len(), 20].map(|lost| (lost, ZEROS));
    let without_zeros = [1, EXEC.len(), 20].map(|lost| (lost, NOTHING));
    join_all(with_zeros.into_iter().chain(without_zeros).map(async |(lost, rest)| {
        let case = format!("{lost} bytes lost, {} zeros", rest.len());
        let mut server = quick_server().await;
        server.ask::<()>(redis::cmd("SET").arg("redlock:binary").arg(b"\0\xff\xc3\xa4\n")).await;
        write_two_keys(&server).await;
        let kept = log_of(&server).len() - lost;
        let damaged = cut_power(&mut server, kept, rest);

        server.start_again().await;
        assert!(!server.output().contains(JOBS_CAN_REPEAT), "{case}");
        assert!(keeps_a_new_write(&mut server).await, "{case}");
        assert_eq!(has_both_keys(&server).await, lost == 0, "{case}");
        assert!(has(&server, "redlock:binary").await, "{case}");
        assert_eq!(copies(&server), [damaged], "{case}");
    }))
    .await;
}

/// The last record is no transaction, and ends after a line or inside one.
#[tokio::test]
async fn torn_command_is_cut_also_after_a_clean_stop() {
    join_all([1, "1\r\n".len()].map(async |lost| {
        let mut server = quick_server().await;
        write_two_keys(&server).await;
        let intact = log_of(&server);
        write(&server, "redlock:torn").await;
        server.shut_down().await;
        let kept = log_of(&server).len() - lost;
        cut_power(&mut server, kept, NOTHING);
        server.start_again().await;
        assert_eq!(log_of(&server), intact);
    }))
    .await;
}

#[tokio::test]
async fn repair_takes_no_value_for_a_transaction() {
    join_all(["MULTI", "\r\n*1\r\n$5\r\nMULTI"].map(async |value| {
        let mut server = quick_server().await;
        server.ask::<()>(redis::cmd("SET").arg("redlock:a").arg(value)).await;
        let intact = log_of(&server);
        for rest in [NOTHING, ZEROS] {
            cut_power(&mut server, intact.len(), rest);
            server.start_again().await;
            assert_eq!(log_of(&server), intact);
        }
    }))
    .await;
}

/// Holders survive only a short outage, and `redis-check-aof` takes longer than the server to read a log.
#[tokio::test]
async fn healthy_log_starts_without_a_full_check_or_a_wait() {
    let mut server = ShippedServer::start(&[]).await;
    std::fs::remove_file(server.directory().join("redis-check-aof")).expect("a link");
    std::os::unix::fs::symlink("/usr/bin/false", server.directory().join("redis-check-aof")).expect("a link");
    let assert_quick_start = async |server: &mut ShippedServer| {
        server.start_again().await;
        assert!(server.output().contains("is intact"), "{}", server.output());
    };
    server.shut_down().await;
    assert_quick_start(&mut server).await;
    write(&server, "redlock:plain").await;
    server.kill();
    assert_quick_start(&mut server).await;
    write_two_keys(&server).await;
    server.kill();
    assert_quick_start(&mut server).await;
}

/// Returns a running server that has cut its torn log itself, as with our older files, and has written since.
async fn server_with_an_open_transaction() -> ShippedServer {
    let (mut server, torn) = torn_server().await;
    // With the `EXEC`, the server starts. Its later writes are then moved to the end of the torn log.
    let whole = [&torn[..], EXEC].concat();
    std::fs::write(server.log(), &whole).expect("a log");
    server.start_again().await;
    write(&server, "redlock:between").await;
    std::fs::write(server.log(), [&torn[..], &log_of(&server)[whole.len()..]].concat()).expect("a log");
    server
}

#[tokio::test]
async fn transaction_left_open_is_cut_with_a_warning() {
    let mut server = server_with_an_open_transaction().await;
    // The quick check reads only the last lines.
    for _ in 0..30 {
        write(&server, "redlock:between").await;
    }
    server.shut_down().await;
    server.start_again().await;
    assert!(server.output().contains(JOBS_CAN_REPEAT), "{}", server.output());
    assert!(has(&server, "redlock:earlier").await && !has(&server, "redlock:between").await);
    assert!(keeps_a_new_write(&mut server).await);
}

/// The `EXEC` of a later transaction also ends the open one, so the server can load all writes.
#[tokio::test]
async fn transaction_closed_later_survives_a_repair() {
    let mut server = server_with_an_open_transaction().await;
    write_two_keys(&server).await;
    let intact = log_of(&server);
    cut_power(&mut server, intact.len(), ZEROS);
    server.start_again().await;
    assert_eq!(log_of(&server), intact);
    assert!(has(&server, "redlock:between").await && !server.output().contains(JOBS_CAN_REPEAT));
}

/// Zeros, or a length that reaches beyond the end of the file. The last record is damaged, too, or is not.
#[tokio::test]
async fn damage_before_the_last_record_is_not_cut() {
    let mut server = quick_server().await;
    write(&server, "redlock:first").await;
    write_two_keys(&server).await;
    write(&server, "redlock:last").await;
    server.kill();
    let log = String::from_utf8(log_of(&server)).expect("text");
    for (intact, damaged) in [("$13\r\n", "\0\0\0\0\0"), ("$13\r\n", "$99999\r\n"), ("$4\r\nEXEC", "\0\0")] {
        for rest in [NOTHING, ZEROS] {
            let log = log.replacen(intact, damaged, 1);
            std::fs::write(server.log(), [log.as_bytes(), rest].concat()).expect("a log");
            assert_does_not_start(&mut server).await;
        }
    }
}

async fn waiting_start(server: &mut ShippedServer) -> Process {
    let process = server.spawn();
    until("the wait of the repair", async || server.output().contains(WAITING)).await;
    process
}

#[tokio::test]
async fn term_ends_the_wait_and_the_next_start_waits_again() {
    let (mut server, torn) = torn_server().await;
    // Far longer than the test waits for the end.
    server.max_ttl_seconds = Some("120");
    let mut process = waiting_start(&mut server).await;
    assert!(server.output().contains("Waiting 125 s"), "{}", server.output());
    process.terminate();
    until("the end of the script", async || process.has_ended()).await;
    assert!(process.exit().is_some_and(|status| status.success()));
    assert_eq!((log_of(&server), copies(&server).len()), (torn, 0));

    server.max_ttl_seconds = Some("1");
    let started = Instant::now();
    server.start_again().await;
    assert!(started.elapsed() >= Duration::from_secs(6), "{}", server.output());
}

/// Runs the `readinessProbe` of kubernetes.yaml, with the port of this server, and a clock that is `ahead` by
/// so many seconds.
async fn probe(server: &ShippedServer, ahead: u64) -> Output {
    const RUN: &str = r#"alias redis-cli="redis-cli -u redis://$1"
        ahead=$2
        date() { echo $(($(command date +%s) + ahead)); }
        . "$0""#;
    let manifest = read(format!("{FOLDER}/kubernetes.yaml"));
    let (_, probe) = manifest.split_once("readinessProbe:").expect("a probe");
    let (_, rest) = probe.split_once("[sh, /etc/redlock/").expect("a script for sh");
    let script = format!("server/{}", rest.split_once(']').expect("the end of the command").0);
    assert!(read(format!("{FOLDER}/kustomization.yaml")).contains(&script), "the pod lacks {script}");
    let mut command = Command::from(server.command("sh"));
    command.args(["-c", RUN, &format!("{FOLDER}/{script}"), &server.address(), &ahead.to_string()]);
    command.output().await.expect("sh")
}

async fn is_ready(server: &ShippedServer, ahead: u64) -> bool {
    probe(server, ahead).await.status.success()
}

/// Otherwise, a drain could stop the next server while this one cannot vote.
#[tokio::test]
async fn kubernetes_server_is_ready_only_after_max_ttl() {
    let mut server = ShippedServer::start(&[]).await;
    server.max_ttl_seconds = Some("3600");
    assert!(!is_ready(&server, 0).await, "a new server");
    assert!(!is_ready(&server, 3000).await, "a server that is younger than max_ttl");
    assert!(is_ready(&server, 3605).await, "an old server");

    server.kill();
    assert!(!is_ready(&server, 3605).await, "a crashed server");
    server.start_again().await;
    assert!(!is_ready(&server, 3605).await, "a restarted server");
}

#[tokio::test]
async fn time_of_loading_does_not_count_for_readiness() {
    // The loading takes minutes, unless the log is emptied. The server replies once in 1024 commands.
    let mut server = ShippedServer::start(&["--key-load-delay", "200"]).await;
    server.kill();
    let command = redis::cmd("SET").arg("filler").arg(1).get_packed_command();
    assert!(command.len().is_power_of_two(), "each block that the server reads must end with a command");
    std::fs::write(server.log(), command.repeat(500_000)).expect("a log");
    let _process = server.spawn();
    for ahead in [0, 1000] {
        until("a probe that finds the server loading", async || {
            let output = probe(&server, ahead).await;
            assert!(!output.status.success(), "a loading server is ready");
            String::from_utf8_lossy(&output.stdout).contains("is loading")
        })
        .await;
    }

    std::fs::write(server.log(), NOTHING).expect("a log");
    until("the end of loading", async || server.output().contains("Ready to accept")).await;
    assert!(!is_ready(&server, 2000).await, "a server that has just loaded its log");
    assert!(is_ready(&server, 2015).await, "an old server");
}

#[tokio::test]
async fn probe_logs_in_with_each_password_that_start_accepts() {
    let mut server = ShippedServer::start(&[]).await;
    for password in [r#"-a "%s' \n $x *"#, "secret\n", "secret\r\n"] {
        server.kill();
        server.password = password;
        server.start_again().await;
        assert!(!is_ready(&server, 0).await && is_ready(&server, 15).await, "{password:?}");
    }
    server.password = "wrong";
    assert!(!is_ready(&server, 15).await, "a server whose state is unknown");
}

#[tokio::test]
async fn folder_without_repair_starts_only_an_intact_log() {
    let (mut server, _) = torn_server().await;
    let copy = Directory::new();
    for name in ["start", "redis.conf", "users.acl"] {
        std::os::unix::fs::symlink(format!("{FOLDER}/server/{name}"), copy.path().join(name))
            .expect("a link");
    }
    server.script = copy.path().join("start");
    assert_does_not_start(&mut server).await;

    let output = repair(&server, "1").output().await.expect("the script runs");
    assert!(output.status.success(), "{output:?}");
    server.start_again().await;
    assert!(has(&server, "redlock:earlier").await && keeps_a_new_write(&mut server).await);
}

/// All servers lose a lock. If its holder is paused, it relies on the lock until the validity ends.
async fn assert_paused_holder_gets_no_rival(remedy: impl AsyncFn(&ShippedServer)) -> Vec<ShippedServer> {
    let mut servers = three_servers().await;
    join_all(servers.iter().map(write_two_keys)).await;
    let kept: Vec<_> = servers.iter().map(|server| log_of(server).len()).collect();
    let guard = promptly(client(&servers).await.mutex("job").acquire()).await.expect("a free lock");
    for (server, kept) in servers.iter_mut().zip(kept) {
        cut_power(server, kept, b"*5\r\n$3");
    }
    let valid_until = Instant::now() + guard.remaining();
    drop(guard);

    join_all(servers.iter_mut().map(async |server| {
        remedy(server).await;
        server.start_again().await;
    }))
    .await;
    let rival = client(&servers).await;
    let _guard = promptly(rival.mutex("job").acquire()).await.expect("a free lock");
    assert!(Instant::now() > valid_until, "two holders");
    servers
}

/// Guarantee: One holder
#[tokio::test]
async fn lengthy_repair_of_all_servers_outlasts_a_paused_holder() {
    for server in assert_paused_holder_gets_no_rival(async |_| ()).await {
        assert!(has_both_keys(&server).await);
    }
}

/// Guarantee: One holder
#[tokio::test]
async fn lengthy_emptying_all_servers_outlasts_a_paused_holder() {
    for server in assert_paused_holder_gets_no_rival(empty).await {
        assert!(!has_both_keys(&server).await);
        assert_eq!(copies(&server).len(), 1);
    }
}

#[tokio::test]
async fn repair_with_bad_input_names_it_and_changes_nothing() {
    let server = ShippedServer::start(&[]).await;
    write_two_keys(&server).await;
    let before = log_of(&server);
    for max_ttl in ["", "0", "010", "-1", "10s", "100000000"] {
        assert_refused(repair(&server, max_ttl).output().await, &format!("max_ttl is '{max_ttl}', but must"));
    }
    assert_refused(repair(&server, "10").output().await, "is intact");
    let elsewhere = Directory::new();
    assert_refused(repair(&server, "10").current_dir(elsewhere.path()).output().await, "cannot read a log");
    assert_eq!(log_of(&server), before);
}

/// An operator may replace the log meanwhile.
#[tokio::test]
async fn lengthy_waiting_repair_cuts_no_newer_log() {
    let (server, torn) = torn_server().await;
    let mut script = repair(&server, "10").spawn().expect("the script runs");
    let mut lines = BufReader::new(script.stdout.take().expect("a pipe")).lines();
    let line = promptly(lines.next_line()).await.expect("UTF-8").expect("a line");
    assert!(line.contains("Waiting 15 s"), "{line}");

    let newer = [&torn[..], EXEC].concat();
    std::fs::write(server.log(), &newer).expect("a log");
    assert_refused(script.wait_with_output().await, "has changed during the wait");
    assert_eq!((log_of(&server), copies(&server).len()), (newer, 0));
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
