use std::hash::{Hash, Hasher};

impl Session {
    /// Hashes the pending releases without their keys and values.
    pub fn hash_without_names(&self, hasher: &mut impl Hasher) {
        for PendingRelease { key: _, value: _, linger_until, until, notify } in &self.pending_releases {
            (linger_until, until, notify).hash(hasher);
        }
    }

    /// Whether no release is stored, not even an expired one.
    pub fn has_nothing(&self) -> bool {
        self.pending_releases.is_empty()
    }
}
