//! The possible faults, and which of them break an assumption of the protocol. Normal network behaviour is not listed: delays,
//! reordering between connections, and broken connections.

use std::fmt;

use crate::choose::Seeded;
use crate::protocol::wire::NodeIndex;

/// A fault, or the end of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// A node crashes. Its connections break, and commands that have not arrived are lost.
    Crash(NodeIndex),
    /// A node restarts with the data that it had when it crashed.
    RestartWithMemory(NodeIndex),
    /// A node restarts without its data.
    RestartEmpty(NodeIndex),
    /// A node restarts with the data of its last [copy](Fault::Copy), because the end of its log was lost.
    RestartStale(NodeIndex),
    /// A node restarts with the data of its last [copy](Fault::Copy), behind a proxy. That keeps the connections of the clients
    /// open, and leads their commands to the new process.
    HiddenRestart(NodeIndex),
    /// The current data of a node is copied, to a replica or to an incomplete log.
    Copy(NodeIndex),
    /// The replica of a node takes over its address, with the data of the last [copy](Fault::Copy) and a long uptime.
    Promote(NodeIndex),
    /// The server that the last [promoted](Fault::Promote) one has replaced is the master again, with its data of that time. Its
    /// process has never stopped.
    Return(NodeIndex),
    /// The address of a node leads new connections to its promoted replica, which has the data of the last [copy](Fault::Copy).
    /// The former master keeps running, and keeps its connections.
    Move(NodeIndex),
    /// A master crashes, and its replica is promoted. Before the address [moves](Fault::Move), the master restarts from its
    /// append-only file, which has no replication id.
    Revive(NodeIndex),
    /// The new master crashes. The former one has copied it, is promoted, and gets its address back. Its connections are still open.
    MoveBack(NodeIndex),
    /// The former master stops, after the address has [moved](Fault::Move).
    StopFormer(NodeIndex),
    /// An empty server with a long uptime takes over the address of a node.
    Replace(NodeIndex),
    /// A node gets its first replica. It keeps its data, but reports another replication id.
    Attach(NodeIndex),
    /// A server is synchronized with another one, and is a master again. The process is the same, but its data is that of the
    /// last [copy](Fault::Copy). Without a copy, the synchronization was aborted, and the server is empty.
    Resync(NodeIndex),
    /// A node stalls. Commands to it wait.
    Stall(NodeIndex),
    /// A stalled node continues.
    Resume(NodeIndex),
    /// A node is out of memory. It refuses to set new keys, and executes all other commands.
    Fill(NodeIndex),
    /// A node has enough memory again.
    Drain(NodeIndex),
    /// A client and a node cannot reach each other.
    Cut(usize, NodeIndex),
    /// Commands of a client reach the node, but the answers are lost.
    Mute(usize, NodeIndex),
    /// A client and a node can reach each other again.
    Mend(usize, NodeIndex),
    /// A client's process is paused. Its clock continues.
    Pause(usize),
    /// A paused client continues.
    Continue(usize),
    /// A client's process ends.
    Die(usize),
    /// An operator calls `reconfigure` with the settings of this client.
    Reconfigure(usize),
    /// A node evicts a key that has not expired, and counts this. If it lacks that key, it evicts one of another program.
    Evict(NodeIndex, Victim),
    /// A running node loses all its data (`FLUSHALL`).
    Flush(NodeIndex),
    /// A program deletes the lock and the ledgers on one node with `DEL`, which the statistics do not show.
    Purge(NodeIndex),
    /// A node has a wrong record: its largest fencing token is the largest possible number.
    Corrupt(NodeIndex),
    /// An operator deletes the lock on all nodes.
    Delete,
    /// The clock of a node is set forward by a ttl.
    JumpForward(NodeIndex),
    /// The clock of a node is set back by a ttl.
    JumpBack(NodeIndex),
    /// A client and its clock stop for a ttl, and then continue, as in a virtual machine that was frozen.
    Freeze(usize),
}

/// A key that a node can evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Victim {
    /// The lock key. Its shadow stays.
    Lock,
    /// The set of its readers.
    Readers,
    /// Its last fencing token.
    Token,
    /// The record of the job. Its shadow stays.
    Record,
    /// The marker of the namespace.
    Marker,
    /// The ledger of the namespace, with all shadows.
    Ledger,
    /// The ledger with the witness, if the clients [have another namespace](crate::scope::Scope::has_foreign_lock).
    OwnLedger,
}

