//! Which lock a caller wants, and its settings. The settings are checked by the first call, so that setters
//! cannot fail.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use crate::client::Client;
use crate::client::claim::{CheckedLock, Purpose};
use crate::error::{AcquireError, SettingsError};
use crate::protocol::settings::{LockOptions, check_group, check_namespace, check_resource, check_signature};
use crate::protocol::time::Instant;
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

    /// A caller that passes the rest of its deadline, of which nothing is left, still gets one attempt.
    pub(crate) fn tries_once(&self) -> bool {
        self.acquire_timeout == Some(Duration::ZERO)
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
        check_group(&self.group)?;
        let key = self.key();
        let config = match options {
            Some(options) => {
                let config = options.check(&client.config().nodes)?;
                client.log_long_ttl(options.ttl, &config);
                client.log_tight_renewal(&config);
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

    pub(crate) fn now(&self) -> Instant {
        self.client.context.clock.now()
    }

    /// Returns why the local callers of a lock do not get it, if this is known.
    pub(crate) fn local_error(&self, key: &Key) -> Option<AcquireError> {
        Some(self.client.locks.cause(key)?.into_error(key, self.now()))
    }
}
