use crate::protocol::voter::witness::{WitnessCheck, WitnessWaits};

impl Voter {
    /// Forgets the identity of the server, so that the client cannot notice a change.
    pub fn forget_server(&mut self) {
        self.restart_check = RestartCheck::new(*self.readiness.settings());
    }

    /// Forgets which histories a replica may have copied.
    pub fn forget_histories(&mut self) {
        self.histories = SharedHistories::default();
    }

    /// Forgets that the client has seen a witness on the node.
    pub fn forget_witness(&mut self) {
        self.readiness.witness = WitnessCheck::new(*self.readiness.settings());
    }

    /// Whether the handshake is complete, and the connection has not ended.
    pub fn is_open(&self) -> bool {
        matches!(self.connection, Connection::Open(_))
    }

    /// When the check was sent whose reply comes next.
    pub fn oldest_check_sent_at(&self) -> Option<Instant> {
        let Connection::Open(open) = &self.connection else { return None };
        open.checks.oldest_sent_at()
    }

    /// Lets the node vote from this time on.
    pub fn let_vote(&mut self, from: Instant) {
        self.readiness.after_restart.from = from;
    }
}

impl Readiness {
    /// Changes from when the witness lets answers count.
    pub fn witness_waits(&mut self) -> &mut WitnessWaits {
        self.witness.waits_mut()
    }
}
