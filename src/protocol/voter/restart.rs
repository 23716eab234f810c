//! Judges the process of a node after each connect. The [witness](super::witness) shows the losses of a
//! running one. Fenced locks have a [marker](crate::protocol::fencing::marker) instead of this table:
//!
//! | server after a connect | can vote for new locks |
//! |---|---|
//! | same process and data as before | as decided before |
//! | first connect, was always a master | when it has been running for `max_ttl` |
//! | first connect, data may be a copy | `max_ttl` after the promotion, or after the first client noticed it |
//! | another process or other data | `max_ttl` after the connect, however old the new process is |
//! | promoted by a Sentinel | not before `max_ttl` after the promotion |
//! | promoted behind a fixed address | 5 s later than the rows above say: see [`takeover`](super::takeover) |
//! | no `run_id` in `INFO` | `max_ttl` after each connect |
//! | no `master_replid` in `INFO`, same process as before | as after the first connect, but not earlier than decided before |
//!
//! If the operator guarantees that a node keeps all data, a restart costs no wait if `INFO` shows that the
//! node has started with its data, and has dropped no part of its log.
//!
//! A node that cannot vote for new locks can still [renew](crate::protocol::claim::held) a lock that it has
//! voted for. So a holder keeps its lock if a healthy server gets its first replica, which changes the
//! `master_replid`.

use std::time::Duration;

use super::facts::{Identity, Promotion, ServerFacts};
use super::settings::{Topology, VoterSettings};
use super::wait::{Wait, WaitCause};
use crate::protocol::time::Instant;

/// The longest backoff between a holder's attempts to connect.
pub const MAX_RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// What a client knows about the processes of one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct RestartCheck {
    settings: VoterSettings,
    known: Option<KnownServer>,
    /// The [epoch](Promotion::epoch) at the last connect.
    epoch: u64,
    /// `max_ttl` after the last failover. All locks that another master has granted have ended by then.
    after_failover: Instant,
}

/// The last server that has reported its identity.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct KnownServer {
    identity: Identity,
    met_at: Instant,
    wait: Wait,
}

impl RestartCheck {
    pub(super) fn new(settings: VoterSettings) -> Self {
        RestartCheck { settings, known: None, epoch: 0, after_failover: Instant::default() }
    }

    /// Decides when a node can vote. Must be called after each connect.
    pub(super) fn admit(&mut self, now: Instant, server: &ServerFacts, promotion: Option<Promotion>) -> Wait {
        let Some(identity) = server.identity() else {
            return Wait { from: now + self.settings.wait(), cause: WaitCause::Unidentified(server.missing) };
        };
        let mut wait = match &self.known {
            Some(known) if known.identity == identity && server.replication.id.is_some() => known.wait,
            // The operator's guarantee is about restarts with the same disk. It covers neither data that was
            // copied from another server, nor a new disk.
            _ if self.settings.is_durable && server.always_master && server.may_have_kept_data => {
                self.after_earlier_wait(Wait { from: now, cause: cause_by_age(server) })
            }
            Some(known) if known.identity != identity => {
                Wait { from: now + self.settings.wait(), cause: cause_of_change(now, known, server) }
            }
            // The first connect, or the same process without a `master_replid`: it may have other data now.
            _ if server.always_master => {
                let from = self.end_of_wait(now, server.uptime);
                self.after_earlier_wait(Wait { from, cause: cause_by_age(server) })
            }
            _ => {
                let from = self.end_of_wait(now, server.uptime.min(promotion.map(|promotion| promotion.age)));
                self.after_earlier_wait(Wait { from, cause: self.cause_of_failover(server, promotion) })
            }
        };
        // An operator can promote a former master again before it became a replica. It has the identity and
        // the age of before, but no key of the locks that the master in between has granted.
        if let Some(promotion) = promotion
            && !self.is_still_master(server, promotion.epoch)
        {
            self.after_failover = self.end_of_wait(now, Some(promotion.age));
            self.epoch = promotion.epoch;
        }
        if self.after_failover > now.max(wait.from) {
            wait = Wait { from: self.after_failover, cause: self.cause_of_failover(server, promotion) };
        }
        self.known = Some(KnownServer { identity, met_at: now, wait });
        wait
    }

    /// The data may have been lost before this connect.
    fn after_earlier_wait(&self, wait: Wait) -> Wait {
        self.known.as_ref().map_or(wait, |known| wait.or_later(known.wait))
    }

    /// Returns when data that has this age in whole seconds is old enough.
    fn end_of_wait(&self, now: Instant, age: Option<Duration>) -> Instant {
        now + self.settings.wait().saturating_sub(self.settings.certain_uptime(age.unwrap_or_default()))
    }

    /// Returns whether there was no other master since the last connect, or ever.
    ///
    /// Epoch 0 does not exclude another master: an operator can remove it from the Sentinels, and then add
    /// this server. But if this server is new, its age decides.
    fn is_still_master(&self, server: &ServerFacts, epoch: u64) -> bool {
        let is_known = self.known.as_ref().map(|known| &known.identity) == server.identity().as_ref();
        let is_new = self.settings.certain_uptime(server.uptime.unwrap_or_default()) < self.settings.wait();
        is_known && epoch == self.epoch || epoch == 0 && is_new
    }

    fn cause_of_failover(&self, server: &ServerFacts, promotion: Option<Promotion>) -> WaitCause {
        let is_after_start = promotion.is_some_and(|promotion| Some(promotion.age) < server.uptime);
        match self.settings.topology {
            Topology::Sentinels if is_after_start => WaitCause::RecentFailover,
            _ => cause_by_age(server),
        }
    }
}

fn cause_by_age(server: &ServerFacts) -> WaitCause {
    match server.uptime {
        // First, because it makes every new client wait, however old the server is.
        None => WaitCause::UnknownAge(server.missing),
        Some(_) if !server.always_master => WaitCause::MayBeCopy(server.missing),
        Some(uptime) => WaitCause::Started(uptime),
    }
}

fn cause_of_change(now: Instant, known: &KnownServer, server: &ServerFacts) -> WaitCause {
    match server.uptime {
        _ if !server.always_master => WaitCause::MayBeCopy(server.missing),
        _ if server.run_id.as_ref() == Some(&known.identity.run_id) => WaitCause::OtherHistory,
        Some(uptime) if uptime <= now.since(known.met_at) + Duration::from_secs(1) => {
            WaitCause::Restarted(uptime)
        }
        _ => WaitCause::OtherServer,
    }
}

#[cfg(test)]
#[path = "restart_tests.rs"]
mod tests;
