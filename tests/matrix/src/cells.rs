//! The cells of the matrix, and the exceptions that the manual allows.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deployment {
    OneServer,
    ThreeServers,
    /// A master and its replica behind an address that moves like a DNS name: open connections stay where they are.
    MovingAddress,
    Sentinel,
    ClusterOneVote,
    ClusterThreeVotes,
    /// Three servers of `deploy/redis-cluster`, with the addresses and the login of its README.
    Shipped,
}

/// `events.rs` and `shipped.rs` describe them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Restart,
    RestartStrict,
    PowerFailure,
    PowerFailureStrict,
    DurableRestart,
    RollingRestart,
    SlowRollingRestart,
    MajorityRestart,
    LogRewrite,
    PasswordRotation,
    DownAndRestart,
    DownAndEmptyRestart,
    OneStaysDown,
    StartWithOneDown,
    ShortLivedClients,
    Stalls,
    PausedWrites,
    Distance,
    PlannedFailover,
    LosslessFailover,
    UnplannedFailover,
    Reshard,
    InterruptedMigration,
    AtomicMigration,
    MoreMasters,
    FewerMasters,
    ScriptFlush,
    SentinelReset,
    PatternSubscriber,
    ReplaceServer,
    AddServers,
    ChangeMaxTtl,
}

use Deployment::*;
use Event::*;

/// All but `Shipped`, whose servers accept no administrative command.
const DEPLOYMENTS: &[Deployment] =
    &[OneServer, ThreeServers, MovingAddress, Sentinel, ClusterOneVote, ClusterThreeVotes];
const INDEPENDENT: &[Deployment] = &[OneServer, ThreeServers];
const REPLICATED: &[Deployment] = &[MovingAddress, Sentinel, ClusterOneVote, ClusterThreeVotes];
const CLUSTERS: &[Deployment] = &[ClusterOneVote, ClusterThreeVotes];

/// Each event, and where it applies. The longest ones start first.
pub(crate) const EVENTS: &[(Event, &[Deployment])] = &[
    (ChangeMaxTtl, INDEPENDENT),
    (PasswordRotation, &[Shipped]),
    (ReplaceServer, INDEPENDENT),
    (AddServers, INDEPENDENT),
    (UnplannedFailover, REPLICATED),
    (PlannedFailover, REPLICATED),
    (LosslessFailover, &[MovingAddress]),
    (Restart, DEPLOYMENTS),
    (RestartStrict, DEPLOYMENTS),
    (PowerFailure, INDEPENDENT),
    (PowerFailureStrict, INDEPENDENT),
    (ShortLivedClients, DEPLOYMENTS),
    (DurableRestart, DEPLOYMENTS),
    (DurableRestart, &[Shipped]),
    (MajorityRestart, &[Shipped]),
    (LogRewrite, &[Shipped]),
    (RollingRestart, &[ThreeServers, Shipped]),
    (SlowRollingRestart, &[ThreeServers]),
    (DownAndRestart, &[ThreeServers]),
    (DownAndEmptyRestart, &[ThreeServers]),
    (OneStaysDown, &[ThreeServers]),
    (StartWithOneDown, &[ThreeServers]),
    (Stalls, INDEPENDENT),
    (PausedWrites, DEPLOYMENTS),
    (Distance, INDEPENDENT),
    (Reshard, CLUSTERS),
    (InterruptedMigration, CLUSTERS),
    (AtomicMigration, CLUSTERS),
    (MoreMasters, CLUSTERS),
    (FewerMasters, CLUSTERS),
    (SentinelReset, &[Sentinel]),
    (ScriptFlush, DEPLOYMENTS),
    (PatternSubscriber, DEPLOYMENTS),
];

/// The short form: each deployment, with the events that move or lose its keys.
pub(crate) const SHORT: &[Cell] = &[
    Cell(Shipped, PasswordRotation),
    Cell(ClusterThreeVotes, MoreMasters),
    Cell(ClusterThreeVotes, UnplannedFailover),
    Cell(OneServer, ReplaceServer),
    Cell(Sentinel, PlannedFailover),
    Cell(ClusterOneVote, Reshard),
    Cell(ClusterOneVote, Restart),
    Cell(MovingAddress, PlannedFailover),
    Cell(MovingAddress, LosslessFailover),
    Cell(Shipped, MajorityRestart),
    Cell(ThreeServers, Restart),
    Cell(ThreeServers, OneStaysDown),
    Cell(OneServer, PowerFailureStrict),
    Cell(OneServer, PowerFailure),
];

/// The cells in which a guard from before the restart may overlap a later one. A fenced store must still reject its holder.
///
/// In all of them, every node starts without data and `restart_protection` is `standard`. That is the exception of
/// docs/guarantees.md#restarts-and-failover, and for fenced locks that of
/// docs/guarantees.md#fencing-tokens. Adding a cell here is no fix.
///
/// No event causes the other documented exceptions:
///
/// * docs/guarantees.md: `FLUSHALL`, `FLUSHDB`, `SWAPDB`, `DEL`, eviction, a snapshot, a clock that jumps, a node that becomes a
///   replica and a master again on an open connection, a node that is replaced by a running server.
/// * docs/cluster.md: `CLUSTER FAILOVER TAKEOVER` in a partition, a slot that moves without its keys.
/// * docs/servers.md: a proxy that switches an open connection to another server.
/// * docs/operations.md: a skipped step in a change of the servers or of `max_ttl`.
const EXCEPTIONS: &[Cell] = &[
    Cell(OneServer, Restart),
    Cell(MovingAddress, Restart),
    Cell(Sentinel, Restart),
    Cell(OneServer, PowerFailure),
    Cell(ThreeServers, PowerFailure),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell(pub(crate) Deployment, pub(crate) Event);

impl Cell {
    pub(crate) fn all() -> impl Iterator<Item = Cell> {
        EVENTS.iter().flat_map(|(event, deployments)| deployments.iter().map(|each| Cell(*each, *event)))
    }

    /// How many of `--jobs` the cell takes. With its [parts](crate::shipped::PARTS), the load of the shipped
    /// servers needs up to a quarter of a core. With much less, it renews too late after a restart.
    pub(crate) fn jobs(self) -> usize {
        if self.0 == Shipped { 3 } else { 1 }
    }

    pub(crate) fn has_exception(self) -> bool {
        EXCEPTIONS.contains(&self)
    }

    /// Whether the masters have `appendfsync always`.
    pub(crate) fn is_durable(self) -> bool {
        self.0 == Shipped
            || matches!(
                self.1,
                DurableRestart
                    | RollingRestart
                    | SlowRollingRestart
                    | DownAndRestart
                    | OneStaysDown
                    | ShortLivedClients
            )
    }

    /// Whether the holder must keep each of its locks, and stay the leader.
    pub(crate) fn keeps_locks(self) -> bool {
        match self.1 {
            Stalls | PausedWrites | Distance => true,
            ShortLivedClients => false,
            _ => self.is_durable() && matches!(self.0, OneServer | ThreeServers | Shipped),
        }
    }

    pub(crate) fn is_strict(self) -> bool {
        matches!(self.1, RestartStrict | PowerFailureStrict)
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{:?}/{:?}", self.0, self.1))
    }
}
