//! The load of the matrix: one process with all clients of a cell. It executes one command per line, and answers each with one line.
//!
//! | client | what it does |
//! |---|---|
//! | the holder | keeps one lock of each kind, and acquires it again after a loss |
//! | two services | take turns with a second lock of each kind. The first also waits for the locks of the holder |
//! | three more services | take turns with the mutex only. While they wait, nothing else tells them of a new master |
//! | a script, every 3 s | connects, takes one turn with each kind, waits for the holder's locks meanwhile, and ends |

mod observer;

use std::error::Error;
use std::iter::{once, repeat};
use std::time::Duration;

use futures::future::try_join_all;
use harness::judge::{Moment, violations};
use harness::load::{Kind, Load, Turn, Work};
use redlock_quorum::{Redlock, RedlockBuilder};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use self::observer::{Lock, Role};

/// One turn. Shorter ones would need too much CPU time: a client that has to wait for the CPU exceeds its `node_timeout`.
const WORK: Duration = Duration::from_secs(1);

/// Shorter than the 500 ms after which a client looks for a new master, so a release can get there before the waiters.
const WORK_UNDER_THE_MUTEX: Duration = Duration::from_millis(300);

/// Between two turns.
const PAUSE: Duration = Duration::from_millis(100);

const BACKOFF: Duration = Duration::from_millis(500);
const SCRIPT_INTERVAL: Duration = Duration::from_secs(3);

/// Shorter than `max_ttl`: if each new client has to wait for that long, the scripts make no progress.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(8);

/// While servers stall in turn, each hand-over takes seconds, and five services are ahead of a script.
const PATIENT_SCRIPT_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() {
    let mut lines = BufReader::new(tokio::io::stdin()).lines();
    let mut process = Process {
        load: Load::default(),
        generations: Vec::new(),
        operator: None,
        parts: 0,
        script_timeout: SCRIPT_TIMEOUT,
        progress_since: Moment::now(),
        measured_since: Moment::now(),
    };
    while let Some(line) = lines.next_line().await.expect("UTF-8") {
        let answer = process.execute(&line.split(' ').collect::<Vec<_>>()).await;
        println!("{}", answer.unwrap_or_else(|error| error.to_string()).replace('\n', " "));
    }
}

struct Process {
    load: Load,
    /// The long-lived clients of each generation, and the task that starts its scripts. The last one is the newest.
    generations: Vec<Option<(Load, JoinSet<()>)>>,
    /// Has the settings of the newest generation.
    operator: Option<Redlock>,
    /// The number of [parts](Lock::Part).
    parts: usize,
    script_timeout: Duration,
    progress_since: Moment,
    measured_since: Moment,
}

impl Process {
    /// The answer is empty if the command has nothing to report.
    async fn execute(&mut self, words: &[&str]) -> Result<String, Box<dyn Error>> {
        match *words {
            ["parts", number] => self.parts = number.parse()?,
            ["patient", "scripts"] => self.script_timeout = PATIENT_SCRIPT_TIMEOUT,
            ["deploy", ref settings @ ..] => self.deploy(builder(settings)?),
            // Steps 1, 4 and 3 of deploy/runbook.md#deploying-a-new-list-of-servers
            ["status", ref settings @ ..] => {
                if self.operator.is_none() {
                    self.operator = Some(builder(settings)?.connect_lazy()?);
                }
                let diagnosis = self.operator.as_ref().ok_or("no operator")?.diagnose().await;
                if diagnosis.voting() < diagnosis.nodes().len() {
                    return Ok(diagnosis.to_string());
                }
            }
            ["reconfigure"] => {
                let report = self.operator.as_ref().ok_or("no operator")?.reconfigure().await?;
                if report.nodes().iter().any(|node| node.after().is_none()) {
                    return Ok(report.to_string());
                }
                self.operator = None;
            }
            ["retire"] => self.generations.iter_mut().rev().skip(1).for_each(|older| *older = None),
            ["only", "scripts"] => {
                for (long_lived, _) in self.generations.iter_mut().flatten() {
                    *long_lived = self.load.group();
                }
            }
            [command @ ("freeze" | "thaw")] => self.load.freeze(command == "freeze"),
            // New clients ask for a mutex at the same moment, and take one short turn each.
            ["compete", lock, clients, nodes] => {
                let work = Work::WhileValid { length: Duration::from_millis(100), poll: WORK };
                let clients = (0..clients.parse::<usize>()?).map(|_| Redlock::connect(nodes));
                for (number, client) in try_join_all(clients).await?.iter().enumerate() {
                    let turn = Turn::new(lock, Kind::Mutex);
                    self.load.add(client, &format!("rival {number}"), once((turn, work)));
                }
            }
            ["reset"] => {
                self.load.record().errors.clear();
                self.progress_since = Moment::now();
            }
            ["lacking", ref only @ ..] => {
                let (record, generation) = (self.load.record(), self.generations.len() - 1);
                let lacks = |role: Role| {
                    let wanted = wanted(role, self.parts);
                    observer::lacks(&record, self.progress_since, &role.name(generation), &wanted)
                };
                let long_lived = roles().filter(|_| only != ["scripts"]);
                return Ok(long_lived.chain([Role::Script]).filter_map(lacks).collect::<Vec<_>>().join("; "));
            }
            ["measure"] => {
                self.load.record().ended.clear();
                self.measured_since = Moment::now();
            }
            ["measurements"] => {
                let held = wanted(Role::Holder, self.parts);
                return Ok(observer::measurements(&self.load.record(), self.measured_since, &held));
            }
            ["violations"] => {
                let found: Vec<_> =
                    violations(&self.load.record().holds).iter().map(ToString::to_string).collect();
                return Ok(found.join("; "));
            }
            _ => return Err("an unknown command".into()),
        }
        Ok(String::new())
    }

