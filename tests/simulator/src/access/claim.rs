use std::hash::{Hash, Hasher};

impl Claim {
    /// The name of the state. There are more states than [phases](Claim::phase).
    pub fn state(&self) -> &'static str {
        match &self.progress.state {
            ClaimState::Pausing { .. } => "Pausing",
            ClaimState::Waiting { .. } => "Waiting",
            ClaimState::Attempting(attempt) => attempt.state(),
            ClaimState::Inspecting { .. } => "Inspecting",
            ClaimState::Held(held) if held.is_extending() => "WaitingExtension",
            ClaimState::Held(_) => "Held",
            ClaimState::Lost { released: false, .. } => "Lost",
            ClaimState::Lost { .. } => "Lost, released",
            ClaimState::Releasing { .. } => "Releasing",
            ClaimState::Ended(_) => "Ended",
        }
    }

    /// The last round of a lock that was won.
    pub fn newest_round(&self) -> Option<RoundId> {
        self.held().map(|held| held.last_round().id())
    }

    pub fn is_reader(&self) -> bool {
        self.key.is_shared()
    }

    /// The kind of lock. For a fenced lock, it contains the fencing tokens that this claim has seen. The next claim of the client
    /// needs them.
    pub fn kind(&self) -> &LockKind {
        &self.progress.kind
    }

    /// Hashes the claim without its value, and without the settings, which all claims share.
    pub fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        self.progress.hash_by_node(all, each);
    }
}

/// For the search, which skips worlds that it has already seen. `config` is left out, because all claims have the same one.
impl Hash for Claim {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Claim { key, signature, config: _, progress } = self;
        (key, signature, progress).hash(hasher);
    }
}

impl Progress {
    pub fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        let Progress { kind, state, retry, rounds } = self;
        (kind, rounds).hash(all);
        retry.hash_by_node(all, each);
        std::mem::discriminant(state).hash(all);
        match state {
            ClaimState::Pausing { until, next } => (until, next).hash(all),
            ClaimState::Waiting { until } => until.hash(all),
            ClaimState::Attempting(attempt) => attempt.hash_by_node(all, each),
            ClaimState::Inspecting { round, reason, jitter } => {
                jitter.hash(all);
                round.hash_by_node(all, each);
                std::mem::discriminant(reason).hash(all);
                if let InspectReason::AttemptFailed(failed) = reason {
                    failed.hash_by_node(all, each);
                }
            }
            ClaimState::Held(held) => held.hash_by_node(all, each),
            ClaimState::Lost { held, released } => {
                released.hash(all);
                held.hash_by_node(all, each);
            }
            ClaimState::Releasing { round, held } => {
                round.hash_by_node(all, each);
                held.hash_by_node(all, each);
            }
            ClaimState::Ended(held) => {
                held.is_some().hash(all);
                held.iter().for_each(|held| held.hash_by_node(all, each));
            }
        }
    }
}
