//! The certificates of a node, as the user has passed them. `node/redis/transport/tls.rs` parses them.

use std::sync::Arc;

/// The certificates that the user configured for one node, as unparsed PEM.
#[derive(Clone, Default)]
pub(crate) struct Certificates {
    pub(crate) authorities: Option<Arc<[u8]>>,
    pub(crate) client: Option<ClientPem>,
}

/// The certificate chain of the client, and its private key.
#[derive(Clone)]
pub(crate) struct ClientPem {
    pub(crate) chain: Arc<[u8]>,
    pub(crate) key: Arc<[u8]>,
}

impl Certificates {
    pub(crate) fn is_empty(&self) -> bool {
        self.authorities.is_none() && self.client.is_none()
    }
}
