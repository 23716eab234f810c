//! A service that sends invoices once per month. It pages an operator if trying again cannot help.

use std::error::Error;
use std::process::Command;

use redlock_quorum::{AcquireError, Once, Redlock, RunError};

use crate::Redis;

/// The namespace has the locks of jobs, but `NAMESPACE#*` has their records.
const WITHOUT_RECORDS: &str = "ACL SETUSER billing on >secret ~redlock:* &* +@all";

async fn administer(redis: &Redis, line: &str) -> Result<(), Box<dyn Error>> {
    let client = redis::Client::open(format!("redis://{}", redis.addresses()[0]))?;
    let words: Vec<_> = line.split(' ').collect();
    Ok(redis::Cmd::new().arg(words).exec(&mut client.get_connection()?)?)
}

fn address(redis: &Redis) -> String {
    format!("redis://billing:secret@{}", redis.addresses()[0])
}

#[tokio::test]
async fn forbidden_record_is_reported_as_a_refusal() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    administer(&redis, WITHOUT_RECORDS).await?;
    let redlock = Redlock::connect(address(&redis)).await?;
    let send = async || redlock.once("invoices").slot("2026-12").run(async |_lock| ()).await;
    assert!(matches!(send().await, Err(RunError::Acquire(AcquireError::Refused(_)))));

    administer(&redis, "ACL SETUSER billing ~redlock#*").await?;
    assert_eq!(send().await?, Once::Ran(()));
    assert!(matches!(send().await?, Once::Skipped(_)));
    Ok(())
}

#[tokio::test]
async fn forbidden_record_is_no_outage_for_a_cron_line() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    administer(&redis, WITHOUT_RECORDS).await?;
    let line = "once invoices --slot 2026-12 --if-unreachable run -- echo sent";
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    let output = command.env("REDLOCK_NODES", address(&redis)).args(line.split(' ')).output()?;
    assert_eq!((output.status.code(), output.stdout.is_empty()), (Some(125), true));
    Ok(())
}