impl Victim {
    /// Whether only the policies `allkeys-*` evict it.
    pub(super) fn never_expires(self) -> bool {
        matches!(self, Victim::Marker | Victim::Ledger | Victim::OwnLedger)
    }
}

/// An assumption on which the guarantees depend.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Assumption {
    /// A1: clocks advance at rates within the drift allowance, and do not jump.
    Rates,
    /// A2: a node loses keys only in ways that clients can detect.
    Memory,
}

impl Fault {
    /// The assumption that the fault breaks. Two clients can then hold the lock, and a search should find such a history.
    pub fn breaks(self) -> Option<Assumption> {
        match self {
            Fault::Delete => Some(Assumption::Memory),
            Fault::JumpForward(_) | Fault::JumpBack(_) | Fault::Freeze(_) => Some(Assumption::Rates),
            _ => None,
        }
    }

    /// Whether the fault can remove a key together with its shadow, or restore an old one.
    pub fn changes_memory(self) -> bool {
        if let Fault::Evict(_, victim) = self {
            return victim.never_expires();
        }
        matches!(
            self,
            Fault::RestartEmpty(_)
                | Fault::RestartStale(_)
                | Fault::HiddenRestart(_)
                | Fault::Promote(_)
                | Fault::Move(_)
                | Fault::MoveBack(_)
                | Fault::Return(_)
                | Fault::Replace(_)
                | Fault::Resync(_)
                | Fault::Flush(_)
                | Fault::Purge(_)
                | Fault::Delete
        )
    }

    /// Whether this is the end of another fault.
    pub fn mends(self) -> bool {
        matches!(
            self,
            Fault::RestartWithMemory(_)
                | Fault::RestartEmpty(_)
                | Fault::RestartStale(_)
                | Fault::StopFormer(_)
                | Fault::Resume(_)
                | Fault::Drain(_)
                | Fault::Mend(..)
                | Fault::Continue(_)
        )
    }
}

/// A group of faults that a test can allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultClass {
    /// Crashes, and restarts with all data.
    Crashes,
    /// Restarts without data.
    Amnesia,
    /// Replicas, and restarts and promotions with old data.
    Staleness,
    /// Restarts with old data that a proxy hides. Only clients with a witness notice them.
    HiddenRestarts,
    /// Addresses that lead to another server, and servers that get the data of another one.
    Replacement,
    /// Sentinels promote replicas, and then return to the former masters. Clients learn when this happened.
    Failovers,
    /// Failovers behind one address, after which the former master keeps running.
    MovedAddresses,
    /// Stalled nodes.
    Stalls,
    /// Nodes without memory for new keys.
    Fullness,
    /// Partitions, symmetric and one-way.
    Cuts,
    /// Paused clients.
    Pauses,
    /// Clients whose process ends.
    Deaths,
    /// Calls of `reconfigure`.
    Reconfigurations,
    /// Eviction of keys and of ledgers.
    Eviction,
    /// FLUSHALL.
    Flushes,
    /// `DEL` of the lock and the ledgers. Harmless to fenced locks, and to clients that have seen the witness.
    Purges,
    /// One node with a wrong fencing token.
    WrongTokens,
    /// Locks that an operator deletes.
    Deletions,
    /// Jumping clocks of nodes.
    Jumps,
    /// Clients that stop together with their clock.
    Freezes,
}

impl FaultClass {
    /// The faults that must never lead to two holders.
    pub const HARMLESS: [FaultClass; 11] = [
        FaultClass::Crashes,
        FaultClass::Amnesia,
        FaultClass::Staleness,
        FaultClass::Replacement,
        FaultClass::Stalls,
        FaultClass::Fullness,
        FaultClass::Cuts,
        FaultClass::Pauses,
        FaultClass::Deaths,
        FaultClass::Flushes,
        FaultClass::Eviction,
    ];

    /// The same for clients that use no witness.
    pub const HARMLESS_WITHOUT_WITNESS: &[FaultClass] = FaultClass::HARMLESS.split_at(9).0;

