//! Finds equivalent worlds, so that a search needs to visit only one of them.
//!
//! **Clients are interchangeable, and so are nodes**, if all clients have the same settings, make one claim with one attempt, and
//! do not wait for each other, and if all clocks run at the same rate. If two clients or two nodes are exchanged, only names
//! change. So this module converts a world to a table with a row for each client and a column for each node. Each cell contains
//! what concerns both: the connection, the answers of the node, and whether it has the client's key. The table contains no names,
//! and no random values of locks, because each client has only one value. Tables that differ only in the order of rows and
//! columns belong to equivalent worlds.
//!
//! **Details that cannot matter any more are removed**: expired keys, questions and answers for which no claim waits, most of the
//! state of a client that has finished, and the data of a node that is down and will restart empty.
//!
//! [`verify`](crate::search::verify) checks both rules: it visits all worlds of a scope separately, and compares the next steps
//! of worlds that count as equivalent.

use std::array;
use std::hash::{BuildHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use foldhash::quality::{FixedState, FoldHasher};

use super::client::{Client, Link, LinkState, Wish};
use super::network::{Reply, Request, Sent, Wire};
use super::server::Server;
use super::{ClientIndex, World};
use crate::check::Checker;
use crate::mutant::Mutant;
use crate::part::{NamelessHash, fingerprint};
use crate::protocol::wire::{Command, NodeIndex, Value};
use crate::scope::{START, Scope, StepWeights};

/// The largest number of nodes in a scope with [`folds`](Scope::folds).
const MOST_NODES: usize = 5;

/// One fingerprint for everything that does not concern a single node, and one for each node.
#[derive(Clone, Copy)]
pub(crate) struct ByNode {
    all: u64,
    each: [u64; MOST_NODES],
}

/// A fingerprint of a server without the key of the lock. The key is separate: the client that set it, and a fingerprint of its
/// expiry.
#[derive(Clone, Copy)]
pub(crate) struct ServerHash {
    all: u64,
    key: Option<(ClientIndex, u64)>,
}

/// Computes the fingerprints of worlds.
pub(crate) struct WorldHasher {
    /// All permutations of the clients.
    orders: Vec<Vec<ClientIndex>>,
    nodes_are_alike: bool,
}

impl WorldHasher {
    /// Prepares the fingerprints for a scope.
    pub(crate) fn new(scope: &Scope) -> Self {
        assert!(
            !scope.folds || scope.nodes <= MOST_NODES,
            "a world of more than {MOST_NODES} nodes is not folded"
        );
        let alike = scope.mutant.is_none_or(|mutant| mutant.server_behind(1) == 1);
        // Commands to disconnected nodes fail at once, in the order of the nodes. This order does not matter if at most one node
        // can be disconnected.
        let most_away = scope.most_faults.saturating_add(scope.most_breaks);
        WorldHasher { orders: orders(scope.clients), nodes_are_alike: alike && most_away <= 1 }
    }

    /// Returns the same value for all equivalent worlds.
    pub(crate) fn fingerprint(&self, world: &World, checker: &Checker) -> u64 {
        if !world.scope.folds {
            return fingerprint(&(world, checker));
        }
        let World {
            now,
            faults,
            breaks,
            memory_changed,
            // These are in the table.
            clients: _,
            servers: _,
            wires: _,
            // These never change, or describe only the last step.
            scope: _,
            intruder: _,
            notes: _,
        } = world;
        let rest = fingerprint(&(now, faults, breaks, memory_changed, checker.fencing_token()));
        let table = Table::of(world, checker);
        let all = self.orders.iter().map(|order| table.read(order, self.nodes_are_alike));
        all.min().map_or(rest, |table| fingerprint(&(rest, table)))
    }
}

/// All permutations of `0..count`.
fn orders(count: usize) -> Vec<Vec<usize>> {
    let Some(last) = count.checked_sub(1) else { return vec![Vec::new()] };
    let put = |order: Vec<usize>| {
        (0..=last).map(move |place| {
            let mut order = order.clone();
            order.insert(place, last);
            order
        })
    };
    orders(last).into_iter().flat_map(put).collect()
}

/// A world without names: a row for each client, a column for each node, and the cells between them.
struct Table {
    rows: Vec<u64>,
    columns: Vec<u64>,
    between: Vec<[u64; MOST_NODES]>,
}

impl Table {
    fn of(world: &World, checker: &Checker) -> Table {
        let mut between: Vec<[u64; MOST_NODES]> = Vec::with_capacity(world.clients.len());
        let mut rows = Vec::with_capacity(world.clients.len());
        for (index, client) in world.clients.iter().enumerate() {
            let ByNode { all, each } = client.print();
            let mut hasher = hasher();
            all.hash(&mut hasher);
            if !world.is_done(client) {
                checker.hash_of(index, &mut hasher);
            }
            rows.push(hasher.finish());
            between.push(each);
            checker.raised_at(index).iter().for_each(|node| mix(&mut between[index][*node], 0));
        }
        let columns = world.servers.iter().enumerate().map(|(node, server)| {
            let ServerHash { all, key } = server.print();
            if let Some((owner, key)) = key {
                mix(&mut between[owner][node], key);
            }
            all
        });
        let columns = columns.collect();
        // The result depends on the order of the connections. For one client and one node, this is the order in which they were
        // opened.
        for wire in &world.wires {
            mix(&mut between[wire.id.client][wire.id.node], wire.print());
        }
        Table { rows, columns, between }
    }

    /// Hashes the table with the clients in this order. If the nodes are interchangeable, their order does not matter.
    fn read(&self, order: &[ClientIndex], nodes_are_alike: bool) -> u64 {
        let column = |node: usize| {
            let mut hasher = hasher();
            self.columns[node].hash(&mut hasher);
            order.iter().for_each(|client| self.between[*client][node].hash(&mut hasher));
            hasher.finish()
        };
        let mut columns: [u64; MOST_NODES] =
            array::from_fn(|node| if node < self.columns.len() { column(node) } else { 0 });
        if nodes_are_alike {
            columns.sort_unstable();
        }
        let mut hasher = hasher();
        order.iter().for_each(|client| self.rows[*client].hash(&mut hasher));
        columns.hash(&mut hasher);
        hasher.finish()
    }
}

fn hasher() -> FoldHasher<'static> {
    FixedState::with_seed(0).build_hasher()
}

