//! Judges the [ledgers](crate::protocol::ledger) that have no verdict, on one connection.
//!
//! A verdict needs the server's statistics from *behind* the reply that has shown the ledger. Earlier ones
//! would miss the eviction that has made it new.

use super::messages::Output;
use super::witness::Look;
use crate::protocol::ledger::{Doubt, Judgment, LedgerId, Verdict};
use crate::protocol::wire::Key;

#[derive(Clone, Debug, Hash)]
pub(super) struct Verdicts {
    /// The client has `INFO`, and its protection is on.
    can_judge: bool,
    /// The client stores verdicts.
    can_store: bool,
    /// The ledgers of other replies than looks that wait for their verdict.
    unjudged: Vec<(Key, LedgerId)>,
    /// An answer waits for the next statistics.
    is_awaited: bool,
    /// By the last statistics.
    last: Verdict,
}

impl Verdicts {
    pub(super) fn new(can_judge: bool, can_store: bool) -> Self {
        Verdicts { can_judge, can_store, unjudged: Vec::new(), is_awaited: false, last: Verdict::Clean }
    }

    /// Processes an answer from the ledger of `key`. Returns whether it needs statistics.
    pub(super) fn want(&mut self, key: &Key, doubt: Doubt) -> bool {
        if doubt.is_judged || !self.can_judge {
            return false;
        }
        let is_new = |id: &LedgerId| {
            !self.unjudged.iter().any(|(other, known)| known == id && other.namespace() == key.namespace())
        };
        if let Some(id) = doubt.id.filter(is_new) {
            self.unjudged.push((key.clone(), id));
        }
        self.is_awaited = true;
        true
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns whether a look has shown a ledger whose verdict this client must store.
    pub(super) fn is_missing_in(&self, look: &Look) -> bool {
        self.can_judge && self.can_store && look.unjudged().is_some()
    }

    /// Processes a look that has asked for statistics. `None` if the server has refused it for the moment.
    pub(super) fn receive(&mut self, look: Option<&Look>, out: &mut Vec<Output>) {
        let unjudged = std::mem::take(&mut self.unjudged);
        self.is_awaited = false;
        let Some(look) = look else { return };
        self.last = look.present_verdict.unwrap_or(Verdict::Clean);
        if let Some(verdict) = look.present_verdict.filter(|_| self.can_store) {
            let own = look.unjudged().map(|id| (None, id));
            let all = own.into_iter().chain(unjudged.into_iter().map(|(key, id)| (Some(key), id)));
            out.extend(all.map(|(namespace, ledger)| Output::Store(Judgment { namespace, ledger, verdict })));
        }
    }

    /// For an answer that no longer waits.
    pub(super) fn of(&self, doubt: Doubt) -> Verdict {
        if doubt.is_judged { Verdict::Unclean } else { self.last }
    }
}
