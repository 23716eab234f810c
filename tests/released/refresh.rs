//! A cron line that refreshes a cache, also during an outage. It alerts on 125, which an old password gives.

use std::error::Error;
use std::process::Command;

use crate::Redis;

fn refresh(address: &str) -> Result<(Option<i32>, String), Box<dyn Error>> {
    let line = "run refresh --nonblock --if-unreachable run -- echo refreshed";
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    let output = command.env("REDLOCK_NODES", address).args(line.split(' ')).output()?;
    Ok((output.status.code(), String::from_utf8(output.stdout)?))
}

#[test]
fn rejected_login_gives_125_and_no_refresh() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let address = format!("redis://cache:old@{}", redis.addresses()[0]);
    assert_eq!(refresh(&address)?, (Some(125), String::new()));
    Ok(())
}

#[test]
fn outage_still_gives_a_refresh() -> Result<(), Box<dyn Error>> {
    let (_reserved, address) = Redis::down();
    assert_eq!(refresh(&format!("redis://cache:old@{address}"))?, (Some(0), "refreshed\n".to_owned()));
    Ok(())
}