fn mix(into: &mut u64, more: u64) {
    let mut hasher = hasher();
    (*into, more).hash(&mut hasher);
    *into = hasher.finish();
}

impl NamelessHash for Client {
    type NamelessHash = ByNode;

    fn hash_without_names(&self) -> ByNode {
        let mut all = hasher();
        let mut each: [_; MOST_NODES] = array::from_fn(|_| hasher());
        let Client {
            waiter: _,
            dial,
            life,
            wish,
            ending,
            begun,
            attempts,
            others_wait_until,
            // Only waiters use these two, and their scopes are not folded.
            ticket_clock: _,
            round_trip: _,
            links,
            reconnects,
            fencing,
            quirk,
        } = self;
        (dial, life, begun, wish.is_some(), ending.len(), others_wait_until).hash(&mut all);
        fencing.iter().for_each(|fencing| fencing.hash_by_node(&mut all, &mut each));
        for wish in wish.iter().chain(ending) {
            // Worlds with jobs are not folded.
            let Wish {
                number,
                claim,
                latest,
                restart_waits: _,
                won,
                in_hand,
                job: _,
                extensions,
                may_be_on_wait_list,
                must_notify_next,
                ..
            } = wish;
            let before = wish.reconnects;
            (
                number,
                latest,
                won,
                in_hand,
                extensions,
                may_be_on_wait_list,
                must_notify_next,
                before != *reconnects,
            )
                .hash(&mut all);
            claim.hash_by_node(&mut all, &mut each);
        }
        if wish.is_some() || !ending.is_empty() {
            attempts.hash(&mut all);
            quirk.hash_by_node(&mut all, &mut each);
        }
        for (link, node) in links.iter().zip(&mut each) {
            link.voter.hash(node);
            let state = match link.state {
                LinkState::Down => 0_u8,
                LinkState::Dialling(_) => 1,
                LinkState::Up(_) => 2,
            };
            (state, link.way).hash(node);
            link.session.hash_without_names(node);
            link.again.iter().for_each(|command| hash_command(command, node));
        }
        ByNode { all: all.finish(), each: each.map(|node| node.finish()) }
    }
}

impl NamelessHash for Server {
    type NamelessHash = ServerHash;

    fn hash_without_names(&self) -> ServerHash {
        let mut all = hasher();
        let Server {
            dial,
            up,
            stalled,
            full,
            boot,
            process,
            history,
            always_master,
            started_at,
            copy,
            former,
            failover,
            store,
            statistics,
            precision: _,
            // Only clients with a witness, and those of a promoted master, ask for it.
            dated: _,
            // Worlds with evictions are not folded.
            policy: _,
            own_namespace: _,
            // Worlds in which addresses move are not folded.
            former_history: _,
            shared_history: _,
            beside: _,
            had_record: _,
            may_lack_record: _,
            late: _,
        } = self;
        (dial, up, stalled, full, boot, process, history).hash(&mut all);
        (always_master, started_at, copy, former, failover, statistics).hash(&mut all);
        store.hash_strict_part(&mut all);
        let key = store
            .entries()
            .next()
            .map(|(value, until)| (owner(value).expect("the value of a client"), fingerprint(&until)));
        ServerHash { all: all.finish(), key }
    }
}

