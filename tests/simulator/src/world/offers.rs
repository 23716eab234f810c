//! Lists the possible next steps, and how likely each one is.

use std::time::Duration;

use super::client::{Client, Life, LinkState, Way, Wish};
use super::network::Wire;
use super::{ClientIndex, Span, Step, WireId, World};
use crate::choose::Offer;
use crate::fault::{Fault, FaultClass};
use crate::protocol::claim::Claim;
use crate::protocol::event::Phase;
use crate::protocol::once::JobState;
use crate::protocol::time::Instant;
use crate::protocol::voter::readiness::Use;
use crate::protocol::wire::NodeIndex;
use crate::scope::StepWeights;

impl World {
    /// Lists the possible next steps.
    pub fn offers(&self, out: &mut Vec<Offer>) {
        out.clear();
        let weather = &self.scope.weather;
        let mut offer = |weight: u32, step: Step| {
            if weight > 0 {
                out.push(Offer { weight, step });
            }
        };
        for &(span, weight) in &weather.spans {
            if self.after(span) > self.now && self.now < self.scope.ends_at {
                offer(weight, Step::Pass(span));
            }
        }
        for (index, client) in self.clients.iter().enumerate() {
            if client.life == Life::Running {
                self.offer_client(index, client, &mut offer);
            }
        }
        for wire in &self.wires {
            self.offer_wire(wire, &mut offer);
        }
        let spent = self.faults >= self.scope.most_faults;
        for &(class, weight) in &weather.faults {
            self.faults_of(class, &mut |fault: Fault| {
                let beginning = if spent { 0 } else { weight };
                offer(if fault.mends() { weather.mending } else { beginning }, Step::Fault(fault));
            });
        }
    }

    fn offer_client(&self, index: ClientIndex, client: &Client, offer: &mut impl FnMut(u32, Step)) {
        let weather = &self.scope.weather;
        let now = client.dial.read(self.now);
        match &client.wish {
            None if client.begun < self.scope.most_claims && self.may_begin(index) => {
                for wish in 0..self.scope.options.len() {
                    offer(weather.begin, Step::Begin { client: index, wish });
                }
            }
            None => {}
            Some(wish) => {
                let phase = wish.claim.phase();
                if now >= self.wakes_at(&wish.claim) {
                    offer(weather.wake, Step::Tick { client: index });
                }
                if !wish.won {
                    offer(weather.abandon, Step::Abandon { client: index });
                } else if !wish.in_hand {
                    offer(weather.take, Step::Take { client: index });
                    offer(weather.abandon, Step::Abandon { client: index });
                } else {
                    offer(
                        if phase == Phase::Held { weather.release } else { weather.wake },
                        Step::Release { client: index },
                    );
                    if wish.job.as_ref().is_some_and(|job| job.run.state() == JobState::Running) {
                        offer(weather.release, Step::EndJob { client: index });
                    }
                    if phase == Phase::Held && client.begun < self.scope.most_claims {
                        offer(weather.hand_off, Step::HandOff { client: index });
                    }
                    // In any phase, because the rule must refuse a lost lock.
                    offer(weather.pass_lease, Step::PassLease { client: index });
                    if phase == Phase::Held && wish.extensions < self.scope.most_extensions {
                        offer(weather.extend, Step::Extend { client: index });
                        offer(weather.alarm, Step::Alarm { client: index });
                    }
                }
            }
        }
        let ends = client.ending.iter().any(|wish| now >= wish.claim.wake_at());
        let is_awake = client.wish.as_ref().is_some_and(|wish| now >= self.wakes_at(&wish.claim));
        if client.wish.is_none() && ends || !is_awake && now >= client.is_due_at() {
            offer(weather.wake, Step::Tick { client: index });
        }
        for (node, link) in client.links.iter().enumerate() {
            if self.scope.wakes_voters && now >= link.voter.wake_at() {
                offer(weather.wake, Step::WakeVoter { client: index, node });
            }
            if !link.probes.is_empty() {
                offer(weather.hear, Step::EndProbe { client: index, node });
            }
            match link.state {
                // This connection has no further effect.
                _ if self.is_over_between(index, node) => {}
                LinkState::Down if self.server(node).up => {
                    offer(weather.dial, Step::Connect { client: index, node });
                }
                LinkState::Down => {}
                LinkState::Dialling(_) | LinkState::Up(_) => {
                    offer(self.break_weight(index, node), Step::Break { client: index, node });
                }
            }
        }
    }

