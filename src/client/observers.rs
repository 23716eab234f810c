//! What the observers of one election share in a client: the wake-ups, and the last question to the nodes. So
//! any number of them cost the servers as much as one. A wake-up is only a hint that the keys may have
//! changed: an observer then needs a newer question.
//!
//! The nodes report the changes of other clients (`CLIENT TRACKING`), so observers need no place on the wait
//! list, where they would take notifications from candidates. The nodes do not report this client's own
//! changes: whatever makes one calls [`Observers::wake`].

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;

use crate::client::context::{ClientContext, QuestionToAll};
use crate::protocol::settings::LockConfig;
use crate::protocol::time::Instant;
use crate::protocol::wire::{Command, Key};
use crate::system::sync::lock;

/// The observed elections of one client. Each is listed under the key of its lock, and under that of its
/// proclamation. Elections can share one of these, because a name in the empty namespace can be any key.
#[derive(Default)]
pub(crate) struct Observers(Mutex<BTreeMap<Key, Vec<Arc<Election>>>>);

struct Election {
    /// The keys of the lock and of the proclamation.
    keys: [Key; 2],
    /// Changes only while [`Observers`] is locked.
    observers: AtomicUsize,
    /// The number of wake-ups.
    wake_ups: watch::Sender<u64>,
    /// Locked while a question is submitted. A wake-up must not lock it, because a node can cause one then.
    last_question: Mutex<Option<Question>>,
}

/// The nodes deliver their answers by themselves, so an observer that is not polled delays no other.
#[derive(Clone)]
pub(crate) struct Question {
    pub(crate) answers: Arc<QuestionToAll>,
    /// Counts the questions about this election.
    pub(crate) number: u64,
    asked_at: Instant,
    /// The number of wake-ups before it was asked.
    wake_ups: u64,
    quorum_timeout: Duration,
}

impl Observers {
    pub(crate) fn subscribe(self: &Arc<Self>, key: &Key) -> Subscription {
        let keys = [key.clone(), Key::from_wire(&key.proclamation_key().concat())];
        let mut listed = lock(&self.0);
        let known = listed.get(key).into_iter().flatten().find(|election| election.keys == keys).cloned();
        let election = known.unwrap_or_else(|| {
            let election = Arc::new(Election {
                keys,
                observers: AtomicUsize::new(0),
                wake_ups: watch::Sender::default(),
                last_question: Mutex::default(),
            });
            for key in &election.keys {
                listed.entry(key.clone()).or_default().push(election.clone());
            }
            election
        });
        election.observers.fetch_add(1, Ordering::Relaxed);
        Subscription { observers: self.clone(), wake_ups: election.wake_ups.subscribe(), election }
    }

    pub(crate) fn wake(&self, key: &Key) {
        for election in lock(&self.0).get(key).into_iter().flatten() {
            election.wake();
        }
    }

    pub(crate) fn wake_all(&self) {
        for election in lock(&self.0).values().flatten() {
            election.wake();
        }
    }
}

impl Election {
    fn wake(&self) {
        self.wake_ups.send_modify(|count| *count += 1);
    }
}

/// One observer's share of an election.
pub(crate) struct Subscription {
    observers: Arc<Observers>,
    election: Arc<Election>,
    wake_ups: watch::Receiver<u64>,
}

impl Subscription {
    /// Waits for a wake-up since the last [question](Self::question).
    pub(crate) async fn changed(&mut self) {
        self.wake_ups.changed().await.expect("the election has the sender");
    }

    /// Returns a question that was asked after the last wake-up. That of another observer is good enough if
    /// its number is above `last_read`, and it is younger than `max_age`. Without `last_read`, it is a new one.
    pub(crate) fn question(
        &mut self,
        context: &ClientContext,
        config: &LockConfig,
        last_read: Option<u64>,
        max_age: Duration,
    ) -> Question {
        let (wake_ups, now) = (*self.wake_ups.borrow_and_update(), context.clock.now());
        let mut last = lock(&self.election.last_question);
        if let Some(question) = &*last
            && last_read.is_some_and(|number| number < question.number)
            && question.wake_ups >= wake_ups
            && now.since(question.asked_at) < max_age
            && question.quorum_timeout == config.quorum_timeout
        {
            return question.clone();
        }
        let follow = |_| Command::Follow { key: self.election.keys[0].clone() };
        let (answers, deliveries) = context.submit_to_all(config, follow);
        let number = last.as_ref().map_or(0, |last| last.number + 1);
        let question =
            Question { answers, number, asked_at: now, wake_ups, quorum_timeout: config.quorum_timeout };
        *last = Some(question.clone());
        drop(last);
        deliveries.run();
        question
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut listed = lock(&self.observers.0);
        if self.election.observers.fetch_sub(1, Ordering::Relaxed) > 1 {
            return;
        }
        for key in &self.election.keys {
            let Some(elections) = listed.get_mut(key) else { continue };
            elections.retain(|other| !Arc::ptr_eq(other, &self.election));
            if elections.is_empty() {
                listed.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn dropped_subscription_removes_only_itself() {
        let (observers, key) = (Arc::new(Observers::default()), Key::of_lock("redlock", b"a"));
        let (first, mut second) = (observers.subscribe(&key), observers.subscribe(&key));
        drop(first);
        observers.wake(&key);
        assert!(second.changed().now_or_never().is_some());
        drop(second);
        assert!(lock(&observers.0).is_empty());
    }
}
