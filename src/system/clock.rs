//! Clocks: the system clock, and the clock of the tokio runtime, which tests can pause.

use std::future::poll_fn;
use std::ops::Range;
use std::panic::RefUnwindSafe;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use crate::protocol::time::Instant;

/// A source of time.
pub(crate) trait Clock: Send + Sync + RefUnwindSafe + 'static {
    /// Returns the current time. Never goes back.
    fn now(&self) -> Instant;

    /// The longest sleep for which a tokio timer can be trusted. Afterwards, the clock must be read again.
    fn max_timer_sleep(&self) -> Duration;

    /// The wall clock time at this clock's origin, in microseconds since 1970. Never used for the validity of
    /// a lock.
    fn wall_clock_at_origin(&self) -> u64;
}

/// Waits until `moment`. Waits forever if it is [`Instant::NEVER`].
pub(crate) async fn sleep_until(clock: &(impl Clock + ?Sized), moment: Instant) {
    if moment == Instant::NEVER {
        std::future::pending::<()>().await;
    }
    loop {
        let left = moment.since(clock.now());
        if left.is_zero() {
            return;
        }
        // After a pause of the process, tokio can poll a task before it fires the overdue timers. `run` must
        // then see the loss of its lock, and not continue the work.
        let mut timer = pin!(tokio::time::sleep(left.min(clock.max_timer_sleep())));
        poll_fn(|context| match timer.as_mut().poll(context) {
            Poll::Pending if clock.now() < moment => Poll::Pending,
            _ => Poll::Ready(()),
        })
        .await;
    }
}

/// Returns the time since 1970.
pub(crate) fn wall_clock(clock: &(impl Clock + ?Sized)) -> Duration {
    Duration::from_micros(clock.wall_clock_at_origin()) + clock.now().since(Instant::default())
}

/// Sleeps while the [`wall_clock`] is in this range.
pub(crate) async fn sleep_within(clock: &(impl Clock + ?Sized), times: Range<Duration>) {
    /// Timers do not follow a change of the wall clock, so a long sleep reads it again after this time.
    const MAX_SLEEP: Duration = Duration::from_secs(30);
    while let Some(now) = Some(wall_clock(clock)).filter(|now| times.contains(now)) {
        sleep_until(clock, clock.now() + MAX_SLEEP.min(times.end - now)).await;
    }
}

/// Waits for `future`, at most until `deadline`. If both are ready, the future wins.
pub(crate) async fn timeout_at<T>(
    clock: &dyn Clock,
    deadline: Instant,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        output = future => Some(output),
        () = sleep_until(clock, deadline) => None,
    }
}

/// Like [`timeout_at`], but the deadline wins: from then on, `future` is not polled.
pub(crate) async fn strict_timeout_at<T>(
    clock: &dyn Clock,
    deadline: Instant,
    future: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        () = sleep_until(clock, deadline) => None,
        output = future => Some(output),
    }
}

/// Tokio's timers stop while the machine is suspended, but [`SystemClock`] does not. After a resume, a sleep
/// ends at most this much too late.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A clock that continues while the machine is suspended. Otherwise, a laptop that resumes would treat its
/// expired locks as valid.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::from_nanos(nanos_since_boot())
    }

    fn max_timer_sleep(&self) -> Duration {
        LOOK_AGAIN
    }

    fn wall_clock_at_origin(&self) -> u64 {
        let since_1970 = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        let micros = since_1970.map_or(0, |span| u64::try_from(span.as_micros()).unwrap_or(u64::MAX));
        micros.saturating_sub(self.now().as_nanos() / 1_000)
    }
}

#[cfg(unix)]
fn nanos_since_boot() -> u64 {
    // On Apple systems, the monotonic clock includes the time in suspend.
    #[cfg(any(target_os = "linux", target_os = "android"))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Boottime;
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    const CLOCK: rustix::time::ClockId = rustix::time::ClockId::Monotonic;
    let time = rustix::time::clock_gettime(CLOCK);
    u64::try_from(time.tv_sec).unwrap_or(0) * 1_000_000_000 + u64::try_from(time.tv_nsec).unwrap_or(0)
}

