//! Which lock a caller wants, and its settings. The settings are checked by the first call, so that setters cannot fail.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::client::Client;
use crate::client::claim::{CheckedLock, Purpose};
use crate::error::SettingsError;
use crate::protocol::claim::retry::AcquireDeadline;
use crate::protocol::settings::{
    DEFAULT_ACQUIRE_TIMEOUT, LockOptions, check_acquire_timeout, check_namespace, check_resource,
    check_signature,
};
use crate::protocol::wire::{Key, Signature, Usage};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    Mutex,
    /// The sides of a reader-writer lock.
    Read,
    Write,
}

/// Always in an `Arc`: each call owns a clone, so that its future borrows nothing.
#[derive(Clone)]
pub(crate) struct LockRequest {
    pub(crate) client: Arc<Client>,
    pub(crate) namespace: Arc<str>,
    pub(crate) resource: Vec<u8>,
    pub(crate) purpose: Purpose,
    pub(crate) access: Access,
    /// Settings that differ from those of the client.
    options: Option<Box<LockOptions>>,
    pub(crate) acquire_timeout: Option<Duration>,
    pub(crate) max_waiters: usize,
    /// The holder name, if it differs from that of the client.
    pub(crate) holder: Option<Arc<str>>,
    pub(crate) metadata: Option<String>,
    pub(crate) group: Arc<str>,
    checked: OnceLock<CheckedLock>,
}

impl LockRequest {
    /// A request for a plain lock, with the settings of the client.
    pub(crate) fn new(client: &Arc<Client>, namespace: &Arc<str>, resource: &[u8]) -> Arc<Self> {
        Arc::new(LockRequest {
            client: client.clone(),
            namespace: namespace.clone(),
            resource: resource.to_vec(),
            purpose: Purpose::Plain,
            access: Access::Mutex,
            options: None,
            acquire_timeout: client.settings.acquire_timeout,
            max_waiters: client.settings.max_waiters,
            holder: None,
            metadata: None,
            group: client.group.clone(),
            checked: OnceLock::new(),
        })
    }

    /// Changes this request, but not its clones.
    pub(crate) fn with(mut self: Arc<Self>, change: impl FnOnce(&mut Self)) -> Arc<Self> {
        let request = Arc::make_mut(&mut self);
        change(request);
        request.checked = OnceLock::new();
        self
    }

    pub(crate) fn options_mut(&mut self) -> &mut LockOptions {
        self.options.get_or_insert_with(|| Box::new(self.client.settings.options.clone()))
    }

    pub(crate) fn key(&self) -> Key {
        let key = Key::of_lock(&self.namespace, &self.resource);
        if self.access == Access::Read { key.with(Usage::Shared) } else { key }
    }

    /// Checks the settings. Nothing is sent before this has succeeded.
    pub(crate) fn check(&self) -> Result<CheckedLock, SettingsError> {
        if let Some(checked) = self.checked.get() {
            return Ok(checked.clone());
        }
        let LockRequest { client, namespace, resource, options, holder, metadata, .. } = self;
        check_namespace(namespace)?;
        check_resource(resource)?;
        let key = self.key();
        let config = match options {
            Some(options) => {
                let config = options.check(&client.config().nodes)?;
                client.log_long_ttl(options.ttl, &config);
                Arc::new(config)
            }
            None => client.config().clone(),
        };
        if self.access == Access::Read && !config.hold_at_least.is_zero() {
            return Err(SettingsError::new(
                "hold_at_least",
                config.hold_at_least,
                format_args!("zero for a reader"),
            ));
        }
        let signature = match (holder, metadata) {
            (None, None) => client.signature.clone(),
            (holder, metadata) => {
                let holder = holder.as_deref().unwrap_or(&client.settings.holder);
                check_signature(holder, metadata.as_deref())?;
                Signature::new(holder, metadata.as_deref())
            }
        };
        Ok(self.checked.get_or_init(|| CheckedLock { key, signature, config, purpose: self.purpose }).clone())
    }

    /// Returns the deadline of a call that starts now. If the user set no timeout, the call can also wait for restarted nodes. They can vote again after
    /// the longest life of a key.
    pub(crate) fn deadline(&self) -> Result<AcquireDeadline, SettingsError> {
        let LockRequest { client, acquire_timeout, .. } = self;
        let now = client.context.clock.now();
        let Some(timeout) = *acquire_timeout else {
            let extension_left = client.config().longest_life(client.config().max_ttl);
            return Ok(AcquireDeadline::DefaultTimeout {
                end: now + DEFAULT_ACQUIRE_TIMEOUT,
                extension_left,
            });
        };
        check_acquire_timeout(timeout)?;
        Ok(AcquireDeadline::Until(now + timeout))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::time::Instant;
    use crate::testing::MemoryNodes;

    /// Guarantee: Limited wait
    #[tokio::test(start_paused = true)]
    async fn restarts_extend_only_the_default_timeout() {
        const ASKED: Duration = Duration::from_secs(7);
        let nodes = MemoryNodes::new(1);
        let (silent, asking) =
            (nodes.redlock(), nodes.builder().acquire_timeout(ASKED).connect_lazy().expect("good"));
        let now = silent.mutex("a").request.client.context.clock.now();
        // The longest ttl, and what a slow clock adds.
        let (end, extension_left) = (now + DEFAULT_ACQUIRE_TIMEOUT, Duration::from_millis(10_102));
        for (mutex, deadline) in [
            (silent.mutex("a"), AcquireDeadline::DefaultTimeout { end, extension_left }),
            (silent.mutex("a").acquire_timeout(ASKED), AcquireDeadline::Until(now + ASKED)),
            (
                silent.mutex("a").acquire_timeout(DEFAULT_ACQUIRE_TIMEOUT),
                AcquireDeadline::Until(now + DEFAULT_ACQUIRE_TIMEOUT),
            ),
            (silent.mutex("a").wait_forever(), AcquireDeadline::Until(Instant::NEVER)),
            (asking.mutex("a"), AcquireDeadline::Until(now + ASKED)),
        ] {
            assert_eq!(mutex.request.deadline().ok(), Some(deadline), "{mutex:?}");
        }
        assert!(silent.mutex("a").acquire_timeout(Duration::ZERO).request.deadline().is_err());
    }
}