    fn deploy(&mut self, builder: RedlockBuilder) {
        let (generation, mut clients) = (self.generations.len(), self.load.group());
        for role in roles() {
            let redlock = builder.clone().connect_lazy().expect("valid settings");
            for lock in wanted(role, self.parts).into_iter().chain(awaited(role, self.parts)) {
                for _ in 0..if role == Role::Holder { lock.max_holders() } else { 1 } {
                    clients.add(&redlock, &role.name(generation), repeat(turn(role, lock)));
                }
            }
        }
        let (load, script_timeout, mut starter) = (self.load.group(), self.script_timeout, JoinSet::new());
        starter.spawn(async move {
            let mut scripts = JoinSet::new();
            loop {
                scripts.spawn(timeout(script_timeout, script(builder.clone(), generation, load.group())));
                sleep(SCRIPT_INTERVAL).await;
                while scripts.try_join_next().is_some() {}
            }
        });
        self.generations.push(Some((clients, starter)));
    }
}

/// The addresses, followed by the settings that differ from the default.
fn builder(words: &[&str]) -> Result<RedlockBuilder, Box<dyn Error>> {
    let (nodes, settings) = words.split_first().ok_or("no nodes")?;
    settings.iter().try_fold(Redlock::builder().nodes(*nodes), |builder, setting| {
        Ok(match setting.split_once('=').ok_or("no setting")? {
            ("namespace", namespace) => builder.namespace(namespace),
            ("ttl", seconds) => builder.ttl(Duration::from_secs(seconds.parse()?)),
            ("max_ttl", seconds) => builder.max_ttl(Duration::from_secs(seconds.parse()?)),
            _ => return Err("an unknown setting".into()),
        })
    })
}

/// The long-lived clients.
fn roles() -> impl Iterator<Item = Role> {
    (0..5).map(Role::Service).chain([Role::Holder])
}

/// The locks that a client must get.
fn wanted(role: Role, parts: usize) -> Vec<Lock> {
    match role {
        Role::Holder => held(0..parts),
        Role::Service(0..2) | Role::Script => Lock::of_each_kind(Lock::Busy),
        Role::Service(_) => vec![Lock::Busy(Kind::Mutex)],
    }
}

/// The locks that a client gets only if the holder has lost them.
fn awaited(role: Role, parts: usize) -> Vec<Lock> {
    match role {
        // A waiter for each part would need too much CPU time.
        Role::Service(0) | Role::Script => held((0..parts).step_by(5)),
        _ => Vec::new(),
    }
}

fn held(parts: impl Iterator<Item = usize>) -> Vec<Lock> {
    Lock::of_each_kind(Lock::Held).into_iter().chain(parts.map(Lock::Part)).collect()
}

fn turn(role: Role, lock: Lock) -> (Turn, Work) {
    let length = match (role, lock) {
        (Role::Holder, _) => Duration::MAX,
        (_, Lock::Busy(Kind::Mutex)) => WORK_UNDER_THE_MUTEX,
        _ => WORK,
    };
    let pause = if role == Role::Script { Duration::ZERO } else { PAUSE };
    let turn = Turn { pause, backoff: BACKOFF, ..Turn::new(lock.name(), lock.kind()) };
    (turn, Work::WhileValid { length, poll: WORK })
}

async fn script(builder: RedlockBuilder, generation: usize, load: Load) {
    let (role, name) = (Role::Script, Role::Script.name(generation));
    let redlock = match builder.connect().await {
        Ok(redlock) => redlock,
        Err(error) => return load.record().errors.push((name, error.to_string())),
    };
    let [turns, _cancelled_at_the_end] = [wanted(role, 0), awaited(role, 0)].map(|locks| {
        let mut group = load.group();
        for lock in locks {
            group.add(&redlock, &name, once(turn(role, lock)));
        }
        group
    });
    turns.join().await;
}
