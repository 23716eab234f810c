//! Simulates clients, nodes, their clocks, and the network between them, one step at a time. The claims, the store, the voters
//! and the pending releases are production code. Only the world around them is simulated.
//!
//! Nothing here is random: [`offers`](World::offers) lists the possible steps, and [`perform`](World::perform) takes one. Time
//! passes only in [`Step::Pass`] and [`Fault::Freeze`](super::fault::Fault::Freeze). All other steps take no time, so a delay is
//! a [`Step::Pass`] between two other steps.

mod client;
mod fencing;
mod fold;
mod job;
mod moved_address;
mod network;
mod offers;
mod server;
mod step;
mod voter;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use self::client::{Client, Life, LinkState};
pub(super) use self::fold::WorldHasher;
pub(super) use self::moved_address::MAX_PROBE_TIME;
use self::network::Wire;
use self::server::Server;
pub use self::step::{ClientIndex, Note, Span, Step, WireId};
use super::mutant::Mutant;
use super::part::Part;
use super::scope::{START, Scope};
use crate::protocol::claim::Claim;
use crate::protocol::event::{Event, Phase};
use crate::protocol::time::Instant;
use crate::protocol::wire::{Key, NodeIndex, Value};

/// The whole world at one moment.
#[derive(Clone)]
pub struct World {
    scope: Arc<Scope>,
    now: Instant,
    clients: Vec<Part<Client>>,
    servers: Vec<Part<Server>>,
    wires: Vec<Part<Wire>>,
    /// The number of faults that have begun.
    faults: u32,
    /// The number of healthy connections that broke.
    breaks: u32,
    /// Whether anything other than the protocol may have removed a key, or restored an old one.
    memory_changed: bool,
    /// The reader whose command has changed the key of a writer in the last step.
    pub(super) intruder: Option<ClientIndex>,
    notes: Vec<Note>,
}

impl World {
    const NAMESPACE: &str = "redlock";

    /// Creates a world in which nothing has happened. Clients are connected, unless the scope says otherwise.
    pub fn new(scope: Arc<Scope>) -> World {
        let mut world = World {
            now: START,
            clients: (0..scope.clients).map(|client| Part::new(Client::new(&scope, client))).collect(),
            servers: (0..scope.nodes).map(|node| Part::new(Server::new(&scope, node))).collect(),
            wires: Vec::new(),
            faults: 0,
            breaks: 0,
            memory_changed: false,
            intruder: None,
            notes: Vec::new(),
            scope,
        };
        if !world.scope.connects_late {
            for (client, node) in world.pairs() {
                world.dial(client, node);
                let Some(id) = world.wires.last().map(|wire| wire.id) else { continue };
                world.arrive(id);
                world.receive(id);
                // A second exchange, in which the client asks whether the node can vote.
                world.arrive(id);
                world.receive(id);
                while world.scope.uses_witness && world.wire(id).is_some_and(|wire| !wire.is_idle()) {
                    world.arrive(id);
                    world.receive(id);
                }
            }
        }
        world
    }

    /// Takes a step.
    pub fn perform(&mut self, step: Step) {
        self.happen(step);
        self.end_overdue_probes();
        if self.scope.folds {
            self.forget();
        }
    }

    fn happen(&mut self, step: Step) {
        self.notes.clear();
        self.intruder = None;
        match step {
            Step::Pass(span) => self.now = self.after(span),
            Step::Begin { client, wish } => self.begin(client, wish),
            Step::Tick { client } => {
                self.tell(client, &Event::Tick);
                self.see_to_what_is_due(client);
                self.continue_job(client);
                if !self.scope.mutant.is_some_and(Mutant::oversleeps) {
                    self.notes.push(Note::Woken { client });
                }
            }
            Step::WakeVoter { client, node } => self.wake_voter(client, node),
            Step::EndProbe { client, node } => self.end_probe(client, node),
            Step::Take { client } => self.take(client),
            Step::EndJob { client } => self.end_job(client),
            Step::Extend { client } => self.extend(client),
            Step::Alarm { client } => self.alarm(client),
            Step::Look => self.check_all_witnesses(),
            Step::Release { client } => self.tell(client, &Event::Release),
            Step::HandOff { client } => self.hand_off(client),
            Step::PassLease { client } => self.pass_lease(client),
            Step::Abandon { client } => self.tell(client, &Event::Abandon),
            Step::Connect { client, node } => self.dial(client, node),
            Step::Break { client, node } => {
                self.breaks += u32::from(!self.is_stranded(client, node));
                self.break_link(client, node);
            }
            Step::Arrive(id) => self.arrive(id),
            Step::Hear(id) => self.receive(id),
            Step::Lose(id) => self.wires.retain(|wire| wire.id != id),
            Step::Fault(fault) => self.fault(fault),
        }
    }

    /// What happened in the last step.
    pub fn notes(&self) -> &[Note] {
        &self.notes
    }

    /// The world's own time. The clocks of clients and nodes can differ from it.
    pub fn now(&self) -> Instant {
        self.now
    }

