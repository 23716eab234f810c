//! The fencing recipe of docs/recipes.md on SQLite, with a holder that is paused until another client has its lock.

use std::rc::Rc;

use redlock_quorum::testing::MemoryNodes;
use rusqlite::{Connection, params_from_iter};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{LocalSet, spawn_local};

include!("../../../recipes/fenced_row.rs");

/// Announces each statement, and executes it when the test allows it.
struct Database {
    connection: Rc<Connection>,
    pauses: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

impl Database {
    async fn query_one(&self, sql: &str, parameters: &[i64]) -> Result<i64, Error> {
        let (pause, resumed) = oneshot::channel();
        self.pauses.send(pause)?;
        resumed.await?;
        Ok(self.connection.query_row(sql, params_from_iter(parameters), |row| row.get(0))?)
    }
}

/// Of 100 cents, a former holder (0) withdraws 10, and the next holder (1) withdraws 1. Their statements arrive in this order.
/// Returns which of them succeeded, and the balance.
async fn withdraw_twice(order: [usize; 4]) -> Result<(Vec<bool>, i64), Error> {
    let (nodes, connection) = (MemoryNodes::seeded(3, 1), Rc::new(Connection::open_in_memory()?));
    connection
        .execute_batch("CREATE TABLE account (id, cents, token); INSERT INTO account VALUES (7, 100, 0)")?;
    let mut clients = Vec::new();
    for amount in [10, 1] {
        nodes.lose("account/7");
        let (pauses, mut statements) = mpsc::unbounded_channel();
        let (redlock, db) = (nodes.redlock(), Database { connection: connection.clone(), pauses });
        let task = spawn_local(async move { withdraw(&redlock, &db, 7, amount).await });
        clients.push((statements.recv().await, statements, task));
    }
    for client in order {
        let (next, statements, _) = &mut clients[client];
        if let Some(pause) = next.take() {
            pause.send(()).expect("the client waits");
            *next = statements.recv().await;
        }
    }
    let mut succeeded = Vec::new();
    for (_, _, task) in clients {
        succeeded.push(task.await?.is_ok());
    }
    Ok((succeeded, connection.query_row("SELECT cents FROM account", (), |row| row.get(0))?))
}

#[tokio::test]
async fn late_statements_in_any_order_lose_no_update() -> Result<(), Error> {
    let tasks = LocalSet::new();
    assert_eq!(tasks.run_until(withdraw_twice([0, 0, 1, 1])).await?, (vec![true, true], 89));
    for order in [[0, 1, 0, 1], [0, 1, 1, 0], [1, 0, 0, 1], [1, 0, 1, 0], [1, 1, 0, 0]] {
        assert_eq!(tasks.run_until(withdraw_twice(order)).await?, (vec![false, true], 99), "{order:?}");
    }
    Ok(())
}
