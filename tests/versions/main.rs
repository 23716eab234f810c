//! During an upgrade, several versions of the library use the same servers. Here, the released versions and the present one work side by side.
//! `list` selects the versions from `tests/released/commits`, and `build` builds them.
#![cfg(all(target_os = "linux", feature = "cli"))]

mod client;
mod format_3;
mod format_4;
mod format_5;

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::join_all;
use harness::cluster::RedisCluster;
use harness::process::Directory;
use harness::turns::Turns;
use harness::{Cluster, soon, until, until_within};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, Lines};
use tokio::process::Child;

/// Much shorter than the max_ttl of the clients, so that no test passes only because a lock has expired.
const LIMIT: Duration = Duration::from_secs(60);

/// The version whose waiters reserve a lock: they ask the release to set the key for them.
const RESERVING: &str = "21a7e39";

fn released_versions() -> impl Iterator<Item = &'static str> {
    static LIST: LazyLock<String> = LazyLock::new(|| {
        let output =
            Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/versions/list")).output().expect("bash");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    });
    LIST.lines()
}

/// Builds the released versions. Returns the folder with their programs.
fn build() -> PathBuf {
    let mut build = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/versions/build"));
    build.env("CARGO_TARGET_DIR", concat!(env!("CARGO_TARGET_TMPDIR"), "/..")).stderr(Stdio::inherit());
    let output = build.output().expect("bash");
    assert_ne!(
        output.status.code(),
        Some(3),
        "a released version is not in the history: run git fetch --unshallow"
    );
    assert!(output.status.success(), "the released versions cannot be built");
    String::from_utf8(output.stdout).expect("UTF-8").trim().into()
}

/// A client of one of the versions. It executes the commands in `client.rs`.
struct Client {
    input: Box<dyn AsyncWrite + Unpin>,
    output: Lines<BufReader<Box<dyn AsyncRead + Unpin>>>,
    process: Option<Child>,
}

impl Client {
    /// `released` is the folder of the programs and a version, or `None` for the present version.
    async fn connect(cluster: &Cluster, released: Option<(&Path, &str)>) -> Self {
        // Longer than the test. So a server can only vote for fenced locks if the client understands what the other version has stored.
        Client::with_max_ttl(cluster, released, Duration::from_secs(300)).await
    }

    async fn with_max_ttl(cluster: &Cluster, released: Option<(&Path, &str)>, max_ttl: Duration) -> Self {
        let (input, output, process): (Box<dyn AsyncWrite + Unpin>, Box<dyn AsyncRead + Unpin>, _) =
            match released {
                Some((folder, version)) => {
                    let mut program = tokio::process::Command::new(folder.join(format!("client-{version}")));
                    program.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
                    let mut process = program.spawn().expect("the released client");
                    let (input, output) = (process.stdin.take(), process.stdout.take());
                    (Box::new(input.expect("a pipe")), Box::new(output.expect("a pipe")), Some(process))
                }
                None => {
                    let ((input, commands), (answers, output)) =
                        (tokio::io::duplex(1024), tokio::io::duplex(1024));
                    tokio::spawn(client::serve(commands, answers));
                    (Box::new(input), Box::new(output), None)
                }
            };
        let mut client = Client { input, output: BufReader::new(output).lines(), process };
        client.begin(&cluster.addresses().join(",")).await;
        client.begin(&max_ttl.as_secs().to_string()).await;
        client
    }

    fn signal(&self, signal: Signal) {
        let id = self.process.as_ref().and_then(Child::id).expect("a released client that runs");
        let id = i32::try_from(id).ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(id, signal).expect("our own child");
    }

    /// Sends a command without waiting for the answer.
    async fn begin(&mut self, command: &str) {
        self.input.write_all(format!("{command}\n").as_bytes()).await.expect("the client runs");
    }

    async fn answer(&mut self) -> String {
        soon(LIMIT, self.output.next_line()).await.expect("UTF-8").expect("the client runs")
    }

    async fn ask(&mut self, command: &str) -> String {
        self.begin(command).await;
        self.answer().await
    }

    async fn token(&mut self, command: &str) -> u64 {
        let answer = self.ask(command).await;
        answer.parse().unwrap_or_else(|_| panic!("{command}: {answer}"))
    }
}

/// Runs a scenario with a present client and one of each released version, on one server and on three. Each of the two is once the first
/// and once the second client.
async fn side_by_side(scenario: impl AsyncFn(&Cluster, Client, Client)) {
    let folder = build();
    let runs = [(1, true), (1, false), (3, true), (3, false)];
    for version in released_versions() {
        println!("with {version}");
        join_all(runs.map(async |(servers, released_first)| {
            let cluster = Cluster::start(servers).await;
            let old = Client::connect(&cluster, Some((&folder, version))).await;
            let new = Client::connect(&cluster, None).await;
            let (first, second) = if released_first { (old, new) } else { (new, old) };
            scenario(&cluster, first, second).await;
        }))
        .await;
    }
}

#[tokio::test]
async fn versions_exclude_each_other_and_see_the_holder() {
    side_by_side(async |_, mut first, mut second| {
        let name = first.ask("name").await;
        assert_eq!(first.ask("lock job").await, "locked");
        assert_eq!(second.ask("try job").await, "held");
        assert_eq!(second.ask("holder job").await, format!("true {name}"));
        assert_eq!(first.ask("unlock job").await, "unlocked");
        assert_eq!(second.ask("try job").await, "free");
    })
    .await;
}

/// Without a notification, the waiter joins the wait list again before it gets the lock. On a busy machine, this can also happen before the
/// notification arrives, but not each time.
#[tokio::test]
async fn release_notifies_a_waiter_of_the_other_version() {
    side_by_side(async |cluster, mut first, mut second| {
        let on_each = async |command: &str| {
            join_all(cluster.servers.iter().map(|server| server.type_in::<redis::Value>(command))).await
        };
        let mut asked_again = Vec::new();
        for job in 0..5 {
            assert_eq!(first.ask(&format!("lock {job}")).await, "locked");
            second.begin(&format!("lock {job}")).await;
            let one = redis::Value::Int(1);
            until("the client waits", async || {
                on_each(&format!("ZCARD redlock#wait:{job}")).await.iter().all(|count| *count == one)
            })
            .await;
            on_each("CONFIG RESETSTAT").await;
            assert_eq!(first.ask(&format!("unlock {job}")).await, "unlocked");
            assert_eq!(second.answer().await, "locked");
            asked_again.push(join_all(cluster.servers.iter().map(|server| server.calls("zadd"))).await);
            assert_eq!(second.ask(&format!("unlock {job}")).await, "unlocked");
        }
        assert!(asked_again.iter().any(|counts| counts.iter().all(|count| *count == 0)), "{asked_again:?}");
    })
    .await;
}

/// Waits until each server lists this number of waiters for the lock `job`, and has this number of reservations.
async fn until_waiting(cluster: &Cluster, waiters: usize, reservations: usize) {
    for server in &cluster.servers {
        until("the waiters and their reservations", async || {
            server.type_in::<usize>("ZCARD redlock#wait:job").await == waiters
                && server.type_in::<Vec<String>>("KEYS redlock#wait:job#*").await.len() == reservations
        })
        .await;
    }
}

/// A key that a release sets for a waiter can give two holders after a failover or a slot move.
#[tokio::test]
async fn release_only_notifies_a_waiter_that_has_reserved() {
    let folder = build();
    for servers in [1, 3] {
        let cluster = Cluster::start(servers).await;
        let mut holder = Client::connect(&cluster, None).await;
        let mut waiter = Client::connect(&cluster, Some((&folder, RESERVING))).await;
        assert_eq!(holder.ask("lock job").await, "locked");
        waiter.begin("lock job").await;
        until_waiting(&cluster, 1, 1).await;
        // The paused waiter cannot set the key itself. Its reservation must not expire meanwhile.
        waiter.signal(Signal::STOP);
        for server in &cluster.servers {
            for key in server.type_in::<Vec<String>>("KEYS redlock#wait:*").await {
                server.type_in::<()>(&format!("PERSIST {key}")).await;
            }
            server.type_in::<()>("CONFIG RESETSTAT").await;
        }
        assert_eq!(holder.ask("unlock job").await, "unlocked");
        for server in &cluster.servers {
            until("a notification", async || server.calls("publish").await > 0).await;
            assert_eq!(server.value("redlock:job").await, None, "the release has set the key");
        }
        waiter.signal(Signal::CONT);
        assert_eq!(waiter.answer().await, "locked");
        assert_eq!(holder.ask("try job").await, "held");
    }
}

/// Without a reservation, the release of that version sets no key, either.
#[tokio::test]
async fn waiter_behind_a_reserving_version_reserves_nothing() {
    let folder = build();
    for servers in [1, 3] {
        let cluster = Cluster::start(servers).await;
        let mut holder = Client::connect(&cluster, Some((&folder, RESERVING))).await;
        let mut waiter = Client::connect(&cluster, None).await;
        assert_eq!(holder.ask("lock job").await, "locked");
        waiter.begin("lock job").await;
        until_waiting(&cluster, 1, 0).await;
        assert_eq!(holder.ask("unlock job").await, "unlocked");
        assert_eq!(waiter.answer().await, "locked");
        assert_eq!(holder.ask("try job").await, "held");
    }
}

/// The number of turns of all clients together.
const TURNS: usize = 240;

/// A round of the other clients takes longer than the pause, so the lock always has waiters.
#[tokio::test]
async fn all_versions_take_turns_without_overlap_or_starvation() {
    for servers in [1, 3] {
        let shares = take_turns(servers, 30).await;
        assert!(
            shares.iter().all(|share| *share >= TURNS / shares.len() / 4),
            "a client starves: {shares:?}"
        );
    }
}

/// The shares are not fair here: a reserving client that asks again at once overtakes the waiter that its release has notified.
#[tokio::test]
async fn all_versions_in_tight_loops_never_overlap() {
    for servers in [1, 3] {
        take_turns(servers, 0).await;
    }
}

/// Two clients of each version compete for one lock, and pause after each release. Checks that no turns overlap and no call fails.
/// Returns the number of turns of each client.
async fn take_turns(servers: usize, pause_ms: u64) -> Vec<usize> {
    let folder = build();
    let (cluster, directory) = (Cluster::start(servers).await, Directory::new());
    let turns = Turns::open(directory.path());
    let versions = released_versions().map(|version| Some((&*folder, version))).chain([None]);
    let versions = versions.flat_map(|version| [version; 2]);
    let mut clients = join_all(versions.map(|version| Client::connect(&cluster, version))).await;
    let mut first = Client::connect(&cluster, None).await;
    assert_eq!(first.ask("lock job").await, "locked");
    for (number, client) in clients.iter_mut().enumerate() {
        client.begin(&format!("turns job {number} {pause_ms} {}", directory.path().display())).await;
    }
    until_waiting(&cluster, clients.len(), 2).await;
    assert_eq!(first.ask("unlock job").await, "unlocked");
    until_within(LIMIT, "all turns", async || turns.checked().len() >= TURNS).await;
    std::fs::write(directory.path().join("stop"), "").expect("a writable directory");
    for client in &mut clients {
        assert_eq!(client.answer().await, "stopped");
    }
    let turns = turns.checked();
    let share = |number| turns.iter().filter(|client| **client == number).count();
    let shares: Vec<usize> = (0..clients.len()).map(share).collect();
    println!(
        "{servers} servers, pause of {pause_ms} ms, turns from the oldest version to the present one: {shares:?}"
    );
    shares
}

#[tokio::test]
async fn leader_hands_over_to_the_other_version() {
    side_by_side(async |_, mut first, mut second| {
        assert_eq!(first.ask("bootstrap").await, "done");
        let term = first.token("lead shop").await;
        assert_eq!(second.ask("leader shop").await, format!("{term} text of shop"));
        second.begin("lead shop").await;
        assert_eq!(first.ask("resign shop").await, "resigned");
        let next: u64 = second.answer().await.parse().expect("a term");
        assert!(next > term, "{next} after {term}");
        assert_eq!(first.ask("leader shop").await, format!("{next} text of shop"));
    })
    .await;
}

#[tokio::test]
async fn finished_job_is_not_repeated_by_the_other_version() {
    side_by_side(async |_, mut first, mut second| {
        for command in ["once report v42", "once 50%:a b:c", "once report weekly"] {
            assert_eq!(first.ask(command).await, "ran", "{command}");
            assert_eq!(second.ask(command).await, "done", "{command}");
        }
    })
    .await;
}

/// The servers started recently. They vote for fenced locks only because the first client has said that no lock can be lost. The second
/// client would wait for minutes if it did not understand what the first one has stored.
#[tokio::test]
async fn fencing_tokens_increase_across_versions() {
    side_by_side(async |cluster, mut first, mut second| {
        assert_eq!(first.ask("bootstrap").await, "done");
        // As if the clock of a client had been wrong. Without the stored token, the next ones would come from the correct clock.
        let ahead = SystemTime::now() + Duration::from_secs(300);
        let mut largest = ahead.duration_since(UNIX_EPOCH).expect("after 1970").as_micros() as u64;
        for server in &cluster.servers {
            server.type_in::<()>(&format!("HSET redlock#node high_water {largest}")).await;
        }
        for _ in 0..3 {
            for client in [&mut first, &mut second] {
                let token = client.token("fenced job").await;
                assert!(token > largest, "{token} after {largest}");
                largest = token;
                assert_eq!(client.ask("unfence job").await, "unlocked");
            }
        }
    })
    .await;
}

#[tokio::test]
async fn commands_of_both_versions_exclude_each_other() {
    let folder = build();
    join_all(released_versions().map(|version| run_commands(&folder, version))).await;
}

/// A client with three votes reaches a majority of them, but neither `{redlock}#votes` nor the master of a holder with one vote.
#[tokio::test]
async fn partition_from_a_released_holder_with_one_vote_refuses_three_votes() {
    let (folder, directory) = (build(), Directory::new());
    let cluster = RedisCluster::start(3, LIMIT).await;
    let command = |program: PathBuf, address: String| {
        let mut command = tokio::process::Command::new(program);
        command.env("REDLOCK_NODES", address);
        command.env("REDLOCK_NODE_TIMEOUT", "1s").env("REDLOCK_CONNECT_TIMEOUT", "5s");
        command.current_dir(directory.path()).kill_on_drop(true);
        command
    };
    let mut holder = command(folder.join("redlock-21a7e39"), cluster.address());
    holder.args(["run", "job", "--", "sh", "-c", "touch held; until [ -e end ]; do sleep 0.1; done"]);
    let mut holder = holder.spawn().expect("the released command");
    until("the lock is held", async || directory.path().join("held").exists()).await;
    // Both clients have the same IP address, so their users separate them.
    for member in [&cluster.masters[0], &cluster.replicas[0]] {
        member.type_in::<()>("ACL SETUSER locks off").await;
    }
    let address = cluster.address().replace("://", "://locks:secret@") + "?votes=3";
    let mut rival = command(env!("CARGO_BIN_EXE_redlock").into(), address);
    let output =
        soon(LIMIT, rival.args(["run", "-n", "job", "--", "echo", "both"]).output()).await.expect("started");
    let expected = format!("cannot read {{redlock}}#votes on {}", cluster.masters[0].address());
    assert!(
        output.stdout.is_empty() && String::from_utf8_lossy(&output.stderr).contains(&expected),
        "{output:?}"
    );
    std::fs::write(directory.path().join("end"), "").expect("a writable directory");
    assert!(soon(LIMIT, holder.wait()).await.expect("our own child").success());
}

async fn run_commands(folder: &Path, version: &str) {
    let (old, new) =
        (folder.join(format!("redlock-{version}")), PathBuf::from(env!("CARGO_BIN_EXE_redlock")));
    let newer_options = [
        ("$A run c --at-most 2 -- $B run c -n --at-most 2 -- echo two", 0, "two\n"),
        ("$A run c --at-most 2 -- $A run c --at-most 2 -- $B run c -n --at-most 2 -- echo three", 75, ""),
        ("$A once d --slot 1 --no-overlap -- $B once d --slot 2 --no-overlap -- echo both", 0, ""),
    ];
    let newer_options = if version == "a089313" { &[] } else { &newer_options[..] };
    for (servers, first, second) in [(1, &old, &new), (3, &new, &old)] {
        let cluster = Cluster::start(servers).await;
        let scripts = [
            ("$A run a -- $B run -n a -- echo both", 75, ""),
            ("$A run a -- $B status a --json | grep -o '\"is_locked\":true'", 0, "\"is_locked\":true\n"),
            ("$A once a --slot 1 -- $B once a --slot 1 -- echo both", 0, ""),
            ("$B once a --slot 1 -- echo again", 0, ""),
            ("$A once a --every 7d -- echo ran", 0, "ran\n"),
            ("$B once a --every 7d -- echo again", 0, ""),
            // The oldest version does not know the lock that prevents an overlap.
            ("$NEW once b --slot 1 --no-overlap -- $OLD once b --slot 1 -- echo both", 0, ""),
            ("$OLD once b --slot 2 -- $NEW once b --slot 2 --no-overlap -- echo both", 0, ""),
            ("$OLD once b --slot 1 -- echo again; $NEW once b --slot 2 --no-overlap -- echo again", 0, ""),
        ];
        for &(script, code, printed) in scripts.iter().chain(newer_options) {
            let mut shell = tokio::process::Command::new("sh");
            shell.args(["-c", script]).env("A", first).env("B", second).env("OLD", &old).env("NEW", &new);
            shell.env("REDLOCK_NODE_TIMEOUT", "1s");
            shell.env("REDLOCK_NODES", cluster.addresses().join(",")).kill_on_drop(true);
            let output = soon(LIMIT, shell.output()).await.expect("a shell");
            let ended = (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned());
            let message = String::from_utf8_lossy(&output.stderr);
            assert_eq!(ended, (Some(code), printed.to_owned()), "{version}: {script}: {message}");
        }
    }
}

/// The waiting writer has the only server to itself after the restart. Each reader must have noticed its loss by then.
/// Guarantee: Readers or one writer
#[tokio::test]
async fn released_mutex_waits_for_readers_also_through_a_restart() {
    let folder = build();
    for version in released_versions() {
        let mut cluster = Cluster::start(1).await;
        // Since 0.1.2, a client that has seen the restart waits for its `max_ttl`.
        let mut writer =
            Client::with_max_ttl(&cluster, Some((&folder, version)), Duration::from_secs(10)).await;
        let lock = cluster.redlock().await.rwlock("job");
        for restarts in [false, true] {
            let readers = join_all((0..3).map(|_| lock.read().acquire())).await;
            let mut readers: Vec<_> = readers.into_iter().map(|reader| reader.expect("free")).collect();
            assert_eq!(writer.ask("holder job").await, "true readers");
            assert_eq!(writer.ask("try job").await, "held");
            writer.begin("lock job").await;
            until("the writer waits", async || cluster.servers[0].type_in("EXISTS redlock#wait:job").await)
                .await;
            if restarts {
                cluster.servers[0].restart_empty().await;
            } else {
                readers.clear();
            }
            assert_eq!(writer.answer().await, "locked", "{version}");
            assert!(readers.iter().all(|reader| !reader.is_valid()), "{version}");
            assert!(lock.read().try_acquire().await.expect("a quorum").is_none(), "{version}");
            assert_eq!(writer.ask("unlock job").await, "unlocked");
        }
    }
}
