//! Gives each server one vote, even if several nodes lead to it.

use std::collections::BTreeMap;

use tokio::sync::watch;

use super::address::target::Target;

/// The node that counts for each connected server, by its `Link::server_id`. A server that is configured
/// under two addresses has only one vote.
#[derive(Default)]
pub(crate) struct ServerOwners(watch::Sender<BTreeMap<String, Target>>);

impl ServerOwners {
    /// Assigns the server to a node. If it belongs to another node, returns that node.
    pub(super) fn claim(&self, server_id: &str, node: &Target) -> Option<Target> {
        let mut other = None;
        self.0.send_modify(|owners| {
            let owner = owners.entry(server_id.to_owned()).or_insert_with(|| node.clone());
            other = (owner.name() != node.name()).then(|| owner.clone());
        });
        other
    }

    /// Frees the server, if it belongs to this node.
    pub(super) fn remove(&self, server_id: &str, node: &Target) {
        self.0
            .send_modify(|owners| owners.retain(|id, owner| id != server_id || owner.name() != node.name()));
    }

    /// Completes when the server no longer belongs to this node.
    pub(super) async fn is_left_by(&self, server_id: &str, node: &Target) {
        let mut owners = self.0.subscribe();
        let _ = owners
            .wait_for(|owners| owners.get(server_id).is_none_or(|owner| owner.name() != node.name()))
            .await;
    }
}
