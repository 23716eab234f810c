//! A [`Store`] removes an expired key only when a command touches it. With ever new names, none does.

use crate::protocol::store::Store;
use crate::protocol::time::Instant;

/// Small stores are not worth more frequent sweeps.
const MIN_COMMANDS: usize = 1_024;

/// Sweeps a store after as many commands as it had entries. So the cost per command is constant, and the
/// garbage is bounded by the live data.
pub(super) struct Sweeper {
    commands_left: usize,
}

impl Default for Sweeper {
    fn default() -> Self {
        Sweeper { commands_left: MIN_COMMANDS }
    }
}

impl Sweeper {
    pub(super) fn count_command(&mut self, store: &mut Store, now: Instant) {
        self.commands_left -= 1;
        if self.commands_left == 0 {
            self.commands_left = store.sweep(now).max(MIN_COMMANDS);
        }
    }
}
