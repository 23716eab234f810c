//! The Sentinels in the address of a node: how many they are, and what they report.
//!
//! Sentinels find each other through their master. Those that start with another master form a separate
//! group, which reports only its own size. So the address is the only evidence that more Sentinels exist.

use std::collections::{BTreeMap, BTreeSet};

use crate::node::facts::{SentinelFacts, SentinelGroup, SentinelOpinion};
use crate::protocol::text::printable;

/// The latest state of each listed address.
#[derive(Clone, Default)]
pub(crate) struct ListedSentinels(BTreeMap<String, State>);

#[derive(Clone)]
enum State {
    /// It has neither answered nor failed yet.
    Unheard,
    /// Contains the reason.
    Silent(String),
    Answered(SentinelView),
}

/// What one Sentinel reports.
#[derive(Clone)]
pub(crate) struct SentinelView {
    pub(crate) id: String,
    pub(crate) master: String,
    pub(crate) is_master_down: bool,
    /// The ids of the other Sentinels that it knows. Empty if the user may not ask.
    pub(crate) peers: Vec<String>,
    pub(crate) group: SentinelGroup,
}

impl SentinelView {
    /// During a failover, one group names two masters, but its members know each other. One direction is not
    /// enough: a Sentinel remembers those that have left its group.
    fn is_in_group_of(&self, other: &SentinelView) -> bool {
        self.id == other.id
            || self.master == other.master
            || self.peers.contains(&other.id) && other.peers.contains(&self.id)
    }
}

impl ListedSentinels {
    pub(crate) fn new<'a>(addresses: impl IntoIterator<Item = &'a str>) -> Self {
        ListedSentinels(addresses.into_iter().map(|address| (address.to_owned(), State::Unheard)).collect())
    }

    /// Records the answer at a listed address, or why there was none.
    pub(crate) fn record(&mut self, address: &str, view: Result<SentinelView, &str>) {
        let state = view.map_or_else(|reason| State::Silent(reason.to_owned()), State::Answered);
        self.0.insert(address.to_owned(), state);
    }

    pub(crate) fn contains(&self, address: &str) -> bool {
        self.0.contains_key(address)
    }

    /// Returns whether each address has answered or failed.
    pub(crate) fn are_heard(&self) -> bool {
        !self.0.values().any(|state| matches!(state, State::Unheard))
    }

    /// Returns the number of Sentinels. Two addresses count as one only while both report the same id.
    pub(crate) fn count(&self) -> usize {
        let ids: BTreeSet<_> = self.views().map(|(_, view)| &view.id).collect();
        self.0.len() - self.views().count() + ids.len()
    }

    pub(crate) fn facts(&self) -> SentinelFacts {
        let mut facts = SentinelFacts {
            separate_groups: self.separate_groups(),
            shared_ids: self.shared_ids(),
            listed: self.count(),
            ..SentinelFacts::default()
        };
        for (sentinel, state) in self.0.clone() {
            match state {
                State::Unheard => facts.silent.push((sentinel, "no reply yet".to_owned())),
                State::Silent(reason) => facts.silent.push((sentinel, reason)),
                State::Answered(SentinelView { id, master, is_master_down, group, .. }) => {
                    facts.opinions.push(SentinelOpinion { sentinel, id, master, is_master_down, group });
                }
            }
        }
        facts
    }

    /// Returns a message for each id that several addresses report.
    pub(crate) fn shared_ids(&self) -> Vec<String> {
        let mut by_id = BTreeMap::<&str, Vec<&str>>::new();
        for (address, view) in self.views() {
            by_id.entry(&view.id).or_default().push(address);
        }
        by_id.retain(|_, addresses| addresses.len() > 1);
        let messages = by_id.iter().map(|(id, addresses)| {
            let addresses = addresses.join(", ");
            format!(
                "the Sentinels {addresses} have the same id (myid {}), so they count as one",
                printable(id)
            )
        });
        messages.collect()
    }

    /// If the Sentinels belong to separate groups, returns which master each of them names.
    fn separate_groups(&self) -> Option<String> {
        if self.views().all(|(_, one)| self.views().all(|(_, other)| one.is_in_group_of(other))) {
            return None;
        }
        let named = self.views().map(|(address, view)| format!("{address} names {}", view.master));
        Some(named.collect::<Vec<_>>().join(", "))
    }

    fn views(&self) -> impl Iterator<Item = (&String, &SentinelView)> {
        self.0.iter().filter_map(|(address, state)| match state {
            State::Answered(view) => Some((address, view)),
            State::Unheard | State::Silent(_) => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character of `peers` is an id.
    fn view(id: &str, master: &str, peers: &str) -> SentinelView {
        let peers = peers.chars().map(String::from).collect();
        SentinelView {
            id: id.to_owned(),
            master: master.to_owned(),
            is_master_down: false,
            peers,
            group: SentinelGroup::default(),
        }
    }

    #[test]
    fn addresses_count_as_one_only_with_the_same_id() {
        let mut listed = ListedSentinels::new(["a", "b", "c"]);
        for (address, id, count) in
            [("a", Some("1"), 3), ("b", Some("1"), 2), ("c", Some("2"), 2), ("b", None, 3)]
        {
            listed.record(address, id.map(|id| view(id, "m", "")).ok_or("timed out"));
            assert_eq!(listed.count(), count, "{address} {id:?}");
        }
    }

    #[test]
    fn strangers_with_different_masters_are_separate_groups() {
        for (story, other, is_separate) in [
            ("it has just started", view("2", "m", ""), false),
            ("a failover", view("2", "n", "1"), false),
            ("a failover, seen at two addresses", view("1", "n", "2"), false),
            ("it has left the group", view("2", "n", "3"), true),
            ("it was never in the group", view("3", "n", ""), true),
        ] {
            let mut listed = ListedSentinels::new(["a", "b", "c"]);
            listed.record("a", Ok(view("1", "m", "2")));
            listed.record("b", Ok(other));
            let expected = is_separate.then_some("a names m, b names n");
            assert_eq!(listed.separate_groups().as_deref(), expected, "{story}");
        }
    }
}
