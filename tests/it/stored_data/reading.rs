//! Data of each format still counts. Never change or remove a literal: servers keep such data. A new format
//! adds its own.
//!
//! | format | what it adds |
//! |---|---|
//! | 1 | locks, markers, `#fence`, `#leader`, and records that say only `done` |
//! | 2 | `names` and `epoch` in the marker, the time and the machine in a record, and `#votes` |
//! | 3 | readers, and the copies of `#votes` |
//! | 4 | `since` in the marker, and `had_other_settings` with the value 1 |
//! | 5 | a time in `had_other_settings` |
//! | 6 | `#witness`, which clients no longer read |
//! | 7 | reservations, and scores that end in `.5` |
//! | 8 | the ledger, `#held` |
//! | 9 | the record of a schedule |
//! | 10 | the last polls of waiters, `#polls` |
//! | 11 | a zone in the record of a schedule with `every` |

use std::time::{Duration, Instant, UNIX_EPOCH};

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::{LONG_TTL, PROMPT, SHORT_TTL, Server, over, promptly, until};
use redlock_quorum::{ConnectError, NodeConfig, Once, OnceJob, Redlock, RestartProtection, Skipped};

use super::{fingerprint, since_1970};
use crate::common::{HOUR, acquired, connected, secs, tried};

/// The fields that all markers have. [`store_marker`] replaces the words in angle brackets.
const COMMON: &str = "nodes <fingerprint> max_ttl <max_ttl> in_use 1 high_water <token> floor <token>";

/// The namespace and the other fields of each marker whose server can vote. Formats 2 to 5 have the same one.
const VOTING: [(&str, &str); 2] =
    [("voting1", "process <run_id>"), ("voting2", "names <address> epoch 0:<run_id> process <run_id>")];

/// The same for servers that have restarted, or have begun their wait.
const NOT_VOTING: [(&str, &str); 7] = [
    ("restarted1", "process former"),
    ("waiting1", "observed <run_id> nonce 0000000000000000000000000000000a"),
    ("restarted2", "names <address> epoch 0:former process former"),
    ("waiting2", "names <address> epoch 0:<run_id> observed <run_id> nonce 0000000000000000000000000000000a"),
    (
        "time_of_another_nonce4",
        "names <address> epoch 0:<run_id> observed <run_id> nonce 0000000000000000000000000000000a \
         since 1000:0000000000000000000000000000000b",
    ),
    (
        "reconfigured4",
        "names <address> epoch 0:<run_id> observed <run_id> nonce 0000000000000000000000000000000a \
         since <now>:0000000000000000000000000000000a had_other_settings 1",
    ),
    (
        "reconfigured5",
        "names <address> epoch 0:<run_id> observed <run_id> nonce 0000000000000000000000000000000a \
         since <now>:0000000000000000000000000000000a had_other_settings <now>",
    ),
];

/// Returns the largest token in the marker. It is ahead of the clock, so only the stored value can lift a new
/// token above it.
async fn store_marker(server: &Server, namespace: &str, fields: &str, max_ttl: Duration) -> u64 {
    let token = (since_1970().as_secs() + 300) * 1_000_000;
    let fields = format!("{COMMON} {fields}")
        .replace("<fingerprint>", &fingerprint(&[server.address()]))
        .replace("<max_ttl>", &max_ttl.as_millis().to_string())
        .replace("<token>", &token.to_string())
        .replace("<address>", &server.address())
        .replace("<run_id>", &server.info("server", "run_id").await)
        .replace("<now>", &since_1970().as_millis().to_string());
    server.type_in::<()>(&format!("HSET {namespace}#node {fields}")).await;
    token
}

async fn next_token(redlock: &Redlock, namespace: &str) -> u64 {
    let guard = promptly(redlock.namespace(namespace).fenced_mutex("a").wait_forever().acquire()).await;
    guard.unwrap_or_else(|error| panic!("{namespace}: {error}")).fencing_token().into()
}

/// A wait for `max_ttl` would outlast the test.
/// Guarantee: Increasing tokens
#[tokio::test]
async fn voting_marker_gives_a_larger_token_without_a_wait() {
    let server = Server::start().await;
    let redlock = connected(over([server.address()])).await;
    for (namespace, fields) in VOTING {
        let stored = store_marker(&server, namespace, fields, LONG_TTL).await;
        let token = next_token(&redlock, namespace).await;
        assert!(token > stored, "{namespace}: {token} after {stored}");
    }
}

/// Guarantee: Detected data loss
#[tokio::test]
async fn other_markers_give_a_larger_token_after_max_ttl() {
    let server = Server::start().await;
    let redlock =
        connected(Redlock::builder().nodes(server.address()).ttl(SHORT_TTL).max_ttl(SHORT_TTL)).await;
    // The wait of a new server must not hide an early vote.
    drop(acquired(redlock.mutex("start")).await);
    join_all(NOT_VOTING.map(async |(namespace, fields)| {
        let started = Instant::now();
        let stored = store_marker(&server, namespace, fields, SHORT_TTL).await;
        let token = next_token(&redlock, namespace).await;
        assert!(started.elapsed() >= SHORT_TTL, "{namespace}: a vote after {:?}", started.elapsed());
        assert!(token > stored, "{namespace}: {token} after {stored}");
    }))
    .await;
}

