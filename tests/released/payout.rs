//! A payout that alerts an operator if it has lost its lock, or if nobody knows whether it has run.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::future::pending;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::time::Duration;

use redlock_quorum::testing::{MemoryNodes, Partition};
use redlock_quorum::*;
use tokio::time::sleep;

const MINUTE: Duration = Duration::from_secs(60);

fn needs_an_alert(cause: LossCause) -> bool {
    match cause {
        LossCause::Shutdown | LossCause::Released => false,
        LossCause::Expired | LossCause::KeysGone | LossCause::HoldAtMost => true,
        _ => true,
    }
}

#[tokio::test(start_paused = true)]
async fn hung_payout_names_its_limit() -> Result<(), Box<dyn Error>> {
    let redlock = MemoryNodes::new(3).redlock();
    let guard = redlock.mutex("payout").acquire_timeout(Duration::ZERO).hold_at_most(MINUTE).await?;
    assert_eq!(guard.loss_cause(), None);
    let lost = guard.run_until_lost(pending::<()>()).await.unwrap_err();
    assert!(needs_an_alert(lost.loss_cause()));
    assert_eq!(guard.handle().loss_cause(), Some(LossCause::HoldAtMost));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn payout_after_a_long_partition_is_unknown() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (first, second) = (nodes.redlock(), nodes.redlock());
    let pay = |redlock: &Redlock| redlock.once("payout").every(5 * MINUTE).wait().run(async |_lock| ());
    nodes.partition(&second, 0..3, Partition::CommandsLost);
    assert_eq!(pay(&first).await?, Once::Ran(()));
    let (result, ()) = tokio::join!(pay(&second), async {
        sleep(11 * MINUTE).await;
        nodes.heal();
    });
    match result {
        Err(RunError::Acquire(AcquireError::RunUnknown { without_quorum, .. })) => {
            assert!(without_quorum >= 10 * MINUTE);
        }
        other => panic!("{other:?}"),
    }
    Ok(())
}

fn causes(fenced: FencedGuard, leadership: Leadership, leader: LeaderHandle) -> [Option<LossCause>; 3] {
    [fenced.loss_cause(), leadership.loss_cause(), leader.loss_cause()]
}

fn blocking_causes(
    guard: blocking::Guard,
    fenced: blocking::FencedGuard,
    leadership: blocking::Leadership,
) -> [Option<LossCause>; 3] {
    [guard.loss_cause(), fenced.loss_cause(), leadership.loss_cause()]
}

fn traits() {
    fn check<T: Copy + Debug + Display + Eq + Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>() {}

    check::<LossCause>();
}
