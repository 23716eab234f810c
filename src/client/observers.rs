//! Wakes the observers of an election when its keys may have changed. A wake-up is only a hint: the observer
//! then asks the nodes.
//!
//! The nodes report the changes of other clients (`CLIENT TRACKING`), so observers need no place on the wait
//! list, where they would take notifications from candidates. The nodes do not report this client's own
//! changes: whatever makes one calls [`Observers::wake`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures::FutureExt;
use tokio::sync::Notify;

use crate::protocol::wire::Key;
use crate::system::sync::lock;

/// The observers of one client. Each is listed under the key of the lock, and under that of the proclamation.
#[derive(Default)]
pub(crate) struct Observers(Mutex<BTreeMap<Key, Vec<Arc<Notify>>>>);

impl Observers {
    pub(crate) fn subscribe(self: &Arc<Self>, key: &Key) -> Subscription {
        let keys = [key.clone(), Key::from_wire(&key.proclamation_key().concat())];
        let changed = Arc::new(Notify::new());
        for key in &keys {
            lock(&self.0).entry(key.clone()).or_default().push(changed.clone());
        }
        Subscription { observers: self.clone(), keys, changed }
    }

    pub(crate) fn wake(&self, key: &Key) {
        lock(&self.0).get(key).into_iter().flatten().for_each(|changed| changed.notify_one());
    }

    pub(crate) fn wake_all(&self) {
        lock(&self.0).values().flatten().for_each(|changed| changed.notify_one());
    }
}

pub(crate) struct Subscription {
    observers: Arc<Observers>,
    keys: [Key; 2],
    changed: Arc<Notify>,
}

impl Subscription {
    /// Waits for a wake-up. One that came before this call counts.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// Forgets earlier wake-ups. Call it before reading the keys.
    pub(crate) fn clear(&self) {
        self.changed.notified().now_or_never();
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut observers = lock(&self.observers.0);
        for key in &self.keys {
            let Some(listed) = observers.get_mut(key) else { continue };
            listed.retain(|other| !Arc::ptr_eq(other, &self.changed));
            if listed.is_empty() {
                observers.remove(key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dropped_subscription_removes_only_itself() {
        let (observers, key) = (Arc::new(Observers::default()), Key::of_lock("redlock", b"a"));
        let (first, second) = (observers.subscribe(&key), observers.subscribe(&key));
        drop(first);
        observers.wake(&key);
        assert!(second.changed().now_or_never().is_some());
        drop(second);
        assert!(lock(&observers.0).is_empty());
    }
}
