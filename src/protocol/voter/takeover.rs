//! From when a master is the only one that clients use. Its [wait](super::restart) begins only then.
//!
//! | topology | all clients have left the former master |
//! |---|---|
//! | fixed address | [`LEFT_WITHIN`] after the first one has reached the new master: see [`successor`](super::successor) |
//! | Sentinels | before a client connects: see `node/redis/topology/discovery.rs` |
//! | Redis Cluster | [`SETTLED`] after the first one has reached the new master. Until then, no client stays |
//!
//! Renewals would pass that wait, while the lock's key expires on the former master, and a client there takes
//! it. So a former replica also renews nothing until then. A master that has restarted from its own snapshot
//! does: its former process is gone.

use std::time::Duration;

use super::facts::{Identity, Promotion};
use super::messages::{Departure, Greeting};
use super::settings::{Topology, VoterSettings};
use super::successor::LEFT_WITHIN;
use crate::protocol::time::Instant;

/// How long a server that Sentinels or a cluster name must have been the master before a client uses it. By
/// then, all clients have left the former master.
pub const SETTLED: Duration = Duration::from_secs(2);

/// What a former master means for one connection. The default is that there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Takeover {
    /// Counted from when all clients have left the former master.
    pub(super) promotion: Option<Promotion>,
    /// When the waits of plain and fenced locks can begin.
    pub(super) waits_from: Instant,
    pub(super) renews_from: Instant,
}

/// The last promoted master of a cluster that could not store the time, and when this client first met it.
pub(super) type FirstMet = Option<(Identity, Instant)>;

impl Takeover {
    /// Fails if the client must not use the server yet.
    pub(super) fn of(
        now: Instant,
        greeting: &Greeting,
        settings: &VoterSettings,
        first_met: &mut FirstMet,
    ) -> Result<Takeover, Departure> {
        let Greeting { server, promotion, .. } = greeting;
        let is_heir = settings.is_protected() && server.replication.former_id.is_some();
        match (settings.topology, server.promoted()) {
            (Topology::FixedAddress, _) if is_heir => {
                let age = promotion.map_or(Duration::ZERO, |promotion| promotion.age);
                let waits_from = now + LEFT_WITHIN.saturating_sub(age);
                Ok(Takeover {
                    promotion: promotion
                        .map(|promotion| Promotion { age: age.saturating_sub(LEFT_WITHIN), ..promotion }),
                    waits_from,
                    renews_from: if server.has_never_replicated { Instant::default() } else { waits_from },
                })
            }
            (Topology::Cluster, Some(identity)) => {
                let known = promotion.unwrap_or_else(|| {
                    first_met.take_if(|(known, _)| *known != identity);
                    Promotion { age: now.since(first_met.get_or_insert((identity, now)).1), epoch: 0 }
                });
                let too_early =
                    if promotion.is_some() { Departure::JustPromoted } else { Departure::Undated };
                let age = known.age.checked_sub(SETTLED).ok_or(too_early)?;
                Ok(Takeover { promotion: Some(Promotion { age, ..known }), ..Takeover::default() })
            }
            // It may have been promoted just before each connect. The only master of a cluster is exempt: its
            // predecessor has voted for it, and so knows of the failover.
            (Topology::Cluster, None) if server.run_id.is_none() && !greeting.is_only_master => {
                Ok(Takeover { promotion: None, waits_from: now + SETTLED, renews_from: now + SETTLED })
            }
            _ => Ok(Takeover { promotion: *promotion, ..Takeover::default() }),
        }
    }
}
