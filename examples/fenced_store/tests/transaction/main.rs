//! The recipe for a SQL transaction of docs/recipes.md on SQLite, with a lock that is lost before `BEGIN` or
//! during `COMMIT`.

use std::sync::Arc;

use harness::promptly;
use redlock_quorum::testing::MemoryNodes;
use rusqlite::{Connection, ToSql};
use tokio::sync::{Mutex, OwnedMutexGuard, oneshot};

include!("../../../recipes/sql_transaction.rs");

/// Its mutex stands for the row lock of the only account.
type Database = Arc<Mutex<Connection>>;

/// Announces that a statement has arrived, with a sender whose drop lets it continue.
type Pause = oneshot::Sender<oneshot::Sender<()>>;

async fn pause(pause: Option<Pause>) {
    if let Some(pause) = pause {
        let (resume, resumed) = oneshot::channel();
        pause.send(resume).expect("the test waits");
        let _ = resumed.await;
    }
}

struct Client {
    database: Database,
    at_begin: Option<Pause>,
    at_commit: Option<Pause>,
}

impl Client {
    fn new(database: &Database) -> Self {
        Client { database: database.clone(), at_begin: None, at_commit: None }
    }

    async fn transaction(&mut self) -> rusqlite::Result<Transaction> {
        pause(self.at_begin.take()).await;
        let connection = self.database.clone().lock_owned().await;
        connection.execute_batch("BEGIN")?;
        Ok(Transaction { connection, at_commit: self.at_commit.take() })
    }
}

struct Transaction {
    connection: OwnedMutexGuard<Connection>,
    at_commit: Option<Pause>,
}

impl Transaction {
    async fn execute(&self, sql: &str, parameters: &[&dyn ToSql]) -> rusqlite::Result<usize> {
        // SQLite has no such setting.
        if sql == LIMIT_PAUSE { Ok(0) } else { self.connection.execute(sql, parameters) }
    }

    /// As on a database server, a commit lands even if its caller is dropped.
    async fn commit(mut self) -> rusqlite::Result<()> {
        let server = tokio::spawn(async move {
            pause(self.at_commit.take()).await;
            self.connection.execute_batch("COMMIT")
        });
        server.await.expect("no panic")
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        if !self.connection.is_autocommit() {
            self.connection.execute_batch("ROLLBACK").expect("an open transaction");
        }
    }
}

const PAGE: &str = include_str!("../../../../docs/recipes.md");

/// Creates the displayed tables, and account 7 with 100 cents.
fn create_database() -> Result<Database, Error> {
    let connection = Connection::open_in_memory()?;
    for statement in PAGE.lines().filter(|line| line.starts_with("CREATE TABLE ")) {
        connection.execute_batch(statement)?;
    }
    connection.execute_batch("INSERT INTO account (id, cents) VALUES (7, 100)")?;
    Ok(Arc::new(Mutex::new(connection)))
}

async fn balance(database: &Database) -> rusqlite::Result<i64> {
    database.lock().await.query_row("SELECT cents FROM account", (), |row| row.get(0))
}

#[tokio::test]
async fn payment_that_loses_its_lock_in_the_commit_succeeds_once() -> Result<(), Error> {
    let (nodes, database) = (MemoryNodes::seeded(3, 1), create_database()?);
    let (here, there) = (nodes.redlock(), nodes.redlock());
    let (at_commit, committing) = oneshot::channel();
    let mut db = Client { at_commit: Some(at_commit), ..Client::new(&database) };
    let retry = async {
        let commit = committing.await?;
        nodes.lose("account/7");
        // The commit lands when the retry already has the lock.
        let (at_begin, beginning) = oneshot::channel();
        let mut db = Client { at_begin: Some(at_begin), ..Client::new(&database) };
        let land = async { drop((beginning.await, commit)) };
        tokio::join!(pay(&there, &mut db, "a", 7, 10), land).0
    };
    let (first, retry) = promptly(async { tokio::join!(pay(&here, &mut db, "a", 7, 10), retry) }).await;
    first?;
    retry?;
    assert_eq!(balance(&database).await?, 90);
    Ok(())
}

#[tokio::test]
async fn retry_of_a_caller_dropped_in_the_commit_pays_nothing() -> Result<(), Error> {
    let (redlock, database) = (MemoryNodes::seeded(3, 1).redlock(), create_database()?);
    let (at_commit, committing) = oneshot::channel();
    let mut db = Client { at_commit: Some(at_commit), ..Client::new(&database) };
    tokio::select! {
        result = pay(&redlock, &mut db, "a", 7, 10) => panic!("{result:?} before the commit"),
        commit = committing => drop(commit?),
    }
    assert_eq!(balance(&database).await?, 90);
    promptly(pay(&redlock, &mut db, "a", 7, 10)).await?;
    assert_eq!(balance(&database).await?, 90);
    Ok(())
}

#[tokio::test]
async fn stale_holder_is_refused_and_its_retry_pays() -> Result<(), Error> {
    let (nodes, database) = (MemoryNodes::seeded(3, 1), create_database()?);
    let (here, there) = (nodes.redlock(), nodes.redlock());
    let (at_begin, beginning) = oneshot::channel();
    let mut db = Client { at_begin: Some(at_begin), ..Client::new(&database) };
    let overtake = async {
        let _begin = beginning.await?;
        nodes.lose("account/7");
        pay(&there, &mut Client::new(&database), "b", 7, 1).await
    };
    let (stale, newer) = promptly(async { tokio::join!(pay(&here, &mut db, "a", 7, 10), overtake) }).await;
    newer?;
    assert!(stale.is_err_and(|error| error.to_string().contains("a newer holder")));
    assert_eq!(balance(&database).await?, 99);
    promptly(pay(&here, &mut db, "a", 7, 10)).await?;
    assert_eq!(balance(&database).await?, 89);
    Ok(())
}
