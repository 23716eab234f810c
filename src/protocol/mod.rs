//! The lock protocol, without I/O. Events, the current time and random numbers go in, actions come out.
//! Nothing here waits, sends, reads a clock or logs. So tests can record and replay each run, and try every
//! order of events in small cases.
//!
//! # Reading order
//!
//! 1. [`quorum`]: when a majority has decided.
//! 2. [`time`]: how long a majority excludes all other clients.
//! 3. [`wire`] and [`store`]: the commands to a node, and their effect. [`ledger`]: why an eviction has none.
//! 4. [`voter`]: when a node can vote. [`session`]: which releases it must get again.
//! 5. [`event`]: what goes into a claim, and what comes out.
//! 6. [`claim`]: the life of one lock. Each of its steps is a [`round`].
//! 7. [`fencing`]: why fencing tokens increase. [`leading`]: how observers find the leader of an election.
//! 8. [`once`]: when a job runs, and why it does not run again after a success.
//!    [`liveness`]: whether the holder of its lock is alive. [`schedule`]: whether a period is made up for.
//! 9. [`readers`]: how several readers share a lock.
//! 10. [`reservation`]: how waiters get a lock in order. [`turns`]: how a busy client shares a lock with others.
//!
//! # Assumptions
//!
//! * **A1, clocks.** While a key lives, the clocks of its node and of the client drift apart by at most
//!   [`Drift`](time::Drift). A clock that *jumps* breaks this assumption.
//! * **A2, data.** A node keeps a key until it expires or its holder releases it. A node that has lost its
//!   data breaks this assumption. So its [`voter`] ignores its votes until the lost keys would have
//!   expired.
//! * **A3, unique values.** Each attempt has its own random [`LeaseId`](wire::LeaseId).
//! * **A4, same rules.** All clients of a namespace use this protocol. Any two lists of nodes differ by at
//!   most one added node, and no client's `ttl` exceeds another client's `max_ttl`.
//!
//! The network may delay, lose and reorder messages of different connections. Messages of one connection stay
//! in order. Clients may pause at any point.
//!
//! # Why do two clients never hold the same lock?
//!
//! A client holds the lock from the time at which it has the votes of a majority until `valid_until`.
//!
//! 1. Each key of this majority was set after `asked_at`, which the client read before it sent the first
//!    command. [`time`] computes `valid_until` from this time. By A1 and A2, the key exists at least until
//!    then.
//! 2. A second client also needs a majority. By A4, any two majorities have a node in common: a majority of N
//!    nodes and one of N + 1 nodes have N + 2 votes together.
//! 3. On this node, the key of the first client still exists. By A3, it does not have the value of the second
//!    client.
//! 4. So this node denies the second client the lock, for as long as the first one holds it.
//!
//! The same is true for an [extension](claim::held). It needs a majority of nodes on which the key has always
//! existed, and their answers must arrive before the lease ends.
//!
//! # Invariants
//!
//! * The validity of a lock starts before the first command is sent.
//! * Each attempt has its own random value.
//! * A claim's commands are first sent in the order of its actions. A release always follows the `SET` that
//!   it undoes.
//! * The task of a node repeats only releases, and commands that the server has refused. A refused command
//!   has changed nothing, except that a batch may have renewed some of its keys.
//! * A missing reply is not a refusal. The node may still execute the command later.
//! * A lost lock never becomes valid again.
//! * A reply of a node that cannot vote yet is never a vote for a new lock. Such a node can still renew the
//!   keys that it has kept.
//! * A node accepts a fencing token only while the key of the same claim exists, and only if it exceeds that
//!   lock's earlier tokens.

pub mod claim;
pub mod event;
pub mod fencing;
pub mod leading;
pub mod ledger;
pub mod liveness;
pub mod once;
pub mod quorum;
pub mod readers;
pub mod report;
pub mod reservation;
pub mod round;
pub mod schedule;
pub mod session;
pub mod settings;
pub mod store;
pub mod text;
pub mod time;
pub mod turns;
pub mod voter;
pub mod wire;
