//! A dispatcher that works in synchronous steps while it leads. It must lead again after a step that was too long.

use std::cell::RefCell;
use std::error::Error;
use std::time::Duration;

use futures::FutureExt;
use redlock_quorum::testing::MemoryNodes;

/// Takes time without letting the renewals run.
fn dispatch(seconds: u64) {
    tokio::time::advance(Duration::from_secs(seconds)).now_or_never();
}

#[tokio::test(start_paused = true)]
async fn dispatcher_that_has_seen_its_loss_campaigns_again() -> Result<(), Box<dyn Error>> {
    let election = MemoryNodes::new(3).redlock().election("dispatcher");
    let orders = RefCell::new([1, 30, 1].into_iter());
    let terms = RefCell::new(Vec::new());
    let outcome = election.run(async |leader| {
        terms.borrow_mut().push(leader.term());
        while leader.is_leader() {
            let Some(seconds) = orders.borrow_mut().next() else { return "all dispatched" };
            dispatch(seconds);
        }
        "interrupted"
    });
    assert_eq!(outcome.await?, "all dispatched");
    assert!(matches!(terms.borrow()[..], [first, second] if first < second));
    Ok(())
}
