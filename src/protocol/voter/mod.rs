//! Decides when a node can vote: **if it has provably lost no data for `max_ttl`.** All locks that it has lost
//! have ended by then.

use self::facts::{Promotion, ServerFacts};
use self::readiness::Readiness;
use self::restart::RestartCheck;
use self::settings::VoterSettings;
use self::witness::{Look, Verdict};
use crate::protocol::time::Instant;

pub mod facts;
pub mod readiness;
pub mod restart;
pub mod settings;
pub mod wait;
pub mod witness;

/// What a client knows about one node. It is kept when the client reconnects.
#[derive(Clone, Debug, Hash)]
pub struct Voter {
    restart_check: RestartCheck,
    readiness: Readiness,
}

impl Voter {
    pub fn new(settings: VoterSettings) -> Self {
        Voter { restart_check: RestartCheck::new(settings), readiness: Readiness::new(settings) }
    }

    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Must be called after each connect.
    pub fn connected(&mut self, now: Instant, server: &ServerFacts, promotion: Option<Promotion>) {
        self.readiness.after_restart = self.restart_check.admit(now, server, promotion);
    }

    pub fn receive_look(&mut self, now: Instant, look: &Look) -> Verdict {
        self.readiness.witness.receive(now, look)
    }

    /// For nodes in memory. A real server cannot prove this, because it does not count `DEL`.
    pub fn set_never_lost_data(&mut self, has_never_lost_data: bool) {
        self.readiness.has_never_lost_data = has_never_lost_data;
    }
}

open_to_simulator!("voter.rs");
