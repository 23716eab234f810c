//! A payroll service whose certificates are renewed in place.

use std::error::Error;
use std::io::ErrorKind;

use redlock_quorum::{NodeConfig, Redlock, RedlockBuilder};

use crate::Redis;

#[tokio::test]
async fn service_starts_once_its_certificates_are_issued() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let address = format!("rediss://{}", redis.addresses()[0]);
    let (certificate, key) = (redis.file("tls.crt"), redis.file("tls.key"));
    let node = || -> std::io::Result<NodeConfig> {
        NodeConfig::new(&address)
            .ca_certificate_file(&certificate)?
            .client_certificate_files(&certificate, &key)
    };
    assert_eq!(node().expect_err("not issued yet").kind(), ErrorKind::NotFound);

    let identity = rcgen::generate_simple_self_signed(["payroll".to_owned()])?;
    std::fs::write(&certificate, identity.cert.pem())?;
    std::fs::write(&key, identity.signing_key.serialize_pem())?;
    Redlock::builder().nodes(node()?).connect_lazy()?;

    let builder: RedlockBuilder = serde_json::from_value(serde_json::json!({ "nodes": [{
        "address": address,
        "ca_certificate": certificate,
        "client_certificate": certificate,
        "client_key": key,
        "reload_certificates": true,
    }]}))?;
    assert!(builder.findings().is_empty());
    builder.connect_lazy()?;
    Ok(())
}