impl NamelessHash for Wire {
    type NamelessHash = u64;

    fn hash_without_names(&self) -> u64 {
        let mut hasher = hasher();
        // Worlds with a witness are not folded.
        // Without a proxy, `boot` determines the process, and no probe needs the time.
        let Wire { id: _, boot, process: _, opened_at: _, broken, requests, open, answers, held: _ } = self;
        (boot, broken, requests.len(), open.len(), answers.len()).hash(&mut hasher);
        for request in requests {
            match request {
                Request::Hello => 0_u8.hash(&mut hasher),
                Request::Question(_) => unreachable!("not folded"),
                Request::Command(command) => hash_command(command, &mut hasher),
            }
        }
        for Sent { command, asked, since } in open {
            hash_command(command, &mut hasher);
            (asked, since).hash(&mut hasher);
        }
        for reply in answers {
            match reply {
                Reply::Hello(greeting) => (0_u8, greeting).hash(&mut hasher),
                Reply::Answer(answer) => (1_u8, answer).hash(&mut hasher),
                Reply::Message => 2_u8.hash(&mut hasher),
                Reply::Checked(_) | Reply::Dated(_) => unreachable!("not folded"),
            }
        }
        hasher.finish()
    }
}

fn owe_nothing(command: &mut Command) {
    if let Command::Release { retry_for, .. } = command {
        *retry_for = Duration::ZERO;
    }
}

fn owner(value: &Value) -> Option<ClientIndex> {
    let number: usize = value.holder()?.strip_prefix('c')?.parse().ok()?;
    number.checked_sub(1)
}

/// Hashes a command without its value, because each client has only one value.
fn hash_command(command: &Command, hasher: &mut impl Hasher) {
    match command {
        Command::Acquire { ttl, key: _, value: _ } => (1_u8, ttl).hash(hasher),
        Command::Extend { ttl, restore_missing, vote_check, key: _, value: _ } => {
            (2_u8, ttl, restore_missing, vote_check).hash(hasher);
        }
        Command::Release { linger, retry_for, notify, key: _, value: _ } => {
            (3_u8, linger, retry_for, notify).hash(hasher);
        }
        Command::Inspect { key: _ } | Command::Remove { key: _ } => 4_u8.hash(hasher),
        Command::JoinWaitList { waited, key: _ } => (5_u8, waited).hash(hasher),
        Command::Enqueue { .. } => unreachable!("a scope with waiters is not folded"),
        Command::LeaveWaitList { key: _ } => 6_u8.hash(hasher),
        Command::Propose { ttl, fence, shared_config, key: _, value: _ } => {
            (7_u8, ttl, fence, shared_config).hash(hasher);
        }
        Command::Raise { fence, shared_config, key: _, value: _ } => {
            (8_u8, fence, shared_config).hash(hasher);
        }
        Command::CheckMarker { nonce, shared_config, intent, key: _ } => {
            (9_u8, nonce, shared_config, intent).hash(hasher);
        }
        Command::AllowVoting { nonce, next_nonce, floor, shared_config, key: _ } => {
            (10_u8, nonce, next_nonce, floor, shared_config).hash(hasher);
        }
        Command::Confirm { .. } => unreachable!("a scope with passes is not folded"),
        Command::Exists { .. } | Command::Proclaim { .. } | Command::Follow { .. } => {
            unreachable!("no claim's command")
        }
    }
}

impl World {
    /// Returns the same world with another scope, which must have [`folds`](Scope::folds).
    pub(crate) fn folded(&self, scope: &Arc<Scope>) -> World {
        let mut world = World { scope: scope.clone(), ..self.clone() };
        world.forget();
        world
    }

    /// Removes everything that cannot matter any more.
    pub(crate) fn forget(&mut self) {
        let now = self.now;
        let restarts_are_empty = self.scope.restarts_are_empty();
        for server in &mut self.servers {
            let time = server.time(now);
            if !server.up && restarts_are_empty && server.store.entries().next().is_some() {
                server.store = server.empty_store();
            }
            if server.store.entries().any(|(_, until)| time >= until) {
                server.store.forget_what_is_over(time);
            }
        }
        for client in 0..self.clients.len() {
            self.forget_a_claim(client);
        }
        for place in 0..self.wires.len() {
            self.pass_over_what_nobody_hears(self.wires[place].id);
            self.forget_questions(place);
            self.forget_who_asked(place);
        }
        self.forget_what_is_over();
        for client in 0..self.clients.len() {
            (0..self.servers.len()).for_each(|node| self.forget_a_pair(client, node));
        }
    }

