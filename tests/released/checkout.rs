//! A shop whose requests to its payment provider take up to 2 s. Each lock and job has its own time to stop.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AnyLock, RunError, blocking};
use tokio::time::Instant;

const LIMIT: Duration = Duration::from_secs(8);
const REQUEST: Duration = Duration::from_secs(2);

fn assert_stopped_one_request_early(started: Instant) {
    let worked = started.elapsed();
    assert!(worked <= LIMIT - REQUEST && worked > LIMIT - REQUEST - Duration::from_secs(1), "{worked:?}");
}

#[tokio::test(start_paused = true)]
async fn limited_work_has_time_for_its_last_request() -> Result<(), Box<dyn Error>> {
    let redlock = MemoryNodes::new(3).redlock();
    let locks: [AnyLock; 7] = [
        redlock.mutex("cart").margin(REQUEST).into(),
        redlock.fenced_mutex("order").margin(REQUEST).into(),
        redlock.mutex_all(["stock", "price"]).margin(REQUEST).into(),
        redlock.semaphore("provider", 2).margin(REQUEST).into(),
        redlock.rwlock("catalog").read().margin(REQUEST).into(),
        redlock.rwlock("taxes").write().margin(REQUEST).into(),
        AnyLock::from(redlock.mutex("voucher")).margin(REQUEST),
    ];
    for lock in locks {
        let started = Instant::now();
        let result = lock.hold_at_most(LIMIT).run(async |_| std::future::pending::<()>().await).await;
        assert!(matches!(result, Err(RunError::Lost)), "{result:?}");
        assert_stopped_one_request_early(started);
    }

    let started = Instant::now();
    let job = redlock.once("payout").slot("monday").hold_at_most(LIMIT).margin(REQUEST);
    let result = job.run(async |_| std::future::pending::<()>().await).await;
    assert!(matches!(result, Err(RunError::Lost)), "{result:?}");
    assert_stopped_one_request_early(started);
    Ok(())
}

#[test]
fn blocking_locks_and_jobs_have_a_margin() -> Result<(), Box<dyn Error>> {
    let redlock = blocking::Redlock::connect("memory://")?.namespace("checkout");
    assert!(redlock.mutex("cart").margin(REQUEST).run(|guard| guard.is_valid())?);
    assert!(redlock.fenced_mutex("order").margin(REQUEST).acquire()?.is_valid());
    assert!(redlock.mutex_all(["stock", "price"]).margin(REQUEST).acquire()?.is_valid());
    assert!(redlock.semaphore("provider", 2).margin(REQUEST).acquire()?.is_valid());
    assert!(redlock.rwlock("catalog").reader().margin(REQUEST).acquire()?.is_valid());
    assert_eq!(
        redlock.once("payout").slot("monday").margin(REQUEST).run(|_| ())?,
        redlock_quorum::Once::Ran(())
    );
    Ok(())
}