/// Without the key, the token would exceed the largest one of the namespace.
#[tokio::test]
async fn token_continues_from_the_fence_key() {
    let server = Server::start().await;
    let of_namespace = store_marker(&server, "shop", VOTING[1].1, LONG_TTL).await;
    let of_lock = of_namespace - 1_000_000;
    server.type_in::<()>("HSET shop#node floor 1798000000000").await;
    server.type_in::<()>(&format!("SET shop#fence:a {of_lock} EX 3600")).await;
    let token = next_token(&connected(over([server.address()])).await, "shop").await;
    assert!(of_lock < token && token < of_namespace, "{token} after {of_lock}");
}

#[tokio::test]
async fn held_lock_excludes_and_shows_its_holder() {
    let server = Server::start().await;
    server.type_in::<()>("SET redlock:a 0123456789abcdef0123456789abcdef:host/1:rack:4 EX 600").await;
    let mutex = connected(over([server.address()])).await.mutex("a");
    let state = promptly(mutex.inspect()).await.expect("a reply");
    assert_eq!((state.holder(), state.metadata()), (Some("host/1"), Some("rack:4")));
    assert!(tried(mutex).await.is_none());
}

async fn assert_done(job: OnceJob, what: &str) {
    let outcome = promptly(job.run(async |_| ())).await.expect("a reply");
    assert_eq!(outcome, Once::Skipped(Skipped::Done), "{what}");
}

#[tokio::test]
async fn recorded_slot_does_not_run_again() {
    let server = Server::start().await;
    let redlock = connected(over([server.address()])).await;
    let dated = (Some(UNIX_EPOCH + secs(1_798_000_000)), Some("host/1"));
    for (name, slot, record, shown) in [
        ("old", "1", "redlock#done:old:1 done", (None, None)),
        ("a:b", "v1", "redlock#done:a%3Ab:v1 done:1798000000:host/1", dated),
        ("50%", "b:c", "redlock#done:50%25:b:c done:1798000000:host/1", dated),
    ] {
        server.type_in::<()>(&format!("SET {record} EX 600")).await;
        let job = redlock.once(name).slot(slot, Duration::MAX);
        let status = promptly(job.inspect()).await.expect("a reply");
        assert_eq!((status.done_since(), status.done_by()), shown, "{record}");
        assert_done(job, record).await;
    }
}

/// Records the present period of a job, and the next one if that can begin during the test.
/// Periods count from 1970 in a time zone with this offset, and begin 30 s early.
async fn store_period(server: &Server, job: &str, period: Duration, offset: Duration) {
    for delay in [Duration::ZERO, PROMPT] {
        let slot = (since_1970() + delay + offset + secs(30)).as_secs() / period.as_secs();
        server.type_in::<()>(&format!("SET redlock#done:{job}:{slot} done:1798000000:host/1 EX 600")).await;
    }
}

#[tokio::test]
async fn recorded_period_does_not_run_again() {
    let server = Server::start().await;
    let redlock = connected(over([server.address()])).await;
    // The last period is so long that its number 1 has only just begun, and only because it begins early.
    for period in [HOUR, 24 * HOUR, secs(since_1970().as_secs() + 30)] {
        let job = format!("every-{period:?}");
        store_period(&server, &job, period, Duration::ZERO).await;
        assert_done(redlock.once(&job).every(period), &job).await;
    }
}

/// The command counts periods above an hour in local time.
#[cfg(feature = "cli")]
#[tokio::test]
async fn recorded_period_of_the_command_does_not_run_again() {
    use harness::process::command_without_settings;

    let server = Server::start().await;
    for (hours, offset) in [(1, 0), (2, 14), (24, 14), (168, 14)] {
        let period = format!("{hours}h");
        let job = format!("every-{period}");
        store_period(&server, &job, hours * HOUR, offset * HOUR).await;
        let mut command = command_without_settings(env!("CARGO_BIN_EXE_redlock"));
        command.args(["once", &job, "--every", &period, "--wait", "--", "echo", "again"]);
        command.env("REDLOCK_NODES", server.address()).env("TZ", "<+14>-14");
        command.envs(["REDLOCK_TTL", "REDLOCK_MAX_TTL"].map(|name| (name, format!("{SHORT_TTL:?}"))));
        let output = promptly(tokio::process::Command::from(command).output()).await.expect("started");
        assert!(output.status.success() && output.stdout.is_empty(), "{job}: {output:?}");
    }
}

/// The copy of the number of votes on each master of a cluster with three. The first also has the original.
const COPIES: [&str; 3] = ["{redlock1}redlock#votes", "{redlock3}redlock#votes", "{redlock2}redlock#votes"];

