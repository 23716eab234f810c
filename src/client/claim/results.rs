//! What a claim has told its callers: results that they wait for, and messages for the log.

use std::sync::Mutex;

use crate::client::cause::Cause;
use crate::protocol::event::{ExtensionFailure, Loss, Notice, ReleaseOutcome, Ticket};
use crate::protocol::report::Report;
use crate::sync::lock;

#[derive(Default)]
pub(super) struct Results {
    pub(super) acquired: Option<Result<(), Cause>>,
    /// The calls of `extend` that still wait, and their results.
    extensions: Vec<(Ticket, Option<Result<(), ExtensionFailure>>)>,
    tickets: u64,
    pub(super) released: Option<(ReleaseOutcome, Report)>,
}

#[derive(Clone, Copy)]
pub(super) enum LogMessage {
    Acquired,
    Lost(Loss),
    Released(ReleaseOutcome),
    HeldLong,
}

impl Results {
    /// Returns `true` if waiting callers must check again.
    pub(super) fn record(&mut self, notice: Notice, to_log: &mut Vec<LogMessage>) -> bool {
        match notice {
            Notice::Won => {
                to_log.push(LogMessage::Acquired);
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
            Notice::Lost(loss) => to_log.push(LogMessage::Lost(loss)),
            Notice::Released { outcome, report, .. } => {
                to_log.push(LogMessage::Released(outcome));
                self.released = Some((outcome, report));
            }
            Notice::HeldLong => {
                to_log.push(LogMessage::HeldLong);
                return false;
            }
        }
        true
    }

    /// The place for the result of an extension. `None` if no caller waits for it.
    pub(super) fn extension(&mut self, ticket: Ticket) -> Option<&mut Option<Result<(), ExtensionFailure>>> {
        self.extensions.iter_mut().find(|(waiting, _)| *waiting == ticket).map(|(_, result)| result)
    }
}

/// A caller that waits for the result of `extend`. On drop, the result is discarded.
pub(super) struct WaitingExtension<'a> {
    results: &'a Mutex<Results>,
    pub(super) ticket: Ticket,
}

impl<'a> WaitingExtension<'a> {
    pub(super) fn begin(results: &'a Mutex<Results>) -> Self {
        let mut locked = lock(results);
        let ticket = Ticket(locked.tickets);
        locked.tickets += 1;
        locked.extensions.push((ticket, None));
        WaitingExtension { results, ticket }
    }
}

impl Drop for WaitingExtension<'_> {
    fn drop(&mut self) {
        lock(self.results).extensions.retain(|(other, _)| *other != self.ticket);
    }
}
