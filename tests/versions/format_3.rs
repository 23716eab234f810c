//! What data format 3 has added: readers, the gate of a reader-writer lock, and the copies of the number of votes.
//!
//! `client.rs` has only the functions of the oldest version, so these tests use the commands.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::{Cluster, soon, until};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};

use crate::{LIMIT, build, released_versions};

/// The oldest version with this format.
const FIRST: &str = "5e504f5";

/// Pairs the present command with each released one that has the format, in both orders.
fn pairs() -> Vec<[PathBuf; 2]> {
    let (folder, new) = (build(), PathBuf::from(env!("CARGO_BIN_EXE_redlock")));
    let versions = released_versions().skip_while(|version| *version != FIRST);
    let old = versions.map(|version| folder.join(format!("redlock-{version}")));
    let pairs: Vec<_> = old.flat_map(|old| [[old.clone(), new.clone()], [new.clone(), old]]).collect();
    assert!(!pairs.is_empty());
    pairs
}

/// The command of one version, and the addresses of its servers.
struct Machine<'a>(&'a Path, &'a str);

impl Machine<'_> {
    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(self.0);
        command.args(arguments.split(' ')).env("REDLOCK_NODES", self.1).kill_on_drop(true);
        // The defaults of that version are too short for a busy machine.
        if self.0.ends_with(format!("redlock-{FIRST}")) {
            command.env("REDLOCK_NODE_TIMEOUT", "1s").env("REDLOCK_CONNECT_TIMEOUT", "5s");
        }
        // The masters of a new cluster wait for `max_ttl`. Elsewhere, no step must pass only because a key has expired.
        let ttl = if self.1.starts_with("redis+cluster") { "10s" } else { "300s" };
        command.env("REDLOCK_TTL", ttl).env("REDLOCK_MAX_TTL", ttl);
        command
    }

    /// Returns the exit code, and all that the command has printed.
    async fn run(&self, arguments: &str) -> (i32, String) {
        let output = soon(LIMIT, self.command(arguments).output()).await.expect("started");
        let text = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        (output.status.code().expect("an exit code"), text)
    }

    async fn gets(&self, side: &str) -> bool {
        let (code, text) = self.run(&format!("run a -n {side} -- true")).await;
        assert!(code == 0 || code == 75, "{:?}: {text}", self.0);
        code == 0
    }

    fn request(&self, side: &str) -> Request {
        let mut command = self.command(&format!("run a {side} -- sh -c"));
        command.arg("echo; exec cat").stdin(Stdio::piped()).stdout(Stdio::piped());
        Request(command.spawn().expect("started"))
    }
}

/// A command that waits for the lock `a`, or holds it.
struct Request(Child);

impl Request {
    async fn granted(mut self) -> Self {
        soon(LIMIT, self.0.stdout.as_mut().expect("a pipe").read_u8()).await.expect("the program starts");
        self
    }

    /// `wait` closes the input, which ends the program.
    async fn release(mut self) {
        assert!(soon(LIMIT, self.0.wait()).await.expect("our own child").success());
    }
}

/// Runs a scenario for each pair, on one server and on three.
async fn side_by_side(scenario: impl AsyncFn(&Cluster, Machine<'_>, Machine<'_>)) {
    for [first, second] in pairs() {
        println!("{first:?} and {second:?}");
        join_all([1, 3].map(async |servers| {
            let cluster = Cluster::start(servers).await;
            let nodes = cluster.addresses().join(",");
            scenario(&cluster, Machine(&first, &nodes), Machine(&second, &nodes)).await;
        }))
        .await;
    }
}

/// Waits until a majority of the servers has this key.
async fn until_stored(cluster: &Cluster, key: &str) {
    until(key, async || {
        let keys = join_all(cluster.servers.iter().map(|server| server.keys())).await;
        keys.concat().iter().filter(|stored| *stored == key).count() > keys.len() / 2
    })
    .await;
}

