//! What an attempt to connect is doing. Calls fail before a slow attempt ends, and their errors name this step.

use std::sync::{Arc, Mutex};

use crate::system::sync::lock;

/// What an attempt to connect waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Discovery,
    Lookup,
    Tcp,
    #[cfg(feature = "tls")]
    Tls,
    Login,
    Reply,
}

impl Step {
    pub(super) fn in_words(self) -> &'static str {
        match self {
            Step::Discovery => "discovering the master",
            Step::Lookup => "looking up the host name",
            Step::Tcp => "opening the TCP connection",
            #[cfg(feature = "tls")]
            Step::Tls => "waiting for the TLS handshake",
            Step::Login => "logging in",
            Step::Reply => "waiting for a reply after the login",
        }
    }
}

/// The step that began last. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<Step>>>);

impl Progress {
    pub(super) fn set(&self, step: Step) {
        *lock(&self.0) = Some(step);
    }

    pub(super) fn in_words(&self) -> String {
        match *lock(&self.0) {
            Some(step) => format!("still connecting ({})", step.in_words()),
            None => "still connecting".to_owned(),
        }
    }
}
