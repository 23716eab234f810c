//! Recognizes the only loss that the protocol may report while a majority of the nodes has the key.
//!
//! A holder counts a node as lacking its key until a majority confirms its newest round. Late answers to an
//! earlier round renew the lock, but clear no node: stories 95 and 96 show how that would hide a deletion. So
//! if a repaired key carries such a renewal, and another key expires, the holder stops too early.
//!
//! This module judges by what the nodes have really replied, and never reads the holder's own list.

use std::collections::{BTreeMap, BTreeSet};

use super::world::Note;
use crate::protocol::event::Notice;
use crate::protocol::quorum::Quorum;
use crate::protocol::round::RoundId;
use crate::protocol::wire::{Command, NodeIndex};

/// What has happened to the keys of one client since it won its lock.
#[derive(Clone, Debug, Default)]
pub struct KeyHistory {
    /// The nodes that have lacked the key at some time.
    lacked: BTreeSet<NodeIndex>,
    /// Those of them that no timely renewal has cleared.
    suspects: BTreeMap<NodeIndex, Suspect>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Suspect {
    /// The last round in which the node had no key and set none. This round does not clear it.
    missing_in: Option<RoundId>,
    has_seen_late_renewal: bool,
}

impl KeyHistory {
    /// Records a note about this client.
    pub fn record(&mut self, note: &Note) {
        match *note {
            Note::Told { notice: Notice::Won, .. } => *self = KeyHistory::default(),
            Note::Lacked { node, round, is_missing, .. } => {
                self.lacked.insert(node);
                self.suspects.entry(node).or_default().missing_in = is_missing.then_some(round);
            }
            // The reply can be lost, so the holder must assume that this command finds no key.
            Note::Sent { node, command: Command::Extend { restore_missing: true, .. }, .. }
                if self.lacked.contains(&node) =>
            {
                self.suspects.entry(node).or_default();
            }
            Note::Renewed { is_late: true, .. } => {
                for suspect in self.suspects.values_mut() {
                    suspect.has_seen_late_renewal = true;
                }
            }
            Note::Renewed { is_late: false, round, .. } => {
                self.suspects.retain(|_, suspect| suspect.missing_in == Some(round));
                for suspect in self.suspects.values_mut() {
                    suspect.has_seen_late_renewal = false;
                }
            }
            _ => {}
        }
    }

    /// Whether the holder may report its keys as gone, although the nodes in `with_key` have them now.
    pub fn excuses_loss(&self, quorum: Quorum, with_key: &[NodeIndex]) -> bool {
        let was_repaired_before_late_renewal =
            |node| self.suspects.get(node).is_some_and(|suspect| suspect.has_seen_late_renewal);
        with_key.len() >= quorum.majority()
            && self.suspects.len() > quorum.tolerated_failures()
            && with_key.iter().any(was_repaired_before_late_renewal)
    }
}
