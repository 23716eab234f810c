//! What an attempt to connect is doing. Calls fail before a slow attempt ends, and their errors name this
//! step.

use std::sync::{Arc, Mutex};

use crate::system::sync::lock;

/// What an attempt to connect waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Discovery,
    Lookup,
    Tcp,
    #[cfg(feature = "tls-no-provider")]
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
            #[cfg(feature = "tls-no-provider")]
            Step::Tls => "waiting for the TLS handshake",
            Step::Login => "logging in",
            Step::Reply => "waiting for a reply after the login",
        }
    }
}

/// The step that began last, in words. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<&'static str>>>);

impl Progress {
    pub(super) fn set(&self, step: Step) {
        *lock(&self.0) = Some(step.in_words());
    }

    /// This is no [`Step`], because the source of the login has its own timeouts.
    pub(super) fn set_awaits_login(&self) {
        *lock(&self.0) = Some("waiting for the credentials callback or the password file");
    }

    pub(super) fn in_words(&self) -> String {
        match *lock(&self.0) {
            Some(step) => format!("still connecting ({step})"),
            None => "still connecting".to_owned(),
        }
    }
}
