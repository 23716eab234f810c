//! Stores the term and the text of a leader beside its lock. Repeats this, because a restarted node may have lost them.

use std::sync::Arc;

use tokio::sync::Mutex as AsyncMutex;

use crate::api::lock::handle::LockHandle;
use crate::client::active_claim::ActiveClaim;
use crate::clock::sleep_until;
use crate::node::ReplySender;
use crate::protocol::fencing::token::FencingToken;
use crate::protocol::round::Round;
use crate::protocol::wire::{Command, Proclamation, Value};

pub(super) struct Publisher {
    pub(super) active: Arc<ActiveClaim>,
    value: Value,
    pub(super) term: FencingToken,
    /// The revision and the text. Locked while it is sent, so that revisions arrive in order.
    text: AsyncMutex<(u64, String)>,
}

impl Publisher {
    /// Stores the term on the nodes before the leader can publish a text, and repeats this until the leadership ends.
    pub(super) fn start(leadership: &LockHandle) -> Arc<Self> {
        let (active, term) = (leadership.first.clone(), leadership.token());
        let value = active.value().expect("an acquired lock has a value");
        let publisher = Arc::new(Publisher { active, value, term, text: AsyncMutex::default() });
        let (context, command) = (&publisher.active.context, publisher.command(&(0, String::new())));
        context.nodes.iter().for_each(|node| node.submit(command.clone(), ReplySender::ignored()));
        context.runtime.spawn(publisher.clone().repeat(leadership.clone()));
        publisher
    }

    async fn repeat(self: Arc<Self>, leadership: LockHandle) {
        let clock = &self.active.context.clock;
        loop {
            tokio::select! {
                biased;
                () = leadership.lost() => return,
                () = sleep_until(&**clock, clock.now() + self.active.config.ttl.as_duration() / 3) => {}
            }
            self.publish(None).await;
        }
    }

    pub(super) async fn publish(&self, new: Option<String>) -> Round {
        let mut text = self.text.lock().await;
        if let Some(new) = new {
            *text = (text.0 + 1, new);
        }
        self.active.context.ask_all(&self.active.config, &self.command(&text)).await
    }

    fn command(&self, (revision, text): &(u64, String)) -> Command {
        let said = Proclamation::new(&self.value, self.term, *revision, text);
        let (key, value, ttl) = (self.active.key().clone(), self.value.clone(), self.active.config.ttl);
        Command::Proclaim { key, value, said, ttl }
    }
}