    /// The same for their fenced locks, whose marker detects `FLUSHALL`.
    pub const HARMLESS_WITH_MARKER_ALONE: &[FaultClass] = FaultClass::HARMLESS.split_at(10).0;

    /// The faults that break an assumption.
    pub const HARMFUL: [FaultClass; 3] = [FaultClass::Deletions, FaultClass::Jumps, FaultClass::Freezes];

    /// The faults of a seed with plain locks or readers. Some seeds have no witness, because it could hide a mistake in the
    /// handling of restarts.
    pub fn for_plain_locks(seed: u64) -> &'static [FaultClass] {
        if has_witness(seed) { &FaultClass::HARMLESS } else { FaultClass::HARMLESS_WITHOUT_WITNESS }
    }

    /// The same for fenced locks.
    pub fn for_fenced_locks(seed: u64) -> &'static [FaultClass] {
        if has_witness(seed) { &FaultClass::HARMLESS } else { FaultClass::HARMLESS_WITH_MARKER_ALONE }
    }
}

fn has_witness(seed: u64) -> bool {
    Seeded::new(seed ^ 0x3174_e550_0000_0000).percent(60)
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fault::Crash(node) => write!(f, "n{} crashes", node + 1),
            Fault::RestartWithMemory(node) => write!(f, "n{} restarts with its data", node + 1),
            Fault::RestartEmpty(node) => write!(f, "n{} restarts empty", node + 1),
            Fault::RestartStale(node) => write!(f, "n{} restarts with old data", node + 1),
            Fault::HiddenRestart(node) => write!(f, "n{} restarts with old data behind a proxy", node + 1),
            Fault::Copy(node) => write!(f, "n{} is copied", node + 1),
            Fault::Promote(node) => write!(f, "the replica of n{} takes over", node + 1),
            Fault::Return(node) => write!(f, "the former master of n{} takes over again", node + 1),
            Fault::Move(node) => write!(f, "the address of n{} moves to its replica", node + 1),
            Fault::MoveBack(node) => {
                write!(f, "the address of n{} moves back to its former master", node + 1)
            }
            Fault::Revive(node) => write!(f, "n{} restarts beside its promoted replica", node + 1),
            Fault::StopFormer(node) => write!(f, "the former master of n{} stops", node + 1),
            Fault::Replace(node) => write!(f, "n{} is another server now", node + 1),
            Fault::Attach(node) => write!(f, "n{} gets its first replica", node + 1),
            Fault::Resync(node) => write!(f, "n{} gets the data of another server", node + 1),
            Fault::Stall(node) => write!(f, "n{} stalls", node + 1),
            Fault::Resume(node) => write!(f, "n{} continues", node + 1),
            Fault::Fill(node) => write!(f, "n{} is out of memory", node + 1),
            Fault::Drain(node) => write!(f, "n{} has enough memory again", node + 1),
            Fault::Cut(client, node) => write!(f, "c{} and n{} are cut off", client + 1, node + 1),
            Fault::Mute(client, node) => write!(f, "c{} gets no answers from n{}", client + 1, node + 1),
            Fault::Mend(client, node) => {
                write!(f, "c{} and n{} reach each other again", client + 1, node + 1)
            }
            Fault::Pause(client) => write!(f, "c{} is paused", client + 1),
            Fault::Continue(client) => write!(f, "c{} continues", client + 1),
            Fault::Die(client) => write!(f, "c{} dies", client + 1),
            Fault::Reconfigure(client) => write!(f, "c{} calls reconfigure", client + 1),
            Fault::Evict(node, victim) => write!(f, "n{} evicts a key: {victim:?}", node + 1),
            Fault::Flush(node) => write!(f, "n{} is flushed", node + 1),
            Fault::Purge(node) => write!(f, "n{} loses the lock and the ledgers in a DEL", node + 1),
            Fault::Corrupt(node) => write!(f, "n{} has a wrong fencing token", node + 1),
            Fault::Delete => f.write_str("an operator deletes the lock everywhere"),
            Fault::JumpForward(node) => write!(f, "the clock of n{} jumps forward", node + 1),
            Fault::JumpBack(node) => write!(f, "the clock of n{} jumps back", node + 1),
            Fault::Freeze(client) => write!(f, "c{} and its clock stop for a ttl", client + 1),
        }
    }
}
