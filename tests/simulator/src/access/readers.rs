impl Readers {
    /// The readers that have not expired.
    pub fn values(&self, now: Instant) -> impl Iterator<Item = &Value> {
        self.0.iter().filter(move |(_, end)| now < **end).map(|(value, _)| value)
    }
}
