use std::hash::{Hash, Hasher};

impl Voters {
    /// Hashes what the client knows of one node.
    pub fn hash_node<H: Hasher>(&self, node: NodeIndex, hasher: &mut H) {
        // Only `connect` reads `new_remote_deployment`.
        let Voters { protection, has_seen_restart, new_remote_deployment: _, nodes } = self;
        let may_vote_early = *protection == RestartProtection::Standard && !has_seen_restart;
        (may_vote_early, &nodes[node]).hash(hasher);
    }

    /// Forgets everything about the node, as before the first connection.
    pub fn reset(&mut self, node: NodeIndex) {
        self.forget(node);
        (self.nodes[node].votes_from, self.nodes[node].youth) = (Instant::NEVER, None);
    }

    /// Forgets the identity of the server, so that the client cannot notice a change.
    pub fn forget(&mut self, node: NodeIndex) {
        self.nodes[node].restart_check.known = None;
    }

    /// Makes another process look like the known one with other data.
    pub fn overlook_restart(&mut self, node: NodeIndex, info_reply: &InfoReply) {
        let check = &mut self.nodes[node].restart_check;
        if check.is_another_process(info_reply)
            && let Some((known, _)) = &mut check.known
        {
            *known = Identity { run_id: info_reply.identity.run_id.clone(), replication_id: "former".into() };
        }
    }

    /// Lets the node vote from this time on.
    pub fn let_vote(&mut self, node: NodeIndex, from: Instant) {
        self.nodes[node].votes_from = from;
    }

    /// How many nodes there are.
    #[allow(clippy::len_without_is_empty)]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether the node had started recently when the current connection was opened.
    pub fn is_young(&self, node: NodeIndex) -> bool {
        self.nodes[node].youth.is_some()
    }
}
