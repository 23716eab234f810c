//! A gateway that starts without waiting for Redis. An editor has saved its certificates with byte order marks.

use std::error::Error;

use redlock_quorum::{ConnectError, NodeConfig, Redlock};

use crate::Redis;

fn start(address: &str, certificate: &str, key: &str) -> Result<Redlock, ConnectError> {
    let node = NodeConfig::new(format!("rediss://{address}"));
    let node = node.ca_certificate(certificate).client_certificate(certificate, key);
    Redlock::builder().nodes(node).connect_lazy()
}

#[tokio::test]
async fn gateway_starts_with_byte_order_marks() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let address = &redis.addresses()[0];
    let identity = rcgen::generate_simple_self_signed(["gateway".to_owned()])?;
    let certificate = format!("\u{feff}{}", identity.cert.pem());
    let key = format!("\u{feff}{}", identity.signing_key.serialize_pem());
    start(address, &certificate, &key)?;
    assert!(start(address, &certificate, "\u{feff}").is_err());
    Ok(())
}
