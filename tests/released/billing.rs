//! A billing service in Kubernetes. It builds its address from variables, and deletes its private key after reading it.

use std::error::Error;

use redlock_quorum::{ConnectError, Redlock, RedlockBuilder};

use crate::Redis;

#[tokio::test]
async fn port_from_kubernetes_is_refused_with_the_address() {
    let port = "tcp://127.0.0.1:6379";
    let error =
        Redlock::builder().nodes(format!("redis://redis:{port}")).connect_lazy().expect_err("no port");
    assert!(matches!(error, ConnectError::Settings(_)) && error.to_string().contains(port), "{error}");
}

#[tokio::test]
async fn service_starts_after_it_has_deleted_its_key() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let identity = rcgen::generate_simple_self_signed(["billing".to_owned()])?;
    let (certificate, key) = (redis.file("tls.crt"), redis.file("tls.key"));
    std::fs::write(&certificate, identity.cert.pem())?;
    std::fs::write(&key, identity.signing_key.serialize_pem())?;
    let builder: RedlockBuilder = serde_json::from_value(serde_json::json!({ "nodes": [{
        "address": format!("rediss://{}", redis.addresses()[0]),
        "ca_certificate": certificate,
        "client_certificate": certificate,
        "client_key": key,
    }]}))?;
    std::fs::remove_file(key)?;
    builder.connect_lazy()?;
    Ok(())
}
