//! Until when a node cannot vote, and why. `connect`, errors, logs, metrics and `diagnose` all show this.

use std::fmt;
use std::time::Duration;

use super::facts::Missing;
use crate::protocol::time::Instant;

/// The default is over before it begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Wait {
    /// The answers to commands that are sent from this time on count. It may have passed.
    pub from: Instant,
    pub cause: WaitCause,
}

/// Why a node waits, or has last waited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum WaitCause {
    /// The client knows nothing about the server.
    #[default]
    Unknown,
    /// The server does not report its identity, so it waits after each connect.
    Unidentified(Option<Missing>),
    UnknownAge(Option<Missing>),
    /// The server was a replica, or has restarted from the snapshot of a master with replicas.
    MayBeCopy(Option<Missing>),
    RecentFailover,
    /// Other clients may not have [left](super::takeover) it yet.
    FormerMaster,
    /// The process is the same as before, but its history is not.
    OtherHistory,
    OtherServer,
    /// With the uptime at the connect.
    Started(Duration),
    Restarted(Duration),
    /// The [witness](super::witness) is young.
    Witness(Loss),
    /// The [ledger](crate::protocol::ledger) is young, and not clean. Each answer says so itself.
    EvictedLedger,
}

/// Why a witness is young.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Loss {
    /// The first one that this client sees. This is normal in a new namespace.
    Unknown,
    /// A flush, or the eviction of the ledger.
    Seen,
}

impl Wait {
    /// Returns the wait that ends later, or `self` if they end together.
    pub fn or_later(self, other: Wait) -> Wait {
        if other.from > self.from { other } else { self }
    }

    /// Returns why an answer counts only from `votes_from`. If that is well after this wait, the cause is its
    /// ledger.
    pub fn cause_until(self, votes_from: Instant) -> WaitCause {
        if votes_from > self.from + Duration::from_secs(1) { WaitCause::EvictedLedger } else { self.cause }
    }

    /// Returns whether this is nothing new after `earlier`. A server without an identity waits after each
    /// connect, which counts as one wait.
    pub fn continues(self, earlier: Wait) -> bool {
        self.cause == earlier.cause
            && (self.from == earlier.from || matches!(self.cause, WaitCause::Unidentified(_)))
    }
}

impl WaitCause {
    /// Returns whether a new deployment has this wait, too.
    pub fn is_normal(self) -> bool {
        matches!(self, WaitCause::Started(_) | WaitCause::UnknownAge(_) | WaitCause::Witness(Loss::Unknown))
    }
}

impl fmt::Display for WaitCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use WaitCause::*;
        if let Unidentified(missing) | UnknownAge(missing) | MayBeCopy(missing) = self
            && let Some(Missing::Field(field)) = missing
        {
            write!(f, "INFO does not contain {field}, so ")?;
        }
        match self {
            Unknown => f.write_str("may have lost locks"),
            Unidentified(Some(Missing::Info)) => f.write_str(
                "INFO is forbidden, so restarts cannot be detected, and each new client waits: grant +info",
            ),
            Unidentified(_) => f.write_str("restarts cannot be detected"),
            UnknownAge(_) => f.write_str("its age is unknown"),
            MayBeCopy(_) => {
                f.write_str("its data may be a copy from another server, or a snapshot from before a restart")
            }
            RecentFailover => f.write_str(
                "the Sentinels cannot rule out a recent failover: there was one, or SENTINEL RESET, or they have just started",
            ),
            OtherHistory => f.write_str("its master_replid has changed: it got its first replica, or other data"),
            FormerMaster => f.write_str("other clients may still use a former master"),
            OtherServer => f.write_str("not the same server as before"),
            Started(uptime) => write!(f, "started {} s before this client connected", uptime.as_secs()),
            Restarted(uptime) => write!(f, "restarted {} s before this client connected", uptime.as_secs()),
            Witness(Loss::Unknown) => f.write_str("has no old ledger: the namespace is new, or was flushed or deleted"),
            Witness(Loss::Seen) => f.write_str("has lost its ledger, in a flush or by eviction"),
            EvictedLedger => f.write_str("has no old ledger, and may have evicted one"),
        }
    }
}
