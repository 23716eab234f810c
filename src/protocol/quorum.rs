//! Counts votes. The majority is computed from the *configured* nodes, and a vote is decided as soon as
//! missing answers cannot change it.

/// The number of configured nodes, and the majority that follows from it.
///
/// The number of reachable nodes is never used. Otherwise, two clients on two sides of a network partition
/// could both win.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Quorum {
    nodes: usize,
}

impl Quorum {
    /// Creates a quorum for this number of nodes.
    ///
    /// # Panics
    ///
    /// If there are no nodes.
    pub fn of(nodes: usize) -> Self {
        assert!(nodes > 0, "a quorum needs at least one node");
        Quorum { nodes }
    }

    /// Returns the number of configured nodes, N.
    pub fn nodes(self) -> usize {
        self.nodes
    }

    /// Returns the majority, q: `N / 2 + 1`. Any two majorities have a node in common.
    pub fn majority(self) -> usize {
        self.nodes / 2 + 1
    }

    /// Returns how many nodes can fail while the others are still a majority: `N - q`.
    pub fn tolerated_failures(self) -> usize {
        self.nodes - self.majority()
    }

    /// Returns when a majority can vote, if `voting` nodes can do so already, and others at these times.
    /// `None` if there is a majority already, or if too few nodes wait.
    pub fn completed_at<T: Ord>(self, voting: usize, times: impl IntoIterator<Item = T>) -> Option<T> {
        let last = self.majority().checked_sub(voting + 1)?;
        let mut times: Vec<T> = times.into_iter().collect();
        times.sort_unstable();
        times.into_iter().nth(last)
    }

    /// Decides the vote as soon as the missing votes cannot change the result.
    pub fn decide(self, tally: Tally) -> Decision {
        if tally.granted >= self.majority() {
            Decision::Won
        } else if tally.refused() > self.tolerated_failures() {
            Decision::Failed
        } else {
            Decision::Pending
        }
    }
}

/// The vote of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    Granted,
    Denied,
    /// The node did not answer, or cannot vote. It may have executed the command anyway.
    Unknown,
}

/// The votes so far. All other nodes are pending.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub granted: usize,
    pub denied: usize,
    pub unknown: usize,
}

impl Tally {
    pub fn count(&mut self, vote: Vote) {
        match vote {
            Vote::Granted => self.granted += 1,
            Vote::Denied => self.denied += 1,
            Vote::Unknown => self.unknown += 1,
        }
    }

    /// Returns the votes that cannot become [`Granted`](Vote::Granted) any more.
    pub fn refused(self) -> usize {
        self.denied + self.unknown
    }
}

impl FromIterator<Vote> for Tally {
    fn from_iter<I: IntoIterator<Item = Vote>>(votes: I) -> Self {
        let mut tally = Tally::default();
        votes.into_iter().for_each(|vote| tally.count(vote));
        tally
    }
}

/// The result of a vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Missing votes can still change the result.
    Pending,
    /// A majority has granted.
    Won,
    /// A majority is no longer possible.
    Failed,
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::prop_assert_eq;
    use proptest::sample::select;

    use super::*;
    use crate::tests::random;

    #[test]
    fn majority_is_more_than_half_of_the_nodes() {
        for (nodes, majority, spare) in
            [(1, 1, 0), (2, 2, 0), (3, 2, 1), (4, 3, 1), (5, 3, 2), (6, 4, 2), (7, 4, 3)]
        {
            let quorum = Quorum::of(nodes);
            assert_eq!((quorum.majority(), quorum.tolerated_failures()), (majority, spare), "N = {nodes}");
        }
    }

    #[test]
    fn vote_is_decided_when_missing_votes_cannot_change_it() {
        use Decision::*;
        for (nodes, granted, denied, unknown, decision) in [
            (1, 0, 0, 0, Pending),
            (1, 1, 0, 0, Won),
            (1, 0, 1, 0, Failed),
            (1, 0, 0, 1, Failed),
            (2, 1, 0, 0, Pending),
            (2, 1, 1, 0, Failed), // exactly half denied: with an even number of nodes, this is final
            (2, 2, 0, 0, Won),
            (3, 1, 1, 0, Pending),
            (3, 2, 0, 0, Won), // the third vote is not needed
            (3, 1, 1, 1, Failed),
            (4, 2, 1, 0, Pending),
            (4, 2, 2, 0, Failed),
            (4, 3, 0, 0, Won),
            (5, 2, 1, 1, Pending),
            (5, 2, 2, 1, Failed),
            (5, 3, 1, 1, Won),
        ] {
            let tally = Tally { granted, denied, unknown };
            assert_eq!(Quorum::of(nodes).decide(tally), decision, "N = {nodes}, {tally:?}");
        }
    }

    #[test]
    fn early_decision_equals_the_decision_of_all_votes() {
        let vote = select(vec![Vote::Granted, Vote::Denied, Vote::Unknown]);
        random::check(2048, &vec(vote, 1..10), |votes| {
            let quorum = Quorum::of(votes.len());
            let yes = |votes: &[Vote]| votes.iter().filter(|vote| **vote == Vote::Granted).count();
            let is_majority = |yes: usize| 2 * yes > votes.len();
            let by_all = if is_majority(yes(&votes)) { Decision::Won } else { Decision::Failed };
            for heard in 0..=votes.len() {
                let (so_far, missing) = (yes(&votes[..heard]), votes.len() - heard);
                let is_open = !is_majority(so_far) && is_majority(so_far + missing);
                let decision = quorum.decide(votes[..heard].iter().copied().collect());
                prop_assert_eq!(
                    decision,
                    if is_open { Decision::Pending } else { by_all },
                    "after {}",
                    heard
                );
            }
            Ok(())
        });
    }

    /// Guarantee: One holder
    #[test]
    fn two_majorities_share_a_node() {
        for nodes in 1..=9 {
            let quorum = Quorum::of(nodes);
            assert!(2 * quorum.majority() > nodes, "N = {nodes}");
            assert!(
                2 * (quorum.majority() - 1) <= nodes,
                "N = {nodes}: the majority is larger than it needs to be"
            );
        }
    }
}
