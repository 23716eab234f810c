impl Checks {
    /// When the check was sent whose reply comes next.
    pub fn oldest_sent_at(&self) -> Option<Instant> {
        self.in_flight.front().map(|check| check.at)
    }
}
