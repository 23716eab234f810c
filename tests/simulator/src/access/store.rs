use std::hash::{Hash, Hasher};

impl Store {
    /// Sets the largest fencing token of the node to the largest possible number.
    pub fn corrupt_tokens(&mut self, key: &Key) {
        let marker = self.markers.entry(key.namespace().into()).or_default();
        (marker.high_water, marker.floor) = (FencingToken::LAST, FencingToken::LAST);
    }

    /// Removes the last fencing token of a lock.
    pub fn evict_counter(&mut self, key: &Key) {
        self.counters.remove(key);
    }

    pub fn has_shadow(&self, key: &Key) -> bool {
        self.entries.get(key).is_some_and(|entry| entry.stored != Stored::Key)
    }

    /// Takes an evicted set of readers as an empty one.
    pub fn assume_no_readers(&mut self, key: &Key) {
        self.readers.entry(key.clone()).or_default();
    }

    /// Lets clients judge each ledger again.
    pub fn forget_verdicts(&mut self) {
        self.ledgers.values_mut().for_each(|header| header.verdict = None);
    }

    /// Whether the node has a record that the namespace of a key is in use.
    pub fn is_in_use(&self, key: &Key) -> bool {
        self.markers.get(key.namespace()).is_some_and(|marker| marker.is_in_use)
    }

    /// Whether the marker of a key's namespace has a nonce.
    pub fn is_waiting(&self, key: &Key) -> bool {
        self.markers.get(key.namespace()).is_some_and(Marker::is_waiting)
    }

    /// The value and the expiry of each key, including expired keys that [`Store::forget_what_is_over`] has not removed.
    pub fn entries(&self) -> impl Iterator<Item = (&Value, Instant)> {
        self.entries.values().map(|entry| (&entry.value, entry.expires_at))
    }

    /// The value of each key. Instead of the common value of readers, their own values.
    pub fn holders(&self, now: Instant) -> impl Iterator<Item = (&Key, &Value)> {
        self.keys(now).flat_map(move |(key, value)| {
            let readers = self.readers.get(key).filter(|_| value.as_bytes() == READERS);
            let own = readers.is_none().then_some(value);
            let readers =
                readers.into_iter().flat_map(move |readers| readers.values(self.precision.read(now)));
            own.into_iter().chain(readers).map(move |value| (key, value))
        })
    }

    /// The token that the next one must exceed, and the largest token that this node accepted for the resource.
    pub fn counters(&mut self, time: Instant, key: &Key) -> (FencingToken, Option<FencingToken>) {
        let counter = self.counter(self.precision.read(time), key);
        (counter, self.counters.get(key).map(|counter| counter.fence))
    }

    /// Accepts a token without any check.
    pub fn accept_anyway(&mut self, time: Instant, key: &Key, fence: FencingToken) {
        self.accept(self.precision.read(time), key, fence);
    }

    /// The largest token that was accepted in the namespace of a key.
    pub fn high_water(&mut self, key: &Key) -> FencingToken {
        self.marker(key).high_water
    }

    /// Hashes the fencing tokens and the records of namespaces. They contain no names of clients.
    pub fn hash_strict_part<H: Hasher>(&self, hasher: &mut H) {
        (&self.counters, &self.markers).hash(hasher);
    }

    /// Removes expired keys, as the next command for each of them would.
    pub fn forget_what_is_over(&mut self, now: Instant) {
        let precision = self.precision;
        self.entries.retain(|_, entry| !precision.is_over(now, entry.expires_at));
    }

    /// When each key ends at the node. With [`Precision::Milliseconds`], this can be a millisecond after its expiry.
    pub fn ends(&self) -> impl Iterator<Item = Instant> {
        let longer = match self.precision {
            Precision::Exact | Precision::Early => Duration::ZERO,
            Precision::Milliseconds => Duration::from_millis(1),
        };
        self.entries.values().map(move |entry| entry.expires_at + longer)
    }
}
