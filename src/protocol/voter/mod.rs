//! Decides when a node can vote: **if it has provably lost no data for `max_ttl`.** All locks that it has
//! lost have ended by then.
//!
//! A [`Voter`] has the shape of a claim: [inputs](Input) and the time go in, and [outputs](Output) come out.
//! The task of a Redis node, the nodes in memory and the simulator all drive it, and decide nothing
//! themselves.
//!
//! | file | what it does |
//! |---|---|
//! | `settings.rs`, `facts.rs`, `messages.rs` | what the client wants, what a server reports, inputs and outputs |
//! | `wait.rs`, `readiness.rs` | the result: from when which answers count, and why |
//! | `restart.rs` | judges the process after each connect |
//! | `witness.rs` | judges the value that shows the losses of a running process |
//! | `verdicts.rs` | judges the ledgers that have no verdict |
//! | `handshake.rs`, `checks.rs` | when the witness is read and written: after a connect, and behind votes |
//! | `successor.rs`, `takeover.rs` | when clients leave a former master, and what its successor waits for |
//! | `model.rs` | the server's side, without Redis |
//!
//! # Design
//!
//! * A new server waits like a restarted one, because clients cannot tell them apart, and a holder may not
//!   notice a restart. The wait exceeds `max_ttl` by about 1 s, because Redis reports its uptime in whole
//!   seconds.
//! * Key tracking cannot replace the witness: it reports no `SWAPDB`, and with `NOLOOP`, no eviction that the
//!   client itself causes. The witness is read behind the vote, because Redis evicts right before it executes
//!   a command.
//! * `INFO server` and `INFO replication` cost more than a vote, so they are reused for 10 ms. No server
//!   restarts that quickly.
//! * A server's statistics cannot prove that it has lost no keys before Redis 7, where they do not show their
//!   own reset, or in a Redis Cluster, where a hash slot can come from a flushed master.
//! * The first fenced lock of a namespace always waits, because `DEL` can make a used namespace look new. In
//!   the client's own namespace, this wait counts from the connect that wrote the witness. That needs a
//!   server that was always a master, the default `fencing_after_data_loss`, and a request within `max_ttl`
//!   plus a minute: later, another server may have had the address in between.

use std::sync::Arc;

use self::checks::{Checks, rests_on_intact_data};
use self::facts::{Missing, Replication, ServerFacts};
use self::handshake::Handshake;
use self::messages::{CheckReply, Departure, Greeting, Input, Output};
use self::readiness::Readiness;
use self::restart::RestartCheck;
use self::settings::{Topology, VoterSettings};
use self::successor::{Probes, SharedHistories};
use self::takeover::{FirstMet, Takeover};
use self::verdicts::Verdicts;
use self::witness::Look;
use crate::protocol::ledger::{Doubt, Verdict};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Answer, Command, NodeAnswer};

pub mod checks;
pub mod facts;
mod handshake;
pub mod messages;
pub mod model;
pub mod readiness;
pub mod restart;
pub mod settings;
pub mod successor;
pub mod takeover;
mod verdicts;
pub mod wait;
pub mod witness;

/// What a client knows about one node. It is kept when the client reconnects.
#[derive(Clone, Debug, Hash)]
pub struct Voter {
    restart_check: RestartCheck,
    readiness: Readiness,
    histories: SharedHistories,
    first_met: FirstMet,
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
    run_id: Option<Arc<str>>,
    /// As of the last look that has shown a master.
    replication: Replication,
    checks: Checks,
    probes: Probes,
}

impl Voter {
    pub fn new(settings: VoterSettings) -> Self {
        Voter {
            restart_check: RestartCheck::new(settings),
            readiness: Readiness::new(settings),
            histories: SharedHistories::default(),
            first_met: None,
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
            (Input::Checked(reply), Connection::Opening(handshake)) => handshake.receive_look(reply, out),
            (Input::Dated(promotion), Connection::Opening(handshake)) => handshake.receive_date(promotion),
            (Input::CommandsReady, Connection::Open(open)) => open.probes.before_commands(now, out),
            (Input::VotesSent, Connection::Open(open)) => open.checks.confirm_votes(now, out),
            (Input::Doubted(key, doubt), Connection::Open(open)) => {
                open.checks.want_verdict(now, &key, doubt, out);
            }
            (Input::Checked(reply), Connection::Open(open)) => {
                if let CheckReply::Look { look, replication, .. } = &reply {
                    if let Some(departure) = open.contradiction_in(look, replication) {
                        return self.leave(departure, out);
                    }
                    open.learn(replication, &mut self.histories, self.readiness.settings());
                }
                open.checks.receive(now, reply, &mut self.readiness.witness, out);
            }
            (Input::Probed { began_at, found }, Connection::Open(open)) => {
                open.probes.finish(began_at);
                if found.is_some_and(|found| self.histories.is_successor(&found, &open.replication)) {
                    self.leave(Departure::Replaced, out);
                }
            }
            (Input::Tick { holds_locks }, Connection::Open(open)) => {
                open.probes.tick(now, holds_locks, out);
                open.checks.tick(now, out);
            }
            // The connection has ended, or does not carry commands yet.
            _ => {}
        }
        if let Connection::Opening(handshake) = &mut self.connection
            && handshake.is_complete()
        {
            let greeting = std::mem::take(&mut handshake.greeting);
            self.open(now, greeting, out);
        }
    }

