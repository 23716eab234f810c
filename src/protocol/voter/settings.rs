//! The settings that decide when a node can vote.

use std::time::Duration;

use crate::protocol::time::{Drift, Ttl};

/// Whether a node that may have lost locks must wait before it votes for new ones. If it voted at once,
/// another client could get a lock that is still held.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum RestartProtection {
    /// A node votes only if it has lost no data within [`max_ttl`](crate::RedlockBuilder::max_ttl): in a
    /// restart, a failover or a flush, or by the eviction of its ledger. So the first lock on a server that has just started
    /// takes about `max_ttl`, as does the first fenced lock in a namespace. The
    /// [manual](crate::guide::servers#waits-after-a-start) lists the waits, and the
    /// [losses that stay undetected](crate::guide::guarantees#ways-to-get-two-holders).
    #[default]
    Strict,
    /// For test servers only: a node votes for plain locks at once, and a new or flushed namespace needs no
    /// wait for fenced ones. **A restart, a flush or the eviction of a ledger can then give two holders, or
    /// repeat a job.**
    Off,
}

/// Who names the server of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Topology {
    FixedAddress,
    Sentinels,
    Cluster,
}

/// The settings of one client for one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VoterSettings {
    pub protection: RestartProtection,
    pub max_ttl: Ttl,
    pub drift: Drift,
    /// How long a round waits for a quorum.
    pub quorum_timeout: Duration,
    pub topology: Topology,
    /// The operator guarantees that the node loses no data in a restart.
    pub is_durable: bool,
    /// The client acquires no locks, so it writes no witness and no verdict, and needs no witness.
    pub is_read_only: bool,
}

impl VoterSettings {
    /// Returns the settings for an ordinary server at a fixed address.
    pub fn new(protection: RestartProtection, max_ttl: Ttl, drift: Drift) -> Self {
        VoterSettings {
            protection,
            max_ttl,
            drift,
            quorum_timeout: max_ttl.as_duration() / 4,
            topology: Topology::FixedAddress,
            is_durable: false,
            is_read_only: false,
        }
    }

    pub fn is_protected(&self) -> bool {
        self.protection == RestartProtection::Strict
    }

    /// Returns whether the client looks at the witness after a connect, and behind its votes.
    pub fn uses_witness(&self) -> bool {
        self.is_protected() && !self.is_read_only
    }

    /// Returns how long a node cannot vote after a loss. All locks that it has forgotten have ended by then,
    /// even on the clocks of their holders.
    pub(super) fn wait(&self) -> Duration {
        match self.protection {
            RestartProtection::Strict => self.max_ttl.as_duration() + self.drift.allowance(self.max_ttl),
            RestartProtection::Off => Duration::ZERO,
        }
    }

    /// Returns how long a ledger that is not clean, and has this age, still gives no votes. All keys that
    /// an earlier one has shadowed expire within `max_ttl` on the same clock, and no holder outlasts its key.
    pub fn wait_of_ledger(&self, age: Duration) -> Duration {
        match self.max_ttl.as_duration().saturating_sub(age) {
            Duration::ZERO => Duration::ZERO,
            left => left + self.drift.allowance(Ttl::from_duration(left)),
        }
    }

    /// Returns the minimum of an age on our clock. The clock of the node may be fast.
    pub(super) fn certain_age(&self, age: Duration) -> Duration {
        age.saturating_sub(self.drift.allowance(Ttl::from_duration(age)))
    }

    /// The same for an age in whole seconds, which can be one too long.
    pub(super) fn certain_uptime(&self, uptime: Duration) -> Duration {
        self.certain_age(uptime.saturating_sub(Duration::from_secs(1)))
    }
}
