//! A service that has its own TLS client and logger, and adds locks as the manual says. `tests/package` builds it
//! outside the workspace, because it needs aws-lc, and must not have the feature `tls`.
//!
//! A process installs its provider only once, so the argument selects one scenario.

use redlock_quorum::{ConnectError, RedlockBuilder, RunError};
use rustls::crypto::{CryptoProvider, aws_lc_rs};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    env_logger::init();
    match std::env::args().nth(1).as_deref() {
        Some("installed") => installed_provider_is_used().await,
        Some("missing") => missing_provider_harms_no_other_client().await,
        Some("unsuitable") => unsuitable_provider_is_refused().await,
        other => Err(format!("unknown scenario {other:?}").into()),
    }
}

/// Loses a lock, so that the library logs a warning.
async fn installed_provider_is_used() -> Result<()> {
    rustls::crypto::aws_lc_rs::default_provider().install_default().expect("the first provider");
    redis::cmd("PING").exec_async(&mut own_client().await?).await?;
    let redlock = RedlockBuilder::from_env()?.connect().await?;
    let operator = RedlockBuilder::from_env()?.connect().await?;
    let export = redlock.mutex("export").run(async |_lock| {
        operator.mutex("export").force_release().await.expect("a reply");
        std::future::pending::<()>().await;
    });
    let result = export.await;
    assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
    Ok(())
}

async fn missing_provider_harms_no_other_client() -> Result<()> {
    assert_refused("finds none installed").await?;
    assert!(CryptoProvider::get_default().is_none(), "the library has installed a provider");
    // This would panic if the library had enabled a second provider.
    Ok(redis::cmd("PING").exec_async(&mut own_client().await?).await?)
}

async fn unsuitable_provider_is_refused() -> Result<()> {
    let provider = CryptoProvider { cipher_suites: Vec::new(), ..aws_lc_rs::default_provider() };
    provider.install_default().expect("the first provider");
    assert_refused("is unsuitable").await
}

async fn own_client() -> Result<redis::aio::MultiplexedConnection> {
    let client = redis::Client::open(std::env::var("REDLOCK_NODES")?)?;
    // The default timeouts are too short for a busy machine.
    let config = redis::AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
    Ok(client.get_multiplexed_async_connection_with_config(&config).await?)
}

async fn assert_refused(cause: &str) -> Result<()> {
    let result = RedlockBuilder::from_env()?.connect().await;
    let Err(ConnectError::Settings(error)) = result else { panic!("{result:?}") };
    let message = error.to_string();
    println!("{message}");
    assert!(message.contains(cause) && message.contains("install_default()"));
    Ok(())
}
