use std::hash::{Hash, Hasher};

impl MarkerRecovery {
    /// Hashes the state without the name of the client.
    pub fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        let MarkerRecovery {
            // These follow from the scope, and never change.
            key: _,
            quorum: _,
            shared_config: _,
            drift: _,
            forgets_use: _,
            timeout: _,
            quorum_timeout: _,
            // This names the client.
            nonces: _,
            clock_rule,
            rounds,
            nodes,
            foreign_locks,
            new_from,
            was_in_use,
            opening,
        } = self;
        (clock_rule, rounds, new_from, was_in_use, opening).hash(all);
        for (state, node) in nodes.iter().zip(foreign_locks).zip(each) {
            state.hash(node);
        }
    }

    /// For a planted mistake: skips the second question to the nodes of a new namespace.
    ///
    /// That question matters only to a client that has not seen the namespace in use. Random histories have too few of them, so each
    /// client forgets this, like a new process.
    pub fn ask_only_once(&mut self, actions: &mut [Action]) {
        self.was_in_use = false;
        let Some(opening) = self.opening.as_mut().filter(|opening| opening.intent == Intent::Read) else {
            return;
        };
        opening.intent = Intent::MarkInUse;
        for action in actions {
            if let Action::Send { round, command: Command::CheckMarker { intent, .. }, .. } = action
                && *round == opening.answers.id()
            {
                *intent = Intent::MarkInUse;
            }
        }
    }
}
