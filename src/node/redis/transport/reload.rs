//! Reads the certificate files again before each TLS handshake, so that they can be renewed in place.
//!
//! A holder must reconnect before its lock expires. So no state of the files may fail a connection, or delay
//! it for long: the last good ones stay in use.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant as Timer, timeout_at};
use tokio_rustls::TlsConnector;

use crate::config::certificates::Certificates;
use crate::protocol::text::SettingsError;
use crate::system::calls::start_thread;

/// How long connections wait for one read. A slower read continues, and serves later connections.
const MAX_WAIT: Duration = Duration::from_millis(100);

/// A read that takes longer is reported. A busy machine can exceed [`MAX_WAIT`] with healthy files.
const MAX_READ: Duration = Duration::from_secs(5);

/// Parses the certificates for an address.
type Parse = fn(&str, &Certificates) -> Result<TlsConnector, SettingsError>;

/// The connector of one configured address, and the files from which it is renewed.
pub(super) struct Reloader {
    address: String,
    parse: Parse,
    state: watch::Sender<State>,
}

struct State {
    in_use: Certificates,
    /// Replaced only when a file has changed, because it contains the sessions that can be resumed.
    connector: TlsConnector,
    /// There is one read at a time, so that a file system that hangs occupies only one thread.
    reading_since: Option<Timer>,
    /// Why the files are not in use.
    problem: Option<String>,
}

impl Reloader {
    pub(super) fn new(address: &str, given: &Certificates, parse: Parse) -> Result<Self, SettingsError> {
        let connector = parse(address, given)?;
        let state = State { in_use: given.clone(), connector, reading_since: None, problem: None };
        Ok(Reloader { address: address.to_owned(), parse, state: watch::Sender::new(state) })
    }

    pub(super) fn connector(&self) -> TlsConnector {
        self.state.borrow().connector.clone()
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.state.borrow().problem.clone()
    }

    /// Picks up renewed files, if there are any. Leaves most of the `connect_timeout` to the connection.
    pub(super) async fn reload(self: &Arc<Self>, connect_timeout: Duration) {
        if !self.state.borrow().in_use.reloads() {
            return;
        }
        let since = self.start_read();
        let deadline = since + MAX_WAIT.min(connect_timeout / 10);
        let mut state = self.state.subscribe();
        let finished = state.wait_for(|state| state.reading_since != Some(since));
        let is_slow = timeout_at(deadline, finished).await.is_err();
        if is_slow && since.elapsed() > MAX_READ {
            let files: Vec<_> =
                self.state.borrow().in_use.reloaded_files().map(ToString::to_string).collect();
            self.report(Some(format!("reading {} takes more than {MAX_READ:?}", files.join(" or "))));
        }
    }

    /// Starts a read unless one is in progress, and returns when that read began.
    fn start_read(self: &Arc<Self>) -> Timer {
        let now = Timer::now();
        let mut earlier = None;
        self.state.send_modify(|state| {
            earlier = state.reading_since;
            state.reading_since.get_or_insert(now);
        });
        if let Some(since) = earlier {
            return since;
        }
        let reloader = self.clone();
        let read = move || reloader.finish_read(reloader.read());
        if let Err(error) = start_thread("redlock-connect", read) {
            self.finish_read(Err(format!("no thread can read it: {error}")));
        }
        now
    }

    /// In the middle of a renewal, a file can be missing or incomplete, or the key can be that of the other
    /// certificate. The connector then stays.
    fn read(&self) -> Result<(), String> {
        let in_use = self.state.borrow().in_use.clone();
        let mut found = in_use.clone();
        let all_read = found.read_again();
        if found == in_use {
            return all_read;
        }
        match (self.parse)(&self.address, &found) {
            Ok(connector) => {
                self.state.send_modify(|state| {
                    state.connector = connector;
                    state.in_use = found;
                });
                all_read
            }
            Err(error) => all_read.and(Err(error.to_string())),
        }
    }

    fn finish_read(&self, result: Result<(), String>) {
        self.report(result.err());
        self.state.send_modify(|state| state.reading_since = None);
    }

    /// Logs a problem once.
    fn report(&self, problem: Option<String>) {
        let is_new = self
            .state
            .send_if_modified(|state| std::mem::replace(&mut state.problem, problem.clone()) != problem);
        if is_new && let Some(reason) = problem {
            warn!(node = self.address, reason, "a TLS file is unusable, so the last good one stays in use");
        }
    }
}
