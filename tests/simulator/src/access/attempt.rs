use std::hash::{Hash, Hasher};

impl Attempt {
    pub fn state(&self) -> &'static str {
        match (self.phase, &self.order) {
            (AttemptPhase::Raising, _) => "Raising",
            (AttemptPhase::Asking, Some(_)) => "Attempting in order",
            (AttemptPhase::Asking, None) => "Attempting",
        }
    }

    pub fn hash_by_node<H: Hasher>(&self, all: &mut H, each: &mut [H]) {
        let Attempt {
            value: _,
            jitter,
            round,
            possible_keys,
            goal,
            phase,
            raised_at,
            asked_again,
            order,
            in_turn,
        } = self;
        (jitter, goal, phase, asked_again, order, in_turn).hash(all);
        each.iter_mut().enumerate().for_each(|(node, hasher)| raised_at.contains(&node).hash(hasher));
        round.hash_by_node(all, each);
        possible_keys.hash_by_node(each);
    }
}

impl PossibleKeys {
    pub fn hash_by_node<H: Hasher>(&self, each: &mut [H]) {
        self.0.iter().zip(each).for_each(|(trace, node)| trace.hash(node));
    }
}
