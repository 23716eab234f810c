//! A schedule whose wall clock is changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::timeout;

use super::*;
use crate::RedlockBuilder;
use crate::config::client::ClientConfig;
use crate::error::ConnectError;
use crate::node::NodeEvents;
use crate::node::backend::{Backend, Started};
use crate::protocol::time::Instant;
use crate::system::clock::Clock;
use crate::testing::MemoryNodes;

const HOUR: Duration = Duration::from_secs(3_600);

/// A clock or a backend whose wall clock began at this hour since 1970.
#[derive(Debug)]
struct Settable<T>(T, Arc<AtomicU64>);

impl Clock for Settable<Arc<dyn Clock>> {
    fn now(&self) -> Instant {
        self.0.now()
    }

    fn max_timer_sleep(&self) -> Duration {
        self.0.max_timer_sleep()
    }

    fn wall_clock_at_origin(&self) -> u64 {
        self.1.load(Ordering::Relaxed) * HOUR.as_micros() as u64
    }
}

impl Backend for Settable<Arc<dyn Backend>> {
    fn start(&self, settings: &ClientConfig, events: Arc<dyn NodeEvents>) -> Result<Started, ConnectError> {
        let mut started = self.0.start(settings, events)?;
        started.environment.clock = Arc::new(Settable(started.environment.clock, self.1.clone()));
        Ok(started)
    }
}

/// The records have expired when the clock reaches their periods again.
#[tokio::test(start_paused = true)]
async fn clock_that_is_set_back_neither_stops_the_job_nor_repeats_a_period() {
    let (nodes, origin) = (MemoryNodes::seeded(1, 1), Arc::new(AtomicU64::new(100)));
    let backend: Arc<dyn Backend> = nodes.group.clone();
    let builder = RedlockBuilder::with_backend(Arc::new(Settable(backend, origin.clone())));
    let job = builder.connect_lazy().expect("valid settings").once("report").every(HOUR);
    let mut periods = Vec::new();
    tokio::time::sleep(Duration::from_secs(1)).await;
    let schedule = job.run_on_schedule(|_, period| {
        periods.push(period.number());
        if periods.len() == 2 {
            origin.store(95, Ordering::Relaxed);
        }
        ready(())
    });
    timeout(HOUR * 17 / 2, schedule).await.expect_err("it does not end");
    // The call has begun in period 100, which could not be vouched for then.
    assert_eq!(periods, [101, 102, 97, 98, 99, 100, 103]);
}

#[test]
fn done_periods_keep_their_gaps_and_forget_only_the_oldest() {
    let second = Duration::from_secs(1);
    let period = |number| Timetable::Every(second).period_at(second * number);
    let mut done = DonePeriods::default();
    for number in [5, 6, 9, 4, 5, 8, 10] {
        done.insert(&period(number));
    }
    let first_open = |done: &DonePeriods, number| done.skip(second * number).as_secs();
    assert_eq!(
        (3..12).map(|number| first_open(&done, number)).collect::<Vec<_>>(),
        [3, 7, 7, 7, 7, 11, 11, 11, 11]
    );
    for number in (100..).step_by(2).take(MAX_DONE_RANGES) {
        done.insert(&period(number));
    }
    assert_eq!([10, 100].map(|number| first_open(&done, number)), [10, 101]);
}