#[tokio::test]
async fn number_of_votes_counts_without_its_copies() {
    let cluster = RedisCluster::start(3, HOUR).await;
    let client = |votes| over([format!("{}?votes={votes}", cluster.address())]);
    for (stored, other) in [("1", "3"), ("3", "1")] {
        cluster.masters[0].set("{redlock}#votes", stored).await;
        let error = promptly(client(other).connect()).await.expect_err("another number");
        assert!(matches!(error, ConnectError::Unfit { .. }), "{error}");
        assert!(error.to_string().contains(&format!("with votes={stored}, and this client")), "{error}");
    }
    let redlock = connected(client("3")).await;
    drop(acquired(redlock.mutex("a")).await);
    for (master, copy) in cluster.masters.iter().zip(COPIES) {
        until("a copy", async || master.value(copy).await.as_deref() == Some("3")).await;
    }
}

/// After a restart with `appendfsync_always`, only the ledger decides.
#[tokio::test]
async fn ledger_of_format_8_keeps_its_age_its_verdict_and_its_shadows() {
    const WITNESS: &str = "0 0000000000000000000000000000000a";
    let server =
        Server::start_with(&["--appendonly", "yes", "--appendfsync", "always", "--aof-load-truncated", "no"]);
    let mut server = server.await;
    for (namespace, age, clean) in [("old", 200, 1), ("young", 10, 1), ("unclean", 200, 0)] {
        let mut write = redis::cmd("HSET");
        write.arg(format!("{namespace}#held")).arg(&["witness", WITNESS, "cursor", "0", "clean"]).arg(clean);
        write.arg("since").arg((since_1970() - secs(age)).as_micros().to_string());
        write.arg(format!("={namespace}:held")).arg("9000000000000 0000000000000000000000000000000b:host/1");
        write.arg(format!("={namespace}:ended")).arg("1000 0000000000000000000000000000000b:host/1");
        write.arg(format!("={namespace}#done:job:v1")).arg("9000000000000 done:1798000000:host/1");
        server.ask::<()>(&write).await;
        let mut former = redis::cmd("SET");
        former.arg(format!("{namespace}#witness")).arg("0 0 0000000000000000000000000000000a");
        server.ask::<()>(former.arg("EX").arg(315_359_800)).await;
    }
    server.restart_with_its_data(&[]).await;
    for (namespace, can_vote) in [("old", true), ("young", false), ("unclean", true)] {
        let builder = over([NodeConfig::new(server.address()).appendfsync_always()]).namespace(namespace);
        let redlock = connected(builder.restart_protection(RestartProtection::Strict)).await;
        let attempt = promptly(redlock.mutex("ended").try_acquire()).await;
        assert_eq!(attempt.is_ok(), can_vote, "{namespace}: {attempt:?}");
        let held = promptly(redlock.mutex("held").inspect()).await.expect("the server runs");
        assert_eq!(held.holder(), Some("host/1"));
        let status = async |slot| {
            promptly(redlock.once("job").slot(slot, Duration::MAX).inspect()).await.expect("it runs")
        };
        assert_eq!(status("v1").await.done_by(), Some("host/1"));
        assert_eq!(status("v2").await.is_unknown(), namespace == "unclean");
    }
}

/// Format 9. The present period has the number 0, and so began in 1970.
#[tokio::test]
async fn stored_schedule_vouches_for_its_period() {
    let server = Server::start().await;
    server
        .ask::<()>(redis::cmd("SET").arg("redlock#done:job:").arg("schedule:0:every 10000000000000000000ns"))
        .await;
    let job = connected(over([server.address()])).await.once("job").every(secs(10_000_000_000));
    let (sender, mut periods) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(job.run_on_schedule(move |_, period| std::future::ready(sender.send(period.number()))));
    assert_eq!(promptly(periods.recv()).await, Some(0));
}

/// Format 11. The zone is a name, a POSIX rule or an offset. The present period has the number 0.
#[cfg(feature = "cron")]
#[tokio::test]
async fn stored_schedule_with_a_zone_has_a_history_with_tzdata() {
    let server = Server::start().await;
    let redlock = connected(over([server.address()])).await;
    server.set("redlock#done:job:0", "done").await;
    for zone in ["Asia/Kolkata", "IST-5:30", "+05:30"] {
        let value = format!("schedule:0:every 8640000000000000000ns {zone}");
        server.ask::<()>(redis::cmd("SET").arg("redlock#done:job:").arg(value)).await;
        let history = promptly(redlock.once("job").history()).await.expect("a quorum").expect("a schedule");
        assert_eq!(history.schedule(), format!("every 100000d {zone}"));
        assert_eq!(history.next_time(), Some(UNIX_EPOCH + secs(8_640_000_000 - 19_800)));
        assert!(history.last_done().is_some(), "{zone}");
    }
}