    /// Removes a claim whose lock is lost and released. If claims are never woken, it has no further effect.
    fn forget_a_claim(&mut self, client: ClientIndex) {
        let ends = |wish: &Wish| wish.claim.state() == "Lost, released";
        let StepWeights { wake, take, .. } = self.scope.weather;
        if wake == 0 && take == 0 && self.clients[client].wish.as_ref().is_some_and(ends) {
            self.clients[client].wish = None;
        }
    }

    /// Forgets which claim sent a command, if the client has finished. If no connection can break, it also forgets when the
    /// command was sent, because only pending releases need this time.
    fn forget_who_asked(&mut self, place: usize) {
        let wire = &self.wires[place];
        let lasts = self.scope.nothing_breaks();
        let open = wire.open.iter().any(|sent| sent.asked.is_some() || lasts && sent.since > START);
        if open && self.is_done(&self.clients[wire.id.client]) {
            let wire = &mut *self.wires[place];
            for sent in &mut wire.open {
                sent.asked = None;
                if lasts {
                    sent.since = START;
                    owe_nothing(&mut sent.command);
                }
            }
            if lasts {
                wire.commands_mut().for_each(owe_nothing);
            }
        }
    }

    /// Removes inspections for which no claim waits. They change nothing at the node.
    fn forget_questions(&mut self, place: usize) {
        let wire = &self.wires[place];
        let answered = wire.answers.len();
        let is_look = |command: &Command| matches!(command, Command::Inspect { .. });
        if !wire.commands().any(is_look) && !wire.open.iter().any(|sent| is_look(&sent.command)) {
            return;
        }
        let idle = |sent: &Sent| is_look(&sent.command) && !self.is_awaited(wire.id.client, sent);
        let sent: Vec<bool> =
            wire.open.iter().enumerate().map(|(at, sent)| at >= answered && idle(sent)).collect();
        let is_idle = |request: usize, command: &Command| match wire.broken {
            true => is_look(command),
            false => sent.get(answered + request).is_some_and(|idle| *idle),
        };
        let requests = wire.requests.iter().enumerate();
        let requests: Vec<bool> = requests
            .map(|(at, request)| matches!(request, Request::Command(command) if is_idle(at, command)))
            .collect();
        if sent.iter().chain(&requests).any(|idle| *idle) {
            let wire = &mut *self.wires[place];
            let (mut sent, mut requests) = (sent.into_iter(), requests.into_iter());
            wire.open.retain(|_| !sent.next().unwrap_or_default());
            wire.requests.retain(|_| !requests.next().unwrap_or_default());
        }
    }

    /// Removes the state between a client and a node if it has no further effect.
    fn forget_a_pair(&mut self, client: ClientIndex, node: NodeIndex) {
        if !self.is_over_between(client, node) {
            return;
        }
        let link = &self.clients[client].links[node];
        if link.state != LinkState::Down || link.wires > 0 || link.is_needed() {
            self.clients[client].links[node] = Link::new(&self.scope);
            self.wires.retain(|wire| wire.id.client != client || wire.id.node != node);
        }
    }

    /// Whether a client has finished, and cannot change the data of a node any more.
    pub(super) fn is_over_between(&self, client: ClientIndex, node: NodeIndex) -> bool {
        let state = &self.clients[client];
        if !self.is_done(state) || self.scope.mutant.is_some_and(Mutant::changes_nodes) {
            return false;
        }
        let link = &state.links[node];
        let wires = || self.wires.iter().filter(|wire| wire.id.client == client && wire.id.node == node);
        let under_way = || wires().flat_map(|wire| wire.commands());
        let writes = |command: &Command| {
            matches!(command, Command::Acquire { .. } | Command::Propose { .. } | Command::Extend { .. })
        };
        let releases = |command: &Command| matches!(command, Command::Release { .. });
        let may_write = under_way().any(writes) || !link.again.is_empty();
        let may_release = under_way().any(releases)
            || wires().flat_map(|wire| &wire.open).any(|sent| releases(&sent.command))
            || !link.session.has_nothing();
        let server = self.server(node);
        let mut standing = server.store.keys(server.time(self.now));
        let may_exist = server.copy.is_some() || standing.any(|(_, value)| owner(value) == Some(client));
        !(may_write || may_release && may_exist)
    }
}