    /// How likely it is that a connection breaks. If its server process has ended, it breaks soon. A healthy connection can break
    /// at any time, unless the client has too many closed connections with commands in flight.
    fn break_weight(&self, client: ClientIndex, node: NodeIndex) -> u32 {
        const MOST_UNDER_WAY: usize = 3;
        let under_way = self.wires.iter().filter(|wire| wire.broken && wire.id.client == client).count();
        if self.is_stranded(client, node) {
            let StepWeights { wake, mending, .. } = self.scope.weather;
            if wake > 0 { wake } else { mending }
        } else if under_way >= MOST_UNDER_WAY || self.breaks >= self.scope.most_breaks {
            0
        } else {
            self.scope.weather.breaks
        }
    }

    /// Whether a client may begin a claim now. If clients begin in order, a search does not repeat histories in which only
    /// clients are exchanged.
    fn may_begin(&self, client: ClientIndex) -> bool {
        !self.scope.in_order || client == 0 || self.clients[client - 1].begun > 0
    }

    fn offer_wire(&self, wire: &Wire, offer: &mut impl FnMut(u32, Step)) {
        let weather = &self.scope.weather;
        let WireId { client, node, .. } = wire.id;
        let (server, way) = (self.server(node), self.clients[client].links[node].way);
        let reaches = server.up && !server.stalled && !self.leads_nowhere(wire) && way != Way::Shut;
        if !wire.requests.is_empty() && reaches {
            offer(if wire.broken { weather.late } else { weather.arrive }, Step::Arrive(wire.id));
        }
        if !wire.answers.is_empty()
            && !wire.broken
            && way == Way::Open
            && self.clients[client].life == Life::Running
        {
            offer(weather.hear, Step::Hear(wire.id));
        }
        if wire.broken {
            offer(weather.late, Step::Lose(wire.id));
        }
    }

    fn faults_of(&self, class: FaultClass, offer: &mut dyn FnMut(Fault)) {
        let clients = || self.clients.iter().enumerate();
        for (node, server) in self.servers.iter().enumerate() {
            match class {
                FaultClass::Crashes if server.up => offer(Fault::Crash(node)),
                FaultClass::Crashes => offer(Fault::RestartWithMemory(node)),
                FaultClass::Amnesia if server.up => offer(Fault::Crash(node)),
                FaultClass::Amnesia => offer(Fault::RestartEmpty(node)),
                FaultClass::Staleness if server.up => {
                    offer(Fault::Copy(node));
                    offer(Fault::Attach(node));
                    if server.copy.is_some() {
                        offer(Fault::Promote(node));
                    }
                }
                FaultClass::Staleness if server.copy.is_some() => offer(Fault::RestartStale(node)),
                FaultClass::HiddenRestarts if server.up => {
                    offer(Fault::Copy(node));
                    offer(Fault::HiddenRestart(node));
                }
                FaultClass::Failovers if server.up => {
                    offer(Fault::Copy(node));
                    if server.copy.is_some() {
                        offer(Fault::Promote(node));
                    }
                    if server.former.is_some() {
                        offer(Fault::Return(node));
                    }
                }
                FaultClass::MovedAddresses if server.up => {
                    offer(Fault::Copy(node));
                    if server.beside.is_some() {
                        offer(Fault::MoveBack(node));
                        offer(Fault::StopFormer(node));
                    } else {
                        offer(Fault::Move(node));
                    }
                    // A client that has never seen the history of the replica cannot know its heir.
                    if server.shared_history == Some(0) {
                        offer(Fault::Revive(node));
                    }
                }
                FaultClass::Replacement if server.up => {
                    offer(Fault::Replace(node));
                    offer(Fault::Resync(node));
                }
                FaultClass::Stalls if server.stalled => offer(Fault::Resume(node)),
                FaultClass::Stalls => offer(Fault::Stall(node)),
                FaultClass::Fullness if server.full => offer(Fault::Drain(node)),
                FaultClass::Fullness => offer(Fault::Fill(node)),
                FaultClass::Eviction => {
                    self.scope.victims().for_each(|victim| offer(Fault::Evict(node, victim)));
                }
                FaultClass::Flushes => offer(Fault::Flush(node)),
                FaultClass::Purges => offer(Fault::Purge(node)),
                FaultClass::WrongTokens if node == 0 && self.servers.len() > 2 => offer(Fault::Corrupt(node)),
                FaultClass::Jumps => {
                    offer(Fault::JumpForward(node));
                    offer(Fault::JumpBack(node));
                }
                FaultClass::Cuts => clients().for_each(|(index, client)| match client.links[node].way {
                    Way::Open => {
                        offer(Fault::Cut(index, node));
                        offer(Fault::Mute(index, node));
                    }
                    Way::There | Way::Shut => offer(Fault::Mend(index, node)),
                }),
                _ => {}
            }
        }
        match class {
            FaultClass::Deletions => offer(Fault::Delete),
            FaultClass::Pauses => clients().for_each(|(index, client)| match client.life {
                Life::Running => offer(Fault::Pause(index)),
                Life::Paused(_) => offer(Fault::Continue(index)),
                Life::Dead => {}
            }),
            FaultClass::Deaths => {
                clients()
                    .filter(|(_, client)| client.life != Life::Dead)
                    .for_each(|(index, _)| offer(Fault::Die(index)));
            }
            FaultClass::Reconfigurations => clients()
                .filter(|(_, client)| client.life == Life::Running)
                .for_each(|(index, _)| offer(Fault::Reconfigure(index))),
            FaultClass::Freezes => clients()
                .filter(|(_, client)| client.life == Life::Running)
                .for_each(|(index, _)| offer(Fault::Freeze(index))),
            _ => {}
        }
    }