    /// The setting of this world.
    pub fn scope(&self) -> &Arc<Scope> {
        &self.scope
    }

    /// Whether anything other than the protocol may have removed a key, or restored an old one.
    pub fn memory_changed(&self) -> bool {
        self.memory_changed
    }

    /// Until when a client believes that it holds the lock, on its own clock. `None` if the client does not hold the lock.
    pub fn holds_until(&self, client: ClientIndex) -> Option<Instant> {
        let Client { wish, quirk, life, .. } = &*self.clients[client];
        let wish = wish.as_ref().filter(|wish| wish.won && *life != Life::Dead)?;
        let believed = match self.scope.mutant {
            Some(mutant) => mutant.believes_until(&wish.claim, quirk, &self.scope),
            None => wish.claim.valid_until().filter(|_| wish.claim.phase() == Phase::Held),
        };
        believed.filter(|until| self.local(client) < *until)
    }

    /// The time on a client's clock.
    pub fn local(&self, client: ClientIndex) -> Instant {
        self.clients[client].dial.read(self.now)
    }

    /// The claim of a client that competes for the lock or holds it.
    pub fn claim(&self, client: ClientIndex) -> Option<&Claim> {
        self.clients[client].wish.as_ref().map(|wish| &wish.claim)
    }

    /// When a claim must have given up, or must have reported that its lock is lost. This is a time on the client's clock.
    pub fn ends_by(&self, client: ClientIndex) -> Option<Instant> {
        let wish = self.clients[client].wish.as_ref()?;
        match wish.claim.phase() {
            Phase::Claiming => Some(wish.latest),
            Phase::Held => wish.claim.lost_at(),
            Phase::Lost | Phase::Over => None,
        }
    }

    /// The number of claims that a client has begun.
    pub fn begun(&self, client: ClientIndex) -> u32 {
        self.clients[client].begun
    }

    /// Whether a client's process still exists.
    pub fn is_alive(&self, client: ClientIndex) -> bool {
        self.clients[client].life != Life::Dead
    }

    /// Whether a node runs.
    pub fn is_up(&self, node: NodeIndex) -> bool {
        self.server(node).up
    }

    /// The keys of the lock on all nodes, and whether each key may remain after all locks are released. A key may remain in three
    /// cases: the node set it after the release was sent, the node set it after the client closed the connection, or the key
    /// comes from an old copy of the data.
    pub fn standing(&self) -> Vec<(NodeIndex, Value, bool)> {
        let mut standing = Vec::new();
        for (node, server) in self.servers.iter().enumerate() {
            let keys = server.store.holders(server.time(self.now)).filter(|(key, _)| **key == Self::key());
            standing.extend(keys.map(|(_, value)| (node, value.clone(), server.late.contains(value))));
        }
        standing
    }

    /// Whether a majority of the nodes has the key of a client that holds the lock.
    pub(super) fn is_on_a_majority(&self, client: ClientIndex) -> bool {
        self.nodes_with_key(client).len() > self.servers.len() / 2
    }

    /// The nodes that have the key of the lock that a client has won.
    pub(super) fn nodes_with_key(&self, client: ClientIndex) -> Vec<NodeIndex> {
        let held = self.claim(client).and_then(Claim::value);
        let own = self.standing().into_iter().filter(|(_, value, _)| Some(value) == held);
        own.map(|(node, ..)| node).collect()
    }

    /// Whether no command, answer or claim is left.
    pub fn is_quiet(&self) -> bool {
        let idle = |client: &Part<Client>| {
            client.life == Life::Dead
                || (client.wish.is_none()
                    && client.links.iter().all(|link| link.delayed.is_empty())
                    && client.is_due_at() == Instant::NEVER
                    && client.ending.iter().all(|wish| wish.claim.wake_at() == Instant::NEVER))
        };
        self.clients.iter().all(idle) && self.wires.iter().all(|wire| wire.is_idle())
    }

    /// Whether all clients whose process still exists are connected to all running nodes.
    pub fn is_connected(&self) -> bool {
        let connected = |client: usize, node: usize| {
            let link = &self.clients[client].links[node];
            matches!(link.state, LinkState::Up(_)) && !self.is_stranded(client, node)
        };
        self.pairs()
            .into_iter()
            .all(|(client, node)| !self.is_alive(client) || !self.server(node).up || connected(client, node))
    }

    pub(super) fn key() -> Key {
        Key::of_lock(Self::NAMESPACE, b"resource")
    }

    fn pairs(&self) -> Vec<(ClientIndex, NodeIndex)> {
        let nodes = self.servers.len();
        (0..self.clients.len()).flat_map(|client| (0..nodes).map(move |node| (client, node))).collect()
    }
}

/// Two worlds of one scope with equal hashes continue in the same way.
impl Hash for World {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let World { now, clients, servers, wires, faults, breaks, memory_changed, .. } = self;
        (now, clients, servers, wires, faults, breaks, memory_changed).hash(hasher);
    }
}
