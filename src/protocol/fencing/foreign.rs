//! For how long a node may support the locks of clients with other settings.
//!
//! A majority of those clients need not intersect a majority of this one. So until their locks have ended,
//! this client must not derive a [floor](super::floor) from the clocks. One round cannot show that, because
//! the node may miss it in a short pause. The client therefore remembers the last answer of each node.

use std::time::Duration;

use crate::protocol::time::Instant;
use crate::protocol::wire::Answer;

/// What the last answer of one node has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ForeignLocks {
    None,
    /// The node has refused this client, so it renews the locks of others.
    Renewed,
    /// It has refused, and has left a later round unanswered. A dead node must not block the others for good,
    /// so the refusal counts only until this time.
    Silent {
        until: Instant,
    },
    /// Its settings were replaced. The locks that it has renewed before end at this time.
    Expiring {
        until: Instant,
    },
}

impl ForeignLocks {
    pub fn receive(&mut self, now: Instant, answer: &Answer) {
        *self = match answer {
            Answer::CannotVote(report) if report.foreign_locks_ms > 0 => {
                // The same clock expires the keys, so the holder has allowed for its drift.
                let rest = Duration::from_millis(report.foreign_locks_ms.into());
                ForeignLocks::Expiring { until: now + rest }
            }
            _ if answer.has_same_settings() => ForeignLocks::None,
            _ if answer.has_other_settings() => ForeignLocks::Renewed,
            _ => return,
        };
    }

    /// A round counts as unanswered from its start. `locks_end_at` is when the locks of this moment end.
    pub fn begin_round(&mut self, locks_end_at: Instant) {
        if *self == ForeignLocks::Renewed {
            *self = ForeignLocks::Silent { until: locks_end_at };
        }
    }

    /// Returns whether a refusal still counts at this time.
    pub fn refuses_at(self, time: Instant) -> bool {
        match self {
            ForeignLocks::Renewed => true,
            ForeignLocks::Silent { until } => time < until,
            ForeignLocks::None | ForeignLocks::Expiring { .. } => false,
        }
    }

    /// Returns when the locks end, if the node is known to renew them no more.
    pub fn expiry(self) -> Option<Instant> {
        let ForeignLocks::Expiring { until } = self else { return None };
        Some(until)
    }
}
