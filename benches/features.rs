//! `cargo bench --features blocking,cli --bench features`: the rate of each kind of lock, each verb and the
//! command on one server, beside a lock that is written by hand. Further arguments select the rows that
//! contain one of them.
//!
//! Each caller has its own lock, except in the row "shared read lock". Clients have the default settings.

use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use harness::blocking::Servers;
use redis::{Cmd, Script};
use redlock_quorum::{Once, Redlock, Tried, blocking};
use tokio::runtime::{Builder, Runtime};

/// The median of these rounds is printed.
const ROUNDS: usize = 11;
const TURN: Duration = Duration::from_millis(100);
const CALLERS: [usize; 2] = [1, 16];
const REMEMBER: Duration = Duration::from_secs(600);

/// With `SET NX PX`, this is the lock that many programs contain: it is not renewed, and notifies no waiter.
const RELEASE: &str =
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0";

/// Lets a number of callers take locks for one turn, and returns their locks per second.
type Load<'a> = Box<dyn Fn(usize) -> u128 + 'a>;

/// The first two are the lock that is written by hand, and the mutex.
type Rows<'a> = Vec<(&'static str, Load<'a>)>;

fn main() {
    // `cargo test --benches` starts this program too, but without this argument.
    let (options, filters): (Vec<_>, Vec<_>) =
        std::env::args().skip(1).partition(|word| word.starts_with("--"));
    if !options.iter().any(|option| option == "--bench") {
        return;
    }
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    println!("| feature | callers | per second | ratio to a lock by hand | ratio to our mutex |");
    println!("|---|--:|--:|--:|--:|");
    for api in ["async", "blocking", "command"] {
        let server = Servers::start_new(1, &[]);
        let address = &server.addresses[0];
        // Otherwise, fenced locks would wait for the new server.
        blocking::Redlock::connect(address).expect("a reply").bootstrap().expect("a new server");
        let rows = match api {
            "async" => async_rows(&runtime, address),
            "blocking" => blocking_rows(address),
            _ => command_rows(address),
        };
        for (name, load) in &rows[1..] {
            let name = format!("{api}: {name}");
            if filters.is_empty() || filters.iter().any(|filter| name.contains(filter)) {
                for callers in CALLERS {
                    println!("| {name} | {callers} | {} |", compare([load, &rows[0].1, &rows[1].1], callers));
                }
            }
        }
    }
}

