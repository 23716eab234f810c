//! The two locks: this library with its default settings, and `SET NX PX` by hand with those of the crate `redis`.

use std::error::Error;
use std::sync::Mutex;

use redis::aio::MultiplexedConnection;
use redlock_quorum::{Redlock, Tried};
use tokio::time::{Instant, sleep};

use crate::ms;

pub(crate) enum Client {
    Ours(Redlock),
    ByHand(Box<ByHand>),
}

impl Client {
    pub(crate) async fn connect(
        addresses: &str,
        by_hand: bool,
    ) -> Result<Client, Box<dyn Error + Send + Sync>> {
        if !by_hand {
            return Ok(Client::Ours(Redlock::connect(addresses.to_owned()).await?));
        }
        let client = ByHand(redis::Client::open(addresses)?, Mutex::default());
        client.ask::<()>(&redis::cmd("PING")).await?;
        Ok(Client::ByHand(Box::new(client)))
    }

    /// Returns whether the job got the lock, and kept it until its end.
    pub(crate) async fn run(&self, name: &str, waits: bool, job: impl Future<Output = ()>) -> bool {
        match self {
            Client::Ours(redlock) if waits => redlock.mutex(name).run(|_| job).await.is_ok(),
            Client::Ours(redlock) => matches!(redlock.mutex(name).try_run(|_| job).await, Ok(Tried::Ran(()))),
            Client::ByHand(client) => client.run(name, waits, job).await,
        }
    }
}

/// Its ttl is 30 s, and it is not renewed. Its waiters poll every 100 ms.
pub(crate) struct ByHand(redis::Client, Mutex<Option<MultiplexedConnection>>);

impl ByHand {
    /// Connects again after each error.
    async fn ask<T: redis::FromRedisValue>(&self, command: &redis::Cmd) -> redis::RedisResult<T> {
        let known = self.1.lock().expect("not poisoned").clone();
        let mut connection = match known {
            Some(connection) => connection,
            None => self.0.get_multiplexed_async_connection().await?,
        };
        let reply = command.query_async(&mut connection).await;
        *self.1.lock().expect("not poisoned") = reply.is_ok().then_some(connection);
        reply
    }

    async fn run(&self, name: &str, waits: bool, job: impl Future<Output = ()>) -> bool {
        let (value, end) = (rand::random::<u64>(), Instant::now() + ms(30_000));
        loop {
            match self.ask(redis::cmd("SET").arg(name).arg(value).arg("NX").arg("PX").arg(30_000)).await {
                Ok(true) => break,
                Ok(false) => {}
                // The server may have set the key.
                Err(_) => self.release(name, value).await,
            }
            if !waits || Instant::now() > end {
                return false;
            }
            sleep(ms(100)).await;
        }
        job.await;
        self.release(name, value).await;
        true
    }

    async fn release(&self, name: &str, value: u64) {
        const SCRIPT: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";
        for _ in 0..100 {
            if self.ask::<()>(redis::cmd("EVAL").arg(SCRIPT).arg(1).arg(name).arg(value)).await.is_ok() {
                return;
            }
            sleep(ms(100)).await;
        }
    }
}
