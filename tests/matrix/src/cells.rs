//! The cells of the matrix. None may have two holders.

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
    PowerFailure,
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
    OtherNamespace,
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
    (PowerFailure, INDEPENDENT),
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

/// A cell that gives two holders on purpose, to show that the matrix finds an overlap.
pub(crate) const PLANTED: Cell = Cell(OneServer, OtherNamespace);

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
    Cell(OneServer, PowerFailure),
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
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{:?}/{:?}", self.0, self.1))
    }
}