    /// When the client wakes a claim.
    fn wakes_at(&self, claim: &Claim) -> Instant {
        match self.scope.mutant {
            Some(mutant) if mutant.waits_for_ever(claim) => Instant::NEVER,
            _ => claim.wake_at(),
        }
    }

    pub(super) fn after(&self, span: Span) -> Instant {
        match span {
            Span::Micros(micros) => self.now + Duration::from_micros(micros.into()),
            Span::Ttl => self.now + self.scope.max_ttl().as_duration(),
            Span::UntilDue => self.next_due().unwrap_or(self.now),
        }
    }

    /// When the next event happens by itself: a timer of a claim, the end of a validity or a key, or a node that can vote again.
    pub fn next_due(&self) -> Option<Instant> {
        let mut next = Instant::NEVER;
        let mut consider = |moment: Instant| {
            if moment > self.now && moment < next {
                next = moment;
            }
        };
        // A lost lock that was released has no further effect.
        let is_lost = |wish: &Wish| wish.claim.state() == "Lost, released";
        for client in self.clients.iter().filter(|client| client.life != Life::Dead) {
            for wish in client.wish.iter().chain(&client.ending) {
                if self.scope.weather.wake > 0 {
                    consider(client.dial.when(self.wakes_at(&wish.claim)));
                }
                if let Some(valid_until) = wish.claim.valid_until().filter(|_| !is_lost(wish)) {
                    consider(client.dial.when(valid_until));
                }
            }
            consider(client.dial.when(client.is_due_at()));
            if self.scope.wakes_voters {
                client.links.iter().for_each(|link| consider(client.dial.when(link.voter.wake_at())));
            }
            // A client that makes no more attempts does not need the votes of nodes.
            let asks_no_more = client.begun >= self.scope.most_claims && client.wish.iter().all(is_lost);
            if !asks_no_more {
                for readiness in client.links.iter().map(|link| link.voter.readiness()) {
                    consider(client.dial.when(readiness.for_use(Use::Plain).from));
                    if self.scope.uses_witness && client.fencing.is_some() {
                        consider(client.dial.when(readiness.for_use(Use::Fenced).from));
                    }
                }
            }
        }
        for server in self.servers.iter().filter(|server| server.up) {
            for expires_at in server.store.ends() {
                consider(server.dial.when(expires_at));
            }
            // No wait of a client shows when this ledger is old.
            if self.scope.has_foreign_lock
                && let Some(header) = server.store.header(Self::NAMESPACE.as_bytes())
            {
                consider(server.dial.when(header.since + self.scope.max_ttl().as_duration()));
            }
        }
        (next < Instant::NEVER).then_some(next)
    }
}
