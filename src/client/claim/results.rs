//! What a claim has told its callers: results that they wait for, and messages for the log.

use crate::client::cause::Cause;
use crate::protocol::event::{ExtensionFailure, Loss, Notice, ReleaseOutcome, Ticket};
use crate::protocol::report::Report;

#[derive(Default)]
pub(super) struct Results {
    pub(super) acquired: Option<Result<(), Cause>>,
    /// The calls of `extend` that still wait, and their results.
    extensions: Vec<(Ticket, Option<Result<(), ExtensionFailure>>)>,
    tickets: u64,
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
            Notice::Extended(ticket, result) => {
                // If the caller no longer waits, the result is dropped.
                if let Some(extension) = self.extension(ticket) {
                    *extension = Some(result);
                }
            }
            Notice::Lost(loss) => to_log.loss = Some(loss),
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

    /// The place for the result of an extension. `None` if no caller waits for it.
    pub(super) fn extension(&mut self, ticket: Ticket) -> Option<&mut Option<Result<(), ExtensionFailure>>> {
        self.extensions.iter_mut().find(|(waiting, _)| *waiting == ticket).map(|(_, result)| result)
    }

    pub(super) fn expect_extension(&mut self) -> Ticket {
        let ticket = Ticket(self.tickets);
        self.tickets += 1;
        self.extensions.push((ticket, None));
        ticket
    }

    pub(super) fn forget_extension(&mut self, ticket: Ticket) {
        self.extensions.retain(|(other, _)| *other != ticket);
    }
}