/// Guarantee: Readers or one writer
#[tokio::test]
async fn readers_of_both_versions_hold_until_the_last_release() {
    side_by_side(async |_, first, second| {
        let one = first.request("--read").granted().await;
        let other = second.request("--read").granted().await;
        one.release().await;
        assert!(!first.gets("--write").await && !second.gets("--write").await);
        let (_, list) = first.run("list").await;
        assert!(list.contains(" readers "), "{list}");
        other.release().await;
        let writer = first.request("--write").granted().await;
        assert!(!second.gets("--read").await && !second.gets("--write").await);
        writer.release().await;
    })
    .await;
}

/// Guarantee: No starvation of either side
#[tokio::test]
async fn writer_at_the_gate_keeps_out_readers_of_the_other_version() {
    side_by_side(async |cluster, first, second| {
        let reader = first.request("--read").granted().await;
        let writer = second.request("--write");
        until_stored(cluster, "redlock#wait:a").await;
        assert!(!first.gets("--read").await);
        let (_, status) = first.run("status a").await;
        assert!(status.contains("the writer ") && status.contains("has its turn"), "{status}");

        let next_reader = first.request("--read");
        until_stored(cluster, "redlock#wait:rwlock:a").await;
        reader.release().await;
        writer.granted().await.release().await;
        next_reader.granted().await.release().await;
    })
    .await;
}

/// A waiter of either version must be in the wait list of each permit, because the release of the other one reads only that list.
/// Guarantee: Limited number
#[tokio::test]
async fn waiters_of_both_versions_share_a_full_semaphore() {
    side_by_side(async |cluster, first, second| {
        let mut holders = join_all((0..3).map(|_| first.request("--at-most 3").granted())).await;
        assert!(!second.gets("--at-most 3").await);
        let waiter = second.request("--at-most 3");
        for permit in 1..=3 {
            until_stored(cluster, &format!("redlock#wait:semaphore:a:{permit}")).await;
        }
        let later = first.request("--at-most 3");
        for (server, permit) in
            cluster.servers.iter().flat_map(|server| [1, 2, 3].map(|permit| (server, permit)))
        {
            let count = format!("ZCARD redlock#wait:semaphore:a:{permit}");
            until("both wait", async || server.type_in::<u64>(&count).await == 2).await;
        }
        holders.remove(0).release().await;
        // A poll of the later waiter can fall into the moment in which the permit is free.
        let (mut waiter, mut later) = (Box::pin(waiter.granted()), Box::pin(later.granted()));
        let (winner, next) = tokio::select! {
            winner = &mut waiter => (winner, later),
            winner = &mut later => (winner, waiter),
        };
        assert!(!first.gets("--at-most 3").await && !second.gets("--at-most 3").await);
        winner.release().await;
        next.await.release().await;
        join_all(holders.into_iter().map(Request::release)).await;
        assert!(cluster.servers[0].calls("publish").await > 0, "no waiter was notified");
    })
    .await;
}

#[tokio::test]
async fn client_without_the_key_of_the_votes_reads_the_other_copies() {
    const COPIES: [&str; 3] =
        ["{redlock1}redlock#votes", "{redlock3}redlock#votes", "{redlock2}redlock#votes"];
    join_all(pairs().into_iter().map(async |[first, second]| {
        let mut cluster = RedisCluster::start(3, 10 * LIMIT).await;
        let (one_vote, three_votes) = (cluster.address(), cluster.address() + "?votes=3");
        let _holder = Machine(&first, &three_votes).request("--write").granted().await;
        for (master, copy) in cluster.masters.iter().zip(COPIES) {
            until("a copy", async || master.value(copy).await.as_deref() == Some("3")).await;
        }
        let (code, text) = Machine(&second, &one_vote).run("run a -n -- true").await;
        assert!(code == 125 && text.contains("votes=3"), "{second:?}: {text}");

        // The first master has `{redlock}#votes`.
        cluster.replicas[0].kill();
        cluster.masters[0].kill();
        let (code, text) = Machine(&second, &three_votes).run("run b --wait 30s -- true").await;
        assert_eq!(code, 0, "{second:?}: {text}");
    }))
    .await;
}
