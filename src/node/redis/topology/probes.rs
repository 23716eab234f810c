//! Runs the probes of a fixed address, for which the [voter](crate::protocol::voter) asks.

use std::sync::Arc;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};

use crate::node::redis::address::target::Target;
use crate::node::redis::context::NodeContext;
use crate::node::redis::transport::login::info_on_new_connection;
use crate::protocol::time::Instant;
use crate::protocol::voter::messages::Input;

/// The probes for one connection. A slow one continues until its timeout, beside later ones: the successor
/// may be slow, or the address may have moved again.
#[derive(Default)]
pub(crate) struct RunningProbes(FuturesUnordered<BoxFuture<'static, Input>>);

impl RunningProbes {
    pub(crate) fn start(&mut self, node: Arc<NodeContext>, server: Target, began_at: Instant) {
        let probe =
            async move { Input::Probed { began_at, found: info_on_new_connection(&node, &server).await } };
        self.0.push(Box::pin(probe));
    }

    /// Returns the result of the next probe that ends, or `None` if none is running. Cancel safe.
    pub(crate) async fn next(&mut self) -> Option<Input> {
        self.0.next().await
    }
}
