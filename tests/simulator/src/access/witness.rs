impl WitnessCheck {
    pub fn waits_mut(&mut self) -> &mut WitnessWaits {
        &mut self.waits
    }
}