/// Alternates between the loads, so that a slow moment of the machine affects all of them.
fn compare(loads: [&Load<'_>; 3], callers: usize) -> String {
    loads[0](callers);
    let rounds: Vec<_> = (0..ROUNDS).map(|_| loads.map(|load| load(callers))).collect();
    let median = |figure: &dyn Fn(&[u128; 3]) -> u128| {
        let mut figures: Vec<_> = rounds.iter().map(figure).collect();
        *figures.select_nth_unstable(ROUNDS / 2).1
    };
    let ratio = |other: usize| {
        let hundredths = median(&|rates| (200 * rates[0] / rates[other]).div_ceil(2));
        format!("{}.{:02}", hundredths / 100, hundredths % 100)
    };
    format!("{} | {} | {}", median(&|rates| rates[0]), ratio(1), ratio(2))
}

fn async_rows<'a>(runtime: &'a Runtime, address: &str) -> Rows<'a> {
    let redlock = runtime.block_on(Redlock::connect(address)).expect("a reply");
    let client = redis::Client::open(format!("redis://{address}")).expect("a valid address");
    let connection = runtime.block_on(client.get_multiplexed_async_connection()).expect("a reply");
    let release = Script::new(RELEASE);
    runtime.block_on(release.load_async(&mut connection.clone())).expect("a reply");
    let by_hand = in_tasks(runtime, move |name| {
        let (commands, mut connection) = (commands_by_hand(name, &release), connection.clone());
        async move {
            for command in commands {
                assert!(command.query_async::<bool>(&mut connection).await.expect("a reply"));
            }
        }
    });
    macro_rules! rows {
        ($($row:literal: |$redlock:ident, $name:pat_param| $call:expr,)*) => {
            vec![("by hand", by_hand), $(($row, {
                let $redlock = redlock.clone();
                in_tasks(runtime, move |name| {
                    let ($redlock, $name) = ($redlock.clone(), name.to_owned());
                    async move { $call }
                })
            })),*]
        };
    }
    let work = async |_| ();
    rows! {
        "mutex": |it, name| it.mutex(name).run(work).await.expect("free"),
        "mutex, try_run": |it, name| assert_eq!(it.mutex(name).try_run(work).await.expect("free"), Tried::Ran(())),
        "mutex, run_to_end": |it, name| it.mutex(name).run_to_end(work).await.expect("free").into_inner(),
        "mutex, run_blocking": |it, name| it.mutex(name).run_blocking(|_| ()).await.expect("free"),
        "mutex, acquire": |it, name| it.mutex(name).acquire().await.expect("free").release().await.expect("held"),
        "mutex, try_acquire": |it, name| it.mutex(name).try_acquire().await.expect("free").release().await.expect("held"),
        "mutex, dropped guard": |it, name| drop(it.mutex(name).acquire().await.expect("free")),
        "fenced mutex": |it, name| it.fenced_mutex(name).run(async |_, _| ()).await.expect("free"),
        "set of two": |it, name| it.mutex_all([format!("{name}/2"), name]).run(work).await.expect("free"),
        "semaphore": |it, name| it.semaphore(name, 3).run(work).await.expect("free"),
        "shared read lock": |it, _| it.rwlock("shared").read().run(work).await.expect("free"),
        "read lock": |it, name| it.rwlock(name).read().run(work).await.expect("free"),
        "write lock": |it, name| it.rwlock(name).write().run(work).await.expect("free"),
        "election": |it, name| it.election(name).run(async |_| ()).await.expect("elected"),
        "skipped job": |it, name| _ = it.once(name).slot("done", REMEMBER).run(work).await.expect("free"),
        "job": |it, name| assert_eq!(it.once(name).slot(new_slot(), REMEMBER).run(work).await.expect("free"), Once::Ran(())),
        "skipped periodic job": |it, name| _ = it.once(name).every(REMEMBER).run(work).await.expect("free"),
        "periodic job": |it, _| assert_eq!(it.once(new_slot()).every(REMEMBER).run(work).await.expect("free"), Once::Ran(())),
    }
}

fn blocking_rows(address: &str) -> Rows<'static> {
    let redlock = blocking::Redlock::connect(address).expect("a reply");
    let client = redis::Client::open(format!("redis://{address}")).expect("a valid address");
    let release = Script::new(RELEASE);
    release.load(&mut client.clone()).expect("a reply");
    let by_hand = in_threads(
        move || client.get_connection().expect("a reply"),
        move |connection, name| {
            for command in commands_by_hand(name, &release) {
                assert!(command.query::<bool>(connection).expect("a reply"));
            }
        },
    );
    let row = |call: fn(&mut blocking::Redlock, &str)| {
        let redlock = redlock.clone();
        in_threads(move || redlock.clone(), call)
    };
    macro_rules! rows {
        ($($row:literal: $call:expr,)*) => { vec![("by hand", by_hand), $(($row, row($call))),*] };
    }
    rows! {
        "mutex": |it, name| it.mutex(name).run(|_| ()).expect("free"),
        "mutex, try_run": |it, name| assert_eq!(it.mutex(name).try_run(|_| ()).expect("free"), Tried::Ran(())),
        "mutex, run_to_end": |it, name| it.mutex(name).run_to_end(|_| ()).expect("free").into_inner(),
        "mutex, acquire": |it, name| it.mutex(name).acquire().expect("free").release().expect("held"),
        "mutex, try_acquire": |it, name| it.mutex(name).try_acquire().expect("free").release().expect("held"),
        "mutex, dropped guard": |it, name| drop(it.mutex(name).acquire().expect("free")),
        "fenced mutex": |it, name| it.fenced_mutex(name).run(|_| ()).expect("free"),
        "set of two": |it, name| it.mutex_all([name, &format!("{name}/2")]).run(|_| ()).expect("free"),
        "semaphore": |it, name| it.semaphore(name, 3).run(|_| ()).expect("free"),
        "shared read lock": |it, _| it.rwlock("shared").reader().run(|_| ()).expect("free"),
        "read lock": |it, name| it.rwlock(name).reader().run(|_| ()).expect("free"),
        "write lock": |it, name| it.rwlock(name).writer().run(|_| ()).expect("free"),
        "election": |it, name| it.election(name).run(|_| ()).expect("elected"),
        "skipped job": |it, name| _ = it.once(name).slot("done", REMEMBER).run(|_| ()).expect("free"),
        "job": |it, name| assert_eq!(it.once(name).slot(new_slot(), REMEMBER).run(|_| ()).expect("free"), Once::Ran(())),
    }
}

