//! What goes into a [`Voter`](super::Voter), and what comes out.

use super::facts::{Promotion, Replication, ServerFacts};
use super::witness::{Look, Replacement};
use crate::protocol::ledger::{Doubt, Judgment};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Key, Refusal, Value};

#[derive(Clone, Debug)]
pub enum Input {
    /// A new connection has its first replies. It carries no commands before the voter has no question left.
    Connected(Box<Greeting>),
    /// The server of a new connection can never vote. Its age does not count, because it may be the server of
    /// another node.
    Unfit(ServerFacts),
    /// Commands are about to be written. They must wait while the voter [delays
    /// them](super::Voter::delays_commands).
    CommandsReady,
    /// Commands were written that [need the witness](crate::protocol::wire::Command::needs_witness).
    VotesSent,
    /// An answer that [rests on intact data](super::checks::rests_on_intact_data) has arrived, with a doubt
    /// about the ledger of this key.
    Doubted(Key, Doubt),
    /// The reply to the oldest [`Output::Ask`].
    Checked(CheckReply),
    /// The reply to [`Output::DateMaster`]. `None` if the server has refused it.
    Dated(Option<Promotion>),
    /// The end of an [`Output::Probe`].
    Probed {
        began_at: Instant,
        /// `None` if it has failed.
        found: Option<Replication>,
    },
    /// [`wake_at`](super::Voter::wake_at) has passed.
    Tick {
        holds_locks: bool,
    },
    Disconnected,
}

/// The first replies on a connection.
#[derive(Clone, Debug, Default, Hash)]
pub struct Greeting {
    pub server: ServerFacts,
    /// Set if the client [uses the witness](super::settings::VoterSettings::uses_witness).
    pub look: Option<Look>,
    /// As the Sentinels report it.
    pub promotion: Option<Promotion>,
    /// The server is the only master of a Redis Cluster.
    pub is_only_master: bool,
    /// Before the address was looked up.
    pub opened_at: Instant,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Write this check at once, behind all commands so far.
    Ask(Check),
    /// Write this at once. Its reply does not matter: the next answer from that ledger shows a failure.
    Store(Judgment),
    /// Delete some ended shadows. This write also keeps the client's ledger from being evicted.
    Sweep,
    /// Ask for how long clients have known this master. The first one that asks stores the time on the
    /// server.
    DateMaster,
    /// Ask on a new connection which server has the address now.
    Probe,
    /// Pass on all held answers. The [readiness](super::Voter::readiness) says which of them count.
    Deliver,
    /// The server refuses the witness, so no held answer is a vote.
    Refuse(Refusal),
    /// Close the connection, and drop the held answers. Only a reconnect can decide when its server votes.
    Leave(Departure),
}

/// Commands about the [witness](super::witness).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Check {
    /// Reads its value.
    Quick,
    /// Reads the header of its ledger, and who the server is.
    Look {
        /// Written first.
        replacement: Option<Replacement>,
        /// Reads the statistics, too, and last: a loss before the look is in the statistics, and a later one removes the witness.
        is_full: bool,
    },
}

#[derive(Clone, Debug, Hash)]
pub enum CheckReply {
    Quick(Option<Value>),
    Look {
        look: Look,
        replication: Replication,
        /// The first refusal of a command about the witness.
        refusal: Option<Refusal>,
    },
    /// The server refuses `INFO` for the moment.
    Busy(Refusal),
}

impl CheckReply {
    /// Returns the look, unless the server has refused a part of it.
    pub fn into_look(self) -> Option<Look> {
        match self {
            CheckReply::Look { look, refusal: None, .. } => Some(look),
            _ => None,
        }
    }
}

/// Why a client leaves its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    OtherProcess,
    /// The server has been a replica since the connect, so another master may have granted locks that it
    /// lacks.
    WasReplica,
    /// A probe has found a successor.
    Replaced,
    /// A master of a cluster has not [settled](super::takeover::SETTLED).
    JustPromoted,
    /// The same, by the memory of this client.
    Undated,
}

impl Departure {
    pub fn in_words(self) -> &'static str {
        match self {
            Departure::OtherProcess => {
                "no longer reports the same run_id: it may have restarted behind a proxy"
            }
            Departure::WasReplica => {
                "has been a replica since the connect, so it may lack the locks of another master"
            }
            Departure::Replaced => "was replaced: its address now leads to a promoted replica",
            Departure::JustPromoted => {
                "was promoted less than 2 s ago, so other clients may still use the former master"
            }
            Departure::Undated => {
                "was promoted but has not stored when: wait 2 s. Only if this recurs without a failover, check the ACL permissions in docs/servers.md, such as +hmget and +hset"
            }
        }
    }
}