#[cfg(not(unix))]
fn nanos_since_boot() -> u64 {
    use std::sync::LazyLock;
    // On Windows, the performance counter includes the time in suspend.
    static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    u64::try_from(ORIGIN.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// The clock of the tokio runtime. If a test pauses or advances time, in-memory nodes and the validity of
/// locks follow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RuntimeClock {
    origin: tokio::time::Instant,
}

impl RuntimeClock {
    /// The time that in-memory nodes report at the origin. Large enough that a node's clock can jump back by
    /// decades. Constant, so that a test does not depend on the date.
    pub(crate) const BEGIN: Instant = Instant::from_nanos(1 << 62);

    /// Creates a clock that starts now.
    pub(crate) fn new() -> Self {
        RuntimeClock { origin: tokio::time::Instant::now() }
    }
}

impl Default for RuntimeClock {
    fn default() -> Self {
        RuntimeClock::new()
    }
}

impl Clock for RuntimeClock {
    fn now(&self) -> Instant {
        // A thread can be preempted on either side of a reading.
        #[cfg(test)]
        let _pauses = crate::tests::pauses::Around::new();
        Instant::from_nanos(u64::try_from(self.origin.elapsed().as_nanos()).unwrap_or(u64::MAX))
    }

    fn max_timer_sleep(&self) -> Duration {
        Duration::MAX
    }

    fn wall_clock_at_origin(&self) -> u64 {
        RuntimeClock::BEGIN.as_nanos() / 1_000
    }
}

/// A test clock that can continue while tokio's timers stand still, like the system clock during a suspend.
#[cfg(test)]
#[derive(Clone, Debug)]
pub(crate) struct SuspendableClock {
    awake: RuntimeClock,
    slept_nanos: std::sync::Arc<std::sync::atomic::AtomicU64>,
}

#[cfg(test)]
impl SuspendableClock {
    pub(crate) fn new() -> Self {
        SuspendableClock { awake: RuntimeClock::new(), slept_nanos: std::sync::Arc::default() }
    }

    /// Simulates a suspend of this length.
    pub(crate) fn suspend(&self, length: Duration) {
        let nanos = u64::try_from(length.as_nanos()).expect("short");
        self.slept_nanos.fetch_add(nanos, std::sync::atomic::Ordering::SeqCst);
    }
}

#[cfg(test)]
impl Clock for SuspendableClock {
    fn now(&self) -> Instant {
        self.awake.now() + Duration::from_nanos(self.slept_nanos.load(std::sync::atomic::Ordering::SeqCst))
    }

    fn max_timer_sleep(&self) -> Duration {
        LOOK_AGAIN
    }

    fn wall_clock_at_origin(&self) -> u64 {
        self.awake.wall_clock_at_origin()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_runs() {
        let first = SystemClock.now();
        std::thread::sleep(Duration::from_millis(20));
        assert!(SystemClock.now().since(first) >= Duration::from_millis(20));
        assert!(first > Instant::from_nanos(0));
    }

    #[tokio::test(start_paused = true)]
    async fn runtime_clock_follows_paused_time() {
        let clock = RuntimeClock::new();
        sleep_until(&clock, Instant::from_nanos(5_000_000_000)).await;
        assert_eq!(clock.now(), Instant::from_nanos(5_000_000_000));
    }

    #[tokio::test]
    async fn ready_future_after_the_deadline_wins_unless_the_timeout_is_strict() {
        let past = Instant::from_nanos(1);
        assert_eq!(timeout_at(&SystemClock, past, async { 7 }).await, Some(7));
        assert_eq!(strict_timeout_at(&SystemClock, past, async { 7 }).await, None);
    }

    #[tokio::test]
    async fn sleep_until_a_past_time_returns_at_once() {
        let sleep = std::pin::pin!(sleep_until(&SystemClock, Instant::from_nanos(1)));
        assert!(futures::poll!(sleep).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn sleep_that_ended_during_a_suspend_returns_within_a_second() {
        let clock = SuspendableClock::new();
        let begun = tokio::time::Instant::now();
        let (waiter, moment) = (clock.clone(), clock.now() + Duration::from_secs(3_600));
        let waiting = tokio::spawn(async move { sleep_until(&waiter, moment).await });
        tokio::time::sleep(Duration::from_millis(100)).await;
        clock.suspend(Duration::from_secs(7_200));
        waiting.await.expect("no panic");
        assert!(begun.elapsed() <= Duration::from_secs(1), "noticed after {:?}", begun.elapsed());
    }

    /// `CLOCK_BOOTTIME` includes suspends, and `CLOCK_MONOTONIC` does not. To make them differ without a
    /// suspend, the test runs itself again in a time namespace in which `CLOCK_BOOTTIME` is one day ahead.
    #[cfg(target_os = "linux")]
    #[test]
    #[ignore = "needs time namespaces"]
    fn system_clock_includes_suspend() {
        use rustix::time::{ClockId, clock_gettime};
        use std::process::Command;

        const INSIDE: &str = "REDLOCK_TEST_A_DAY_AHEAD";
        const A_DAY: u64 = 86_400;
        let seconds = |id| u64::try_from(clock_gettime(id).tv_sec).expect("after the boot");
        if std::env::var_os(INSIDE).is_some() {
            assert!(seconds(ClockId::Boottime) >= seconds(ClockId::Monotonic) + A_DAY, "not a day ahead");
            let earlier = Instant::from_nanos(seconds(ClockId::Boottime) * 1_000_000_000);
            let ahead = SystemClock.now().since(earlier);
            assert!(SystemClock.now() >= earlier && ahead < Duration::from_secs(60), "ahead by {ahead:?}");
            return;
        }
        let mut unshare = Command::new("unshare");
        // Root needs no user namespace, and in one it could not reach this program in another user's home.
        let probe = Command::new("unshare").args(["--time", "true"]).output().expect("unshare is installed");
        if !probe.status.success() {
            unshare.args(["--user", "--map-root-user"]);
        }
        unshare.args(["--time", "--boottime", &A_DAY.to_string()]);
        let name = "system::clock::tests::system_clock_includes_suspend";
        let this_test = std::env::current_exe().expect("this test");
        let child = unshare.arg(this_test).args([name, "--exact", "--ignored"]).env(INSIDE, "1").output();
        let child = child.expect("unshare is installed");
        let said = String::from_utf8_lossy(&child.stdout);
        assert!(child.status.success() && said.contains("1 passed"), "{child:?}");
    }
}