    fn open(&mut self, now: Instant, greeting: Greeting, out: &mut Vec<Output>) {
        let settings = *self.readiness.settings();
        let takeover = match Takeover::of(now, &greeting, &settings, &mut self.first_met) {
            Ok(takeover) => takeover,
            Err(departure) => return self.leave(departure, out),
        };
        let Greeting { server, look, opened_at, .. } = greeting;
        self.readiness.takeover = takeover;
        self.readiness.after_restart =
            self.restart_check.admit(now.max(takeover.waits_from), &server, takeover.promotion);
        if let Some(look) = &look {
            self.readiness.witness.receive(now, look);
        }
        self.histories.forget_if_promoted(&server);
        let can_judge = settings.is_protected() && server.missing != Some(Missing::Info);
        let verdicts = Verdicts::new(can_judge, settings.uses_witness());
        let mut open = OpenConnection {
            run_id: server.run_id,
            replication: Replication::default(),
            checks: Checks::new(now, settings.uses_witness(), verdicts),
            probes: Probes::new(opened_at, settings.quorum_timeout),
        };
        open.learn(&server.replication, &mut self.histories, &settings);
        self.connection = Connection::Open(Box::new(open));
    }

    fn leave(&mut self, departure: Departure, out: &mut Vec<Output>) {
        self.connection = Connection::Closed;
        out.push(Output::Leave(departure));
    }

    /// Returns when [`Input::Tick`] is due.
    pub fn wake_at(&self) -> Instant {
        match &self.connection {
            Connection::Open(open) => open.checks.wake_at().min(open.probes.wake_at()),
            Connection::Closed | Connection::Opening(_) => Instant::NEVER,
        }
    }

    pub fn readiness(&self) -> &Readiness {
        &self.readiness
    }

    /// Returns whether commands must wait. If so, ask again after the next input.
    pub fn delays_commands(&self) -> bool {
        matches!(&self.connection, Connection::Open(open) if open.probes.delay_commands())
    }

    /// Returns whether an answer, and all behind it, must be held until the next [`Output::Deliver`].
    pub fn must_hold(&self, command: &Command, answer: &Answer) -> bool {
        matches!(&self.connection, Connection::Open(open) if open.checks.are_needed())
            && rests_on_intact_data(command, answer)
    }

    /// Marks an answer that the age of its ledger does not cover. It has arrived by `now`, was
    /// [reported](Input::Doubted), and is no longer held.
    pub fn weigh(&self, now: Instant, command: &Command, answer: NodeAnswer, doubt: Doubt) -> NodeAnswer {
        let settings = self.readiness.settings();
        let is_clean = matches!(&self.connection, Connection::Open(open) if open.checks.verdict(doubt) == Verdict::Clean);
        if is_clean || !settings.is_protected() {
            return answer;
        }
        match command.key().record_window() {
            None => answer.counting_from(now, now + settings.wait_of_ledger(doubt.age)),
            Some(window) => match window.is_covered_from(now, doubt.age) {
                Some(until) => NodeAnswer { reply: Answer::MayBeEvicted { until }, ..answer },
                None => answer,
            },
        }
    }

    /// Attempts to connect can run side by side, each with a copy of the voter. Keeps what a failed one has
    /// learned.
    pub fn learn_from_failed(&mut self, copy: Voter) {
        self.first_met = copy.first_met.or(self.first_met.take());
    }

    /// For nodes in memory. A real server cannot prove this, because it does not count `DEL`.
    pub fn set_never_lost_data(&mut self, has_never_lost_data: bool) {
        self.readiness.has_never_lost_data = has_never_lost_data;
    }
}

impl OpenConnection {
    /// Returns why the server is no longer that of the handshake.
    fn contradiction_in(&self, look: &Look, replication: &Replication) -> Option<Departure> {
        if self.run_id.is_some() && look.run_id != self.run_id {
            return Some(Departure::OtherProcess);
        }
        // Redis keeps connections open through `REPLICAOF`. If a healthy master takes a new id, it has no
        // former one.
        let is_same =
            replication.id == self.replication.id && replication.former_id == self.replication.former_id;
        (replication.former_id.is_some() && !is_same).then_some(Departure::WasReplica)
    }

    /// A look can show that the master has got its first replica.
    fn learn(
        &mut self,
        replication: &Replication,
        histories: &mut SharedHistories,
        settings: &VoterSettings,
    ) {
        // A replica has the id of its master, which must still look like a successor.
        if replication.is_replica {
            return;
        }
        self.replication.clone_from(replication);
        // Otherwise, Sentinels or the members of a cluster name the master.
        if settings.topology == Topology::FixedAddress {
            histories.learn(replication);
        }
        if !histories.is_empty() {
            self.probes.enable();
        }
    }
}

open_to_simulator!("voter.rs");

#[cfg(test)]
#[path = "voter_tests.rs"]
mod tests;
