//! Decides when a node can vote: **if it has provably lost no data for `max_ttl`.** All locks that it has lost
//! have ended by then.
//!
//! A [`Voter`] has the shape of a claim: [inputs](Input) and the time go in, and [outputs](Output) come out.
//! The task of a Redis node, the nodes in memory and the simulator all drive it, and decide nothing themselves.
//!
//! | file | what it does |
//! |---|---|
//! | `settings.rs`, `facts.rs`, `messages.rs` | what the client wants, what a server reports, inputs and outputs |
//! | `wait.rs`, `readiness.rs` | the result: from when which answers count, and why |
//! | `restart.rs` | judges the process after each connect |
//! | `witness.rs` | judges the key that shows the losses of a running process |
//! | `handshake.rs`, `checks.rs` | when that key is read and written: after a connect, and behind votes |
//! | `model.rs` | the server's side, without Redis |

use self::checks::{Checks, rests_on_intact_data};
use self::facts::ServerFacts;
use self::handshake::Handshake;
use self::messages::{CheckReply, Departure, Input, Output};
use self::readiness::Readiness;
use self::restart::RestartCheck;
use self::settings::VoterSettings;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command};

pub mod checks;
pub mod facts;
mod handshake;
pub mod messages;
pub mod model;
pub mod readiness;
pub mod restart;
pub mod settings;
pub mod wait;
pub mod witness;

/// What a client knows about one node. It is kept when the client reconnects.
#[derive(Clone, Debug, Hash)]
pub struct Voter {
    restart_check: RestartCheck,
    readiness: Readiness,
    connection: Connection,
}

#[derive(Clone, Debug, Hash)]
enum Connection {
    Closed,
    Opening(Box<Handshake>),
    Open(Box<OpenConnection>),
}

#[derive(Clone, Debug, Hash)]
struct OpenConnection {
    /// As of the handshake.
    server: ServerFacts,
    checks: Checks,
}

impl Voter {
    pub fn new(settings: VoterSettings) -> Self {
        Voter {
            restart_check: RestartCheck::new(settings),
            readiness: Readiness::new(settings),
            connection: Connection::Closed,
        }
    }

    /// Processes an input that has happened by `now`. The caller must execute the outputs in their order.
    pub fn handle(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        match (input, &mut self.connection) {
            (Input::Connected(greeting), _) => {
                let handshake = Handshake::begin(now, *greeting, &self.readiness.witness, out);
                self.connection = Connection::Opening(Box::new(handshake));
            }
            // So that its successor at this address is recognized as another server.
            (Input::Unfit(server), _) => {
                let server = ServerFacts { uptime: None, ..server };
                self.readiness.after_restart = self.restart_check.admit(now, &server, None);
            }
            (Input::Disconnected, _) => self.connection = Connection::Closed,
            (Input::Checked(reply), Connection::Opening(handshake)) => handshake.receive_look(reply),
            (Input::Dated(_), Connection::Opening(handshake)) => handshake.receive_date(),
            (Input::VotesSent, Connection::Open(open)) => open.checks.confirm_votes(now, out),
            (Input::Checked(reply), Connection::Open(open)) => match open.contradiction_in(&reply) {
                Some(departure) => self.leave(departure, out),
                None => open.checks.receive(now, reply, &mut self.readiness.witness, out),
            },
            (Input::Tick, Connection::Open(open)) => open.checks.tick(now, out),
            // The connection has ended, or does not carry commands yet.
            (Input::VotesSent | Input::Checked(_) | Input::Dated(_) | Input::Tick, _) => {}
        }
        if let Connection::Opening(handshake) = &mut self.connection
            && handshake.is_complete()
        {
            let handshake = std::mem::take(&mut **handshake);
            self.open(now, handshake);
        }
    }

    fn open(&mut self, now: Instant, handshake: Handshake) {
        let greeting = handshake.greeting;
        let usable_from = greeting.usable_from.unwrap_or(now);
        self.readiness.after_restart =
            self.restart_check.admit(usable_from, &greeting.server, greeting.promotion);
        if let Some(look) = &greeting.look {
            self.readiness.witness.receive(now, look);
        }
        let checks = Checks::new(now, self.readiness.settings().uses_witness());
        self.connection = Connection::Open(Box::new(OpenConnection { server: greeting.server, checks }));
    }

    fn leave(&mut self, departure: Departure, out: &mut Vec<Output>) {
        self.connection = Connection::Closed;
        out.push(Output::Leave(departure));
    }

    /// Returns when [`Input::Tick`] is due.
    pub fn wake_at(&self) -> Instant {
        match &self.connection {
            Connection::Open(open) => open.checks.wake_at(),
            Connection::Closed | Connection::Opening(_) => Instant::NEVER,
        }
    }

    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Returns whether the handshake is complete, and the connection has not ended.
    pub fn is_open(&self) -> bool {
        matches!(self.connection, Connection::Open(_))
    }

    /// Returns whether an answer, and all behind it, must be held until the next [`Output::Deliver`].
    pub fn must_hold(&self, command: &Command, answer: &Answer) -> bool {
        matches!(&self.connection, Connection::Open(open) if open.checks.are_needed())
            && rests_on_intact_data(command, answer)
    }

    /// For nodes in memory. A real server cannot prove this, because it does not count `DEL`.
    pub fn set_never_lost_data(&mut self, has_never_lost_data: bool) {
        self.readiness.has_never_lost_data = has_never_lost_data;
    }
}

impl OpenConnection {
    /// Returns why the server is no longer that of the handshake.
    fn contradiction_in(&self, reply: &CheckReply) -> Option<Departure> {
        let CheckReply::Look { look, .. } = reply else { return None };
        (self.server.run_id.is_some() && look.server.run_id != self.server.run_id)
            .then_some(Departure::OtherProcess)
    }
}

open_to_simulator!("voter.rs");