fn command_rows(address: &str) -> Rows<'static> {
    let url = format!("redis://{address}");
    let row = |variables: usize, command: fn(&str, &str) -> Command| {
        let url = url.clone();
        in_threads(
            move || (0..variables).map(|number| (format!("SERVICE_{number}_PORT"), "80")).collect::<Vec<_>>(),
            move |variables, name| {
                let mut command = command(&url, name);
                command.envs(variables.clone()).stdin(Stdio::null()).stdout(Stdio::null());
                assert!(command.status().expect("it starts").success());
            },
        )
    };
    let by_hand = |url: &str, name: &str| {
        let script = r#"redis-cli -u "$0" SET "$1" $$ NX PX 10000 && env true && redis-cli -u "$0" EVAL "$2" 1 "$1" $$"#;
        let mut command = Command::new("sh");
        command.args(["-c", script, url, &format!("by-hand/{name}"), RELEASE]);
        command
    };
    fn redlock(url: &str, arguments: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
        command.env("REDLOCK_NODES", url).args(arguments).args(["--", "true"]);
        command
    }
    vec![
        ("by hand", row(0, by_hand)),
        ("run", row(0, |url, name| redlock(url, &["run", name]))),
        ("run, 500 variables", row(500, |url, name| redlock(url, &["run", name]))),
        (
            "once",
            row(0, |url, name| redlock(url, &["once", name, "--slot", &new_slot(), "--remember", "10m"])),
        ),
    ]
}

/// Each of these returns `true` if it succeeds.
fn commands_by_hand(name: &str, release: &Script) -> [Cmd; 2] {
    let (key, value) = (format!("by-hand/{name}"), rand::random::<u64>());
    [
        redis::cmd("SET").arg(&key).arg(value).arg(&["NX", "PX", "10000"]).take(),
        redis::cmd("EVALSHA").arg(release.get_hash()).arg(1).arg(&key).arg(value).take(),
    ]
}

fn new_slot() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("n{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// `call` takes and releases the lock with the given name.
fn in_tasks<'a, F>(runtime: &'a Runtime, call: impl Fn(&str) -> F + Clone + Send + 'static) -> Load<'a>
where
    F: Future<Output = ()> + Send,
{
    Box::new(move |callers| {
        let start = Instant::now();
        let spawn = |caller| {
            let call = call.clone();
            runtime.spawn(async move {
                let (name, mut locks) = (format!("bench/{caller}"), 0);
                while locks == 0 || start.elapsed() < TURN {
                    call(&name).await;
                    locks += 1;
                }
                locks
            })
        };
        let tasks = futures::future::try_join_all((0..callers).map(spawn));
        per_second(runtime.block_on(tasks).expect("no task panics").into_iter().sum(), start)
    })
}

/// Like [`in_tasks`]. Before the turn begins, `prepare` makes what each thread passes to `call`.
fn in_threads<T: Send>(
    prepare: impl Fn() -> T + 'static,
    call: impl Fn(&mut T, &str) + Sync + 'static,
) -> Load<'static> {
    Box::new(move |callers| {
        let (prepared, call): (Vec<_>, _) = ((0..callers).map(|_| prepare()).collect(), &call);
        let start = Instant::now();
        let take_locks = move |caller, mut prepared| {
            let (name, mut locks) = (format!("bench/{caller}"), 0);
            while locks == 0 || start.elapsed() < TURN {
                call(&mut prepared, &name);
                locks += 1;
            }
            locks
        };
        let locks = std::thread::scope(|scope| {
            let spawn = |(caller, prepared): (usize, T)| scope.spawn(move || take_locks(caller, prepared));
            let threads: Vec<_> = prepared.into_iter().enumerate().map(spawn).collect();
            threads.into_iter().map(|thread| thread.join().expect("no thread panics")).sum()
        });
        per_second(locks, start)
    })
}

fn per_second(locks: u128, start: Instant) -> u128 {
    locks * 1_000_000 / start.elapsed().as_micros()
}
