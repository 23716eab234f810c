//! Tells the caller of a claim, and the local callers behind it, why they do not get the lock.

use std::sync::Arc;

use crate::client::cause::Cause;
use crate::client::claim::{ActiveClaim, State};
use crate::error::AcquireError;
use crate::protocol::event::{AcquireFailure, Action, FailureReason, Notice};
use crate::protocol::time::Instant;
use crate::protocol::voter::readiness::Use;
use crate::system::sync::lock;

impl ActiveClaim {
    /// Must be called after each event until the lock is acquired, and before the turn passes to the next
    /// caller.
    pub(super) fn share_cause(&self, state: &mut State, actions: &[Action], now: Instant) {
        let Some(position) = &state.position else { return };
        let share = |cause| position.with_queue(|queue| queue.shared.set(cause));
        let notice = actions.iter().find_map(|action| match action {
            Action::Tell(notice) => Some(notice),
            Action::Send { .. } => None,
        });
        match notice {
            Some(Notice::Won) => share(Cause::LocalHolder),
            Some(Notice::Failed(failure)) => {
                let own = self.explain(failure.clone(), now);
                let cause = if now >= state.claim.gives_up_at() {
                    // An attempt that the timeout has interrupted shows less than the last complete one, even
                    // of an earlier caller.
                    let is_asked = failure.report.nodes().iter().any(|node| node.after().is_some());
                    let own = || if is_asked { own } else { Cause::no_answer(&self.config, now) };
                    position.with_queue(|queue| queue.shared.cause.clone()).unwrap_or_else(own)
                } else {
                    // A refusal can depend on the kind of the lock, so each caller gets its own.
                    if failure.reason != FailureReason::Refused {
                        share(own.clone());
                    }
                    own
                };
                state.results.acquired = Some(Err(cause));
            }
            _ => {
                if let Some(failure) = state.claim.last_failure() {
                    share(self.explain(failure, now));
                }
            }
        }
    }

    /// Returns the error of a call that ends now. If the claim has won, that was too late.
    pub(crate) fn why_not_received(&self) -> Option<AcquireError> {
        let State { claim, position, .. } = &*lock(&self.state);
        match claim.acquire_report() {
            Some(report) => Some(AcquireError::TooLate(Box::new(report.about(&self.key)))),
            None => {
                let cause = position.as_ref()?.with_queue(|queue| queue.shared.cause.clone())?;
                Some(cause.into_error(&self.key, self.now()))
            }
        }
    }

    /// Adds why nodes cannot vote yet.
    fn explain(&self, mut failure: AcquireFailure, now: Instant) -> Cause {
        match &self.recovery {
            Some(recovery) => recovery.explain(&mut failure, now),
            None => {
                failure.report.explain_waits(|node, from| self.context.why_it_waits(node, Use::Plain, from));
            }
        }
        Cause::Nodes(Arc::new(failure))
    }
}
