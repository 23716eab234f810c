//! The keys and values that the client writes, compared with the snapshots in the text files.
//!
//! A difference is a change of the data format. If you intend it, first add the former data to
//! [`reading`](super::reading), and then correct the snapshot and docs/operations.md#keys.

use std::collections::BTreeMap;
use std::time::Duration;
use std::time::Instant;

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::{LONG_TTL, PROMPT, Server, over, promptly, unprotected, until};
use redlock_quorum::{Once, Redlock, RestartProtection};

use super::{fingerprint, since_1970};
use crate::common::{HOUR, acquired, awaiting_all, bootstrap_all, connected, ms, secs};

/// Replaces a word that differs from run to run with the name of its kind.
fn placeholder(word: &str) -> &str {
    let is_now = |per_second: u64| {
        word.parse::<u64>().is_ok_and(|time| (time / per_second).abs_diff(since_1970().as_secs()) < 3_600)
    };
    let is_random = word.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
        && word.bytes().any(|byte| byte != b'0');
    match word.len() {
        _ if is_now(1) => "<seconds>",
        _ if is_now(1_000) => "<milliseconds>",
        _ if is_now(1_000_000) => "<microseconds>",
        32 if is_random => "<32 hex>",
        40 if is_random => "<40 hex>",
        _ => word,
    }
}

/// Returns a line for a key, and one for each of its fields or members. `None` if it has just expired.
async fn describe(server: &Server, key: &str) -> Option<String> {
    let kind: String = server.type_in(&format!("TYPE {key}")).await;
    let pairs = async |command: String| {
        let pairs: BTreeMap<String, String> = server.type_in(&command).await;
        // A sweep writes this field by chance.
        pairs
            .iter()
            .filter(|(name, _)| *name != "cursor")
            .map(|(name, value)| match value.split_once(' ') {
                // A record ends in the far future.
                Some((_, value)) if name.contains("#done:") => format!("\n    {name} = <end> {value}"),
                _ => format!("\n    {name} = {value}"),
            })
            .collect::<String>()
    };
    let content = match kind.as_str() {
        "none" => return None,
        "string" => format!(" {}", server.value(key).await?),
        "hash" => pairs(format!("HGETALL {key}")).await,
        "zset" => pairs(format!("ZRANGE {key} 0 -1 WITHSCORES")).await,
        _ => panic!("{key} has the new type {kind}"),
    };
    let lifetime = if server.expiry(key).await.is_some() { "expires" } else { "stays" };
    Some(format!("{key} ({kind}, {lifetime}){content}\n"))
}

/// Describes all keys of these servers, in the order of their names.
async fn snapshot(servers: &[Server]) -> String {
    let mut keys = Vec::new();
    for server in servers {
        for key in server.all_keys().await {
            keys.extend(describe(server, &key).await);
        }
    }
    keys.sort();
    let addresses: Vec<_> = servers.iter().map(Server::address).collect();
    let mut text = keys.concat().replace(&fingerprint(&addresses), "<fingerprint>");
    for address in &addresses {
        text = text.replace(&format!("{address},"), "<address>,");
        text = text.replace(&format!("{address}\n"), "<address>\n");
    }
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
    let parts = text.split_inclusive(is_separator).flat_map(|part| {
        let (word, separator) = part.split_at(part.trim_end_matches(is_separator).len());
        [placeholder(word), separator]
    });
    parts.collect()
}

/// Polls, because some keys are written or deleted in the background.
async fn assert_stored(servers: &[Server], expected: &str) {
    let started = Instant::now();
    loop {
        let stored = snapshot(servers).await;
        if stored == expected {
            return;
        }
        assert!(started.elapsed() < PROMPT, "the data format has changed. The servers have:\n{stored}");
        tokio::time::sleep(ms(100)).await;
    }
}

/// The servers are empty, so that the snapshots show only what clients write.
async fn client(nodes: impl IntoIterator<Item = String>) -> Redlock {
    connected(awaiting_all(unprotected(over(nodes))).holder("host/1")).await
}

#[tokio::test]
async fn each_kind_of_lock_writes_its_snapshot() {
    let servers = [Server::start_new(&[]).await];
    let (redlock, rival) = (client([servers[0].address()]).await, client([servers[0].address()]).await);
    promptly(redlock.bootstrap()).await.expect("a new namespace");

    let _mutex = acquired(redlock.mutex("mutex").metadata("rack:4")).await;
    let _waiter = tokio::spawn(rival.mutex("mutex").wait_forever().acquire());
    let _fenced = promptly(redlock.fenced_mutex("fenced").acquire()).await.expect("free");
    let _set = promptly(redlock.mutex_all(["set/a", "set/b"]).acquire()).await.expect("free");
    let permits = join_all([(); 2].map(|()| redlock.semaphore("permits", 2).acquire()));
    let _permits: Vec<_> = promptly(permits).await.into_iter().map(|permit| permit.expect("free")).collect();
    let _waiter_for_a_permit = tokio::spawn(rival.semaphore("permits", 2).wait_forever().acquire());
    let _reader = acquired(redlock.rwlock("read").read()).await;
    let _waiting_writer = tokio::spawn(rival.rwlock("read").write().wait_forever().acquire());
    let _writer = acquired(redlock.rwlock("written").write()).await;
    let election = redlock.election("election").candidate("10.0.0.7:8080");
    let leadership = promptly(election.campaign()).await.expect("no other candidate");
    promptly(leadership.proclaim("ready")).await.expect("the leader");

    // With this period, the present one has the number 1, until the year 2065.
    let periodic = redlock.once("periodic").every(secs(1_500_000_000));
    for job in [redlock.once("50%:done").slot("v:1", Duration::MAX), periodic] {
        assert_eq!(promptly(job.run(async |_| ())).await.expect("free"), Once::Ran(()));
    }
    let job = redlock.once("50%:running").slot("v:1", Duration::MAX).no_overlap();
    let outcome = job.run(async |_| assert_stored(&servers, include_str!("locks.txt")).await).await;
    assert_eq!(outcome.expect("free"), Once::Ran(()));
}

