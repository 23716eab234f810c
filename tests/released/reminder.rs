//! A monitor that repeats each warning at most once per hour.

use std::error::Error;
use std::process::Command;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Once, Skipped, blocking};
use tokio::time::sleep;

use crate::Redis;

const HOUR: Duration = Duration::from_secs(3_600);

#[tokio::test(start_paused = true)]
async fn warning_is_sent_again_after_an_hour() -> Result<(), Box<dyn Error>> {
    let redlock = MemoryNodes::new(3).redlock();
    let warn = || redlock.once("warning").slot("disk").remember(HOUR).run(async |_| ());
    assert_eq!(warn().await?, Once::Ran(()));
    sleep(HOUR * 3 / 4).await;
    assert_eq!(warn().await?, Once::Skipped(Skipped::Done));
    sleep(HOUR / 2).await;
    assert_eq!(warn().await?, Once::Ran(()));
    Ok(())
}

#[test]
fn warning_of_a_script_is_not_repeated_by_the_monitor() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let output = Command::new(env!("CARGO_BIN_EXE_redlock"))
        .args("once warning --slot disk --remember 1h -- echo sent".split(' '))
        .env("REDLOCK_NODES", redis.addresses().join(","))
        .output()?;
    assert!(output.status.success() && output.stdout == b"sent\n", "{output:?}");

    let warning = blocking::Redlock::connect(redis.addresses())?.once("warning").slot("disk").remember(HOUR);
    assert_eq!(warning.run(|_| ())?, Once::Skipped(Skipped::Done));
    Ok(())
}
