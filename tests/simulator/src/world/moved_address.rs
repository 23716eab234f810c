//! A failover behind one address. New connections reach the promoted replica, and open ones stay on the former master, which
//! still accepts commands. The manual promises safety only as long as probes work, so here they do.

use std::time::Duration;

use super::client::{Life, LinkState};
use super::server::Server;
use super::{ClientIndex, WireId, World};
use crate::protocol::time::Instant;
use crate::protocol::voter::messages::Input;
use crate::protocol::wire::NodeIndex;

/// A probe that works takes at most this long.
pub(crate) const MAX_PROBE_TIME: Duration = Duration::from_millis(500);

impl Server {
    /// Becomes the master, with the data that it has copied from `master`.
    fn succeed(&mut self, master: &mut Server) {
        self.store = master.old_store();
        self.late.clone_from(&master.late);
        self.boot = master.boot + 1;
        (self.history, self.former_history) = (master.history + 1, master.shared_history);
        (self.shared_history, self.always_master) = (Some(self.history), false);
    }
}

impl World {
    pub(super) fn move_address(&mut self, node: NodeIndex) {
        self.outlast_looks();
        let server = &mut *self.servers[node];
        let mut former = server.clone();
        server.succeed(&mut former);
        (server.process, server.started_at) = (server.boot, Instant::from_nanos(0));
        server.beside = Some(Box::new(former));
    }

    pub(super) fn move_address_back(&mut self, node: NodeIndex) {
        self.outlast_looks();
        let server = &mut *self.servers[node];
        let mut former = *server.beside.take().expect("the address has moved");
        let boot = former.boot;
        former.succeed(server);
        *server = former;
        self.keep_connections(node, boot);
        self.stop_former_master(node);
    }

    pub(super) fn stop_former_master(&mut self, node: NodeIndex) {
        self.servers[node].beside = None;
        let boot = self.servers[node].boot;
        for wire in self.wires.iter_mut().filter(|wire| wire.id.node == node && wire.boot != boot) {
            wire.requests.clear();
        }
        self.forget_what_is_over();
    }

    /// The probe sees the server that has the address when it begins.
    pub(super) fn start_probe(&mut self, id: WireId) {
        let (began_at, server) = (self.local(id.client), self.server(id.node));
        let found = server.up.then(|| server.facts(server.time(self.now)).replication);
        self.clients[id.client].links[id.node].probes.push_back((began_at, found));
    }

    pub(super) fn end_probe(&mut self, client: ClientIndex, node: NodeIndex) {
        let link = &mut self.clients[client].links[node];
        if let (Some((began_at, found)), LinkState::Up(id)) = (link.probes.pop_front(), link.state) {
            self.tell_voter(id, Input::Probed { began_at, found });
        }
    }

    pub(super) fn end_overdue_probes(&mut self) {
        if !self.scope.wakes_voters {
            return;
        }
        for (client, node) in self.pairs() {
            while self.clients[client].life == Life::Running
                && let Some((began_at, _)) = self.clients[client].links[node].probes.front()
                && self.local(client) >= *began_at + MAX_PROBE_TIME
            {
                self.end_probe(client, node);
            }
        }
    }
}