/// `reconfigure` begins a wait, which fills the fields that a voting marker lacks.
#[tokio::test]
async fn waiting_servers_write_their_snapshot() {
    let servers = join_all([(); 3].map(|()| Server::start_new(&[]))).await;
    let addresses = || servers.iter().map(Server::address);
    let former = connected(unprotected(over(addresses())).max_ttl(2 * LONG_TTL)).await;
    bootstrap_all(&former).await;
    let redlock = client(addresses()).await;
    promptly(redlock.reconfigure()).await.expect("all servers run");
    let ledger =
        "redlock#held (hash, stays)\n    clean = 1\n    since = <microseconds>\n    witness = 0 <32 hex>\n";
    assert_stored(&servers, &(ledger.repeat(3) + &include_str!("waiting.txt").repeat(3))).await;
}

#[tokio::test]
async fn promoted_server_writes_its_snapshot() {
    let master = Server::start_new(&["--repl-diskless-sync-delay", "0"]).await;
    let servers = [Server::start_new(&["--replicaof", "127.0.0.1", &master.port().to_string()]).await];
    until("a replica", async || servers[0].info("replication", "master_link_status").await == "up").await;
    servers[0].type_in::<()>("REPLICAOF NO ONE").await;
    let builder = over([servers[0].address()]).restart_protection(RestartProtection::Strict);
    let redlock = builder.connect_lazy().expect("valid settings");
    promptly(redlock.diagnose()).await;
    assert_stored(&servers, include_str!("promoted.txt")).await;
}

#[tokio::test]
async fn cluster_clients_write_their_snapshots() {
    let snapshots = [("", include_str!("one_vote.txt")), ("?votes=3", include_str!("three_votes.txt"))];
    join_all(snapshots.map(async |(options, expected)| {
        let cluster = RedisCluster::start_unused(3, HOUR).await;
        let redlock = client([cluster.address() + options]).await;
        bootstrap_all(&redlock).await;
        let _guard = acquired(redlock.mutex("mutex")).await;
        assert_stored(&cluster.masters, expected).await;
    }))
    .await;
}

/// Format 9.
#[cfg(feature = "cron")]
#[tokio::test]
async fn schedules_write_their_snapshot() {
    let server = Server::start_new(&[]).await;
    let redlock = client([server.address()]).await;
    let yearly = redlock.once("a:b").cron(" 0  0 1 jan * utc").expect("valid");
    let ran = promptly(yearly.clone().run(async |_| ())).await;
    assert_eq!(ran.expect("free"), Once::Ran(()));
    tokio::spawn(yearly.run_on_schedule(async |_, _| ()));
    tokio::spawn(redlock.once("c").every(secs(10_000_000_000)).run_on_schedule(async |_, _| ()));
    until("three records", async || {
        server.all_keys().await.iter().filter(|key| key.contains("#done:")).count() == 3
    })
    .await;

    let year = jiff::Timestamp::now().to_string()[..4].parse::<u32>().expect("a year");
    let next: jiff::Timestamp = format!("{}-01-01T00:00:00Z", year + 1).parse().expect("a time");
    assert!(server.value(&format!("redlock#done:a%3Ab:{year}-01-01T00:00:00Z")).await.is_some());
    for (key, value, life) in [
        (
            "redlock#done:a%3Ab:",
            format!("schedule:{}:cron 0 0 1 1 * UTC", next.as_millisecond()),
            730 * 24 * HOUR,
        ),
        (
            "redlock#done:c:",
            "schedule:10000000000000:every 10000000000000000000ns".to_owned(),
            secs(20_000_000_000),
        ),
    ] {
        assert_eq!(server.value(key).await.as_ref(), Some(&value));
        let days = server.expiry(key).await.map(|left| (left + HOUR - life).as_secs() / 86_400);
        assert!(matches!(days, Some(7 | 9)), "a week, or two days more in a leap year: {days:?}");
        let field = format!("HGET redlock#held ={key}");
        until("the shadow", async || {
            server.type_in::<Option<String>>(&field).await.is_some_and(|it| it.ends_with(&value))
        })
        .await;
    }
}

/// Format 11.
#[cfg(feature = "cli")]
#[tokio::test]
async fn long_period_of_the_command_writes_its_zone_with_tzdata() {
    let server = Server::start_new(&[]).await;
    for (job, zone, name) in
        [("a", "Asia/Kolkata", " Asia/Kolkata"), ("b", "IST-5:30", " IST-5:30"), ("c", "Etc/UTC", "")]
    {
        let mut command = harness::process::command_without_settings(env!("CARGO_BIN_EXE_redlock"));
        command.args(["once", job, "--every", "1d", "--", "true"]).env("TZ", zone);
        command.env("REDLOCK_NODES", server.address()).env("REDLOCK_RESTART_PROTECTION", "off");
        assert!(promptly(tokio::process::Command::from(command).status()).await.expect("started").success());
        let value = server.value(&format!("redlock#done:{job}:")).await.expect("a record");
        assert!(value.ends_with(&format!("000:every 86400000000000ns{name}")), "{value}");
    }
}
