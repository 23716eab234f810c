//! The questions before a connection carries commands, so that `connect` knows how long the node must wait.
//! An old master with an intact witness and a verdict gets none.

use super::facts::{Missing, Promotion};
use super::messages::{Check, CheckReply, Greeting, Output};
use super::settings::Topology;
use super::verdicts::Verdicts;
use super::witness::WitnessCheck;
use crate::protocol::time::Instant;

#[derive(Clone, Debug, Hash)]
pub(super) struct Handshake {
    /// With the replies so far.
    pub(super) greeting: Greeting,
    needs_look: bool,
    needs_date: bool,
}

impl Handshake {
    pub(super) fn begin(
        now: Instant,
        greeting: Greeting,
        witness: &WitnessCheck,
        out: &mut Vec<Output>,
    ) -> Self {
        let (mut needs_look, mut needs_date) = (false, false);
        if let Some(look) = &greeting.look {
            let replacement = look.replacement(witness.judge(now, look));
            let has_young_part =
                [greeting.server.uptime, look.age()].into_iter().flatten().any(|age| witness.is_young(age));
            // Lets the wait of fenced locks run together with that of plain ones: see `marker.lua`.
            needs_date = (replacement.is_some() || has_young_part) && greeting.server.always_master;
            let could_learn = witness.could_skip_wait(look) || look.unjudged().is_some();
            needs_look =
                replacement.is_some() || could_learn && greeting.server.missing != Some(Missing::Info);
            out.extend(needs_look.then_some(Output::Ask(Check::Look { replacement, is_full: true })));
        }
        needs_date |=
            greeting.server.promoted().is_some() && witness.settings().topology != Topology::Sentinels;
        out.extend(needs_date.then_some(Output::DateMaster));
        Handshake { greeting, needs_look, needs_date }
    }

    /// If the server refuses the witness, the handshake has no look, and the first vote reports the refusal.
    pub(super) fn receive_look(&mut self, reply: CheckReply, out: &mut Vec<Output>) {
        self.needs_look = false;
        self.greeting.look = reply.into_look();
        Verdicts::new(true, true).receive(self.greeting.look.as_ref(), out);
    }

    pub(super) fn receive_date(&mut self, promotion: Option<Promotion>) {
        self.needs_date = false;
        if self.greeting.server.promoted().is_some() {
            self.greeting.promotion = promotion;
        }
    }

    pub(super) fn is_complete(&self) -> bool {
        !self.needs_look && !self.needs_date
    }
}
