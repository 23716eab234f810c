//! Four processes transfer money between the accounts of one SQLite database. Each transfer locks two
//! accounts with `mutex_all`. Every second, one of the processes is killed and replaced.
//!
//! ```console
//! $ eval "$(deploy/redis-cluster/redis-cluster start)"
//! $ cargo run -p redlock-example-fenced-store --bin transfers -- 10
//! ```
//!
//! A lock cannot stop a process that is paused until its lock has expired. So each account has a version, and
//! the database rejects a write if the version has changed since the read. Fencing tokens would do the same,
//! but `mutex_all` has none.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread::sleep;
use std::time::{Duration, Instant};

use redlock_quorum::{RedlockBuilder, RunError};
use rusqlite::{Connection, TransactionBehavior};

const WORKERS: usize = 4;

/// After this time, other processes can use the accounts of a process that was killed.
const TTL: Duration = Duration::from_secs(1);

const TABLES: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, cents INTEGER NOT NULL, version INTEGER NOT NULL DEFAULT 0);
    INSERT INTO accounts (id, cents)
        VALUES (1, 10000), (2, 10000), (3, 10000), (4, 10000), (5, 10000), (6, 10000);
    CREATE TABLE transfers (source INTEGER NOT NULL, target INTEGER NOT NULL, cents INTEGER NOT NULL);
    CREATE TABLE late_writes (source INTEGER NOT NULL, target INTEGER NOT NULL);";

const RANDOM_TRANSFER: &str = "
    SELECT source.id, target.id, 1 + abs(random() % 5000) FROM accounts AS source, accounts AS target
    WHERE source.id != target.id ORDER BY random() LIMIT 1";

/// The number of accounts whose balance does not match the list of transfers.
const WRONG_BALANCES: &str = "
    SELECT count(*) FROM accounts WHERE cents != 10000
        + (SELECT ifnull(sum(cents), 0) FROM transfers WHERE target = id)
        - (SELECT ifnull(sum(cents), 0) FROM transfers WHERE source = id)";

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["work", database] => work(Path::new(database)),
        [seconds] => coordinate(Duration::from_secs(seconds.parse()?)),
        _ => Err("usage: transfers SECONDS".into()),
    }
}

fn work(database: &Path) -> Result<(), Box<dyn Error>> {
    // If the coordinator is killed, the kernel must end this process.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(rustix::process::Signal::KILL))?;
    let redlock =
        RedlockBuilder::from_env()?.namespace("transfers").ttl(TTL).max_ttl(TTL).connect_blocking()?;
    let mut db = Connection::open(database)?;
    // A killed process cannot lose what it has written. Only a power failure could.
    db.pragma_update(None, "synchronous", "OFF")?;
    loop {
        let (source, target, cents): (i64, i64, i64) =
            db.query_row(RANDOM_TRANSFER, (), |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
        let accounts = redlock.mutex_all([source, target].map(|id| format!("account/{id}")));
        match accounts.run(|_lock| transfer(&mut db, source, target, cents)) {
            Ok(transferred) => transferred?,
            // The database has accepted the whole transfer, or nothing of it.
            Err(RunError::Lost(_)) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn transfer(db: &mut Connection, source: i64, target: i64, cents: i64) -> rusqlite::Result<()> {
    let read = |id: i64| {
        let account = "SELECT cents, version FROM accounts WHERE id = ?1";
        db.query_row(account, (id,), |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?)))
    };
    let ((source_cents, source_version), (target_cents, target_version)) = (read(source)?, read(target)?);
    if source_cents < cents {
        return Ok(());
    }
    // This pause simulates a call to another system. Meanwhile, the locks protect both balances.
    sleep(Duration::from_millis(5));

    let changes = db.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let write = "UPDATE accounts SET cents = ?3, version = version + 1 WHERE id = ?1 AND version = ?2";
    let written = changes.execute(write, (source, source_version, source_cents - cents))?
        + changes.execute(write, (target, target_version, target_cents + cents))?;
    if written == 2 {
        changes.execute("INSERT INTO transfers VALUES (?1, ?2, ?3)", (source, target, cents))?;
        return changes.commit();
    }
    changes.rollback()?;
    db.execute("INSERT INTO late_writes VALUES (?1, ?2)", (source, target)).map(drop)
}

fn coordinate(length: Duration) -> Result<(), Box<dyn Error>> {
    let file = Database(std::env::temp_dir().join(format!("redlock-transfers-{}.db", std::process::id())));
    let db = Connection::open(&file.0)?;
    db.execute_batch(TABLES)?;
    let mut workers = (0..WORKERS).map(|_| Worker::start(&file.0)).collect::<Result<Vec<_>, _>>()?;
    let (start, mut killed) = (Instant::now(), 0);
    while start.elapsed() < length {
        sleep(TTL);
        if let Some(ended) = workers[killed % WORKERS].0.try_wait()? {
            return Err(format!("a worker has failed: {ended}").into());
        }
        workers[killed % WORKERS] = Worker::start(&file.0)?;
        killed += 1;
    }
    drop(workers);

    let count = |query: &str| db.query_row(query, (), |row| row.get::<_, i64>(0));
    let transfers = count("SELECT count(*) FROM transfers")?;
    let late = count("SELECT count(*) FROM late_writes")?;
    println!("{transfers} transfers, {late} late writes rejected, {killed} processes killed");
    let (sum, wrong) = (count("SELECT sum(cents) FROM accounts")?, count(WRONG_BALANCES)?);
    println!("the sum of all accounts is {sum} cents, and {wrong} balances are wrong");
    if sum == 60_000 && wrong == 0 { Ok(()) } else { Err("money was lost".into()) }
}

/// A worker process. It is killed when this value is dropped.
struct Worker(Child);

impl Worker {
    fn start(database: &Path) -> std::io::Result<Self> {
        Command::new(std::env::current_exe()?).arg("work").arg(database).spawn().map(Worker)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Deleted at the end.
struct Database(PathBuf);

impl Drop for Database {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
