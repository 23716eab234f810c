//! What a claim has told its callers: results that they wait for, and messages for the log.

use std::collections::BTreeMap;

use tokio::sync::oneshot;

use crate::client::cause::Cause;
use crate::protocol::event::{ExtensionFailure, Loss, Notice, ReleaseOutcome, Ticket};
use crate::protocol::report::Report;

#[derive(Default)]
pub(super) struct Results {
    pub(super) acquired: Option<Result<(), Cause>>,
    /// Where to send the result of each call of `extend`, by its ticket. So a result wakes only its caller.
    extensions: BTreeMap<u64, oneshot::Sender<Result<(), ExtensionFailure>>>,
    tickets: u64,
    pub(super) loss: Option<Loss>,
    pub(super) released: Option<(ReleaseOutcome, Report)>,
}

/// What has happened in one update.
#[derive(Default)]
pub(super) struct ToLog {
    pub(super) is_acquired: bool,
    pub(super) is_held_long: bool,
    pub(super) loss: Option<Loss>,
    pub(super) release: Option<ReleaseOutcome>,
}

impl ToLog {
    /// Returns whether a loss or a failed release is logged.
    pub(super) fn has_failure(&self) -> bool {
        use ReleaseOutcome::{Expired, TakenOver, Unknown};
        self.loss.is_some() || matches!(self.release, Some(Expired | TakenOver | Unknown))
    }
}

impl Results {
    /// Returns `true` if waiting callers must check again.
    pub(super) fn record(&mut self, notice: Notice, to_log: &mut ToLog) -> bool {
        match notice {
            Notice::Won => {
                to_log.is_acquired = true;
                self.acquired = Some(Ok(()));
            }
            // `share_cause` has stored the result.
            Notice::Failed(_) => {}
            Notice::Extended(Ticket(ticket), result) => {
                // If the caller no longer waits, the result is dropped.
                if let Some(caller) = self.extensions.remove(&ticket) {
                    let _ = caller.send(result);
                }
                return false;
            }
            Notice::Lost(loss) => {
                to_log.loss = Some(loss);
                self.loss = Some(loss);
            }
            Notice::Released { outcome, report, .. } => {
                to_log.release = Some(outcome);
                self.released = Some((outcome, report));
            }
            Notice::HeldLong => {
                to_log.is_held_long = true;
                return false;
            }
        }
        true
    }

    /// The claim answers each ticket that it gets, at the latest when the hold ends.
    pub(super) fn expect_extension(&mut self) -> (Ticket, oneshot::Receiver<Result<(), ExtensionFailure>>) {
        let (sender, result) = oneshot::channel();
        let ticket = self.tickets;
        self.tickets += 1;
        self.extensions.insert(ticket, sender);
        (Ticket(ticket), result)
    }
}
