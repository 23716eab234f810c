//! What the clients do in each cell of the table.

use std::fmt;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use crate::locks::Client;
use crate::{ROW, ms};

const TRIES: u32 = 100;

#[derive(Default)]
pub(crate) struct Counts {
    jobs: AtomicU32,
    good_tries: AtomicU32,
    long_jobs: AtomicU32,
    overlaps: AtomicU32,
    /// The holders of the two shared locks.
    inside: [AtomicU32; 2],
}

impl Counts {
    async fn work(&self, lock: usize, until: impl FnOnce() -> Instant) {
        struct Leave<'a>(&'a AtomicU32);
        impl Drop for Leave<'_> {
            fn drop(&mut self) {
                self.0.fetch_sub(1, SeqCst);
            }
        }
        self.overlaps.fetch_add(self.inside[lock].fetch_add(1, SeqCst), SeqCst);
        let _leave = Leave(&self.inside[lock]);
        sleep_until(until()).await;
    }
}

/// Two clients take turns with jobs of 20 ms. One also runs the long job, and the other tries its lock. Four times a second, a job
/// tries a lock that nobody else uses.
pub(crate) async fn workload(addresses: String, by_hand: bool, is_busy: bool, start: Instant) -> Counts {
    let (counts, end) = (Counts::default(), start + ROW);
    let connect = || Client::connect(&addresses, by_hand);
    let Ok((one, other)) = tokio::try_join!(connect(), connect()) else { return counts };
    sleep_until(start).await;
    if is_busy {
        tokio::spawn(async move {
            while Instant::now() < end {
                std::thread::sleep(ms(250));
                tokio::task::yield_now().await;
            }
        });
    }
    let count = |counter: &AtomicU32, is_done: bool| _ = counter.fetch_add(is_done.into(), SeqCst);
    let short = |lock| counts.work(lock, || Instant::now() + ms(20));
    let waiter = async |client: &Client| loop {
        count(&counts.jobs, client.run("short", true, short(0)).await);
        sleep(ms(500)).await;
    };
    let long = async { count(&counts.long_jobs, one.run("long", true, counts.work(1, || end)).await) };
    let rival = async {
        loop {
            sleep(ms(2_000)).await;
            other.run("long", false, short(1)).await;
        }
    };
    let tries = (0..TRIES).map(async |number| {
        sleep_until(start + ROW / TRIES * number).await;
        count(&counts.good_tries, one.run(&format!("try-{number}"), false, sleep(ms(20))).await);
    });
    let _ = tokio::join!(
        timeout_at(end, async { tokio::join!(waiter(&one), waiter(&other), rival) }),
        timeout_at(end + ms(5_000), async { tokio::join!(long, futures::future::join_all(tries)) }),
    );
    counts
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [jobs, good_tries, long_jobs, overlaps] =
            [&self.jobs, &self.good_tries, &self.long_jobs, &self.overlaps].map(|count| count.load(SeqCst));
        write!(f, "{jobs} / {}", TRIES - good_tries)?;
        if long_jobs == 0 {
            f.write_str(", **long job failed**")?;
        }
        if overlaps > 0 {
            write!(f, ", **{overlaps} overlaps**")?;
        }
        Ok(())
    }
}
