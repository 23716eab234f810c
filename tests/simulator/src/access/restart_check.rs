use std::hash::{Hash, Hasher};

impl Voters {
    /// Hashes what the client knows of one node.
    pub fn hash_node<H: Hasher>(&self, node: NodeIndex, hasher: &mut H) {
        let Voters { protection, nodes } = self;
        (protection, &nodes[node]).hash(hasher);
    }

    /// Forgets everything about the node, as before the first connection.
    pub fn reset(&mut self, node: NodeIndex) {
        self.forget(node);
        self.nodes[node].after_restart = Instant::NEVER;
    }

    /// Forgets the identity of the server, so that the client cannot notice a change.
    pub fn forget(&mut self, node: NodeIndex) {
        self.nodes[node].restart_check.known = None;
    }

    /// Forgets that the client has seen a witness on the node.
    pub fn forget_witness(&mut self, node: NodeIndex) {
        let Voter { restart_check, witness, .. } = &mut self.nodes[node];
        *witness = WitnessCheck::new(restart_check.wait, restart_check.drift);
    }

    /// Lets the node vote from this time on.
    pub fn let_vote(&mut self, node: NodeIndex, from: Instant) {
        self.nodes[node].after_restart = from;
    }
}
