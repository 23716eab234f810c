//! A cron line that builds a sitemap, also during an outage of its Redis Cluster. It alerts on 125, which a user without the ACL
//! permission for `CLUSTER SLOTS` gives.

use std::error::Error;

use tokio::process::Command;

#[tokio::test]
async fn denied_discovery_gives_125_and_no_sitemap() -> Result<(), Box<dyn Error>> {
    let (_cluster, masters) = crate::redis_cluster().await;
    for master in &masters {
        let mut connection = redis::Client::open(format!("redis://{master}"))?.get_connection()?;
        let user = ["SETUSER", "site", "on", ">secret", "~*", "&*", "+@all", "-cluster"];
        redis::cmd("ACL").arg(&user).exec(&mut connection)?;
    }
    let address = format!("redis+cluster://site:secret@{}", masters.join(","));
    let line = "run sitemap --nonblock --if-unreachable run -- echo built";
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    let output = command.env("REDLOCK_NODES", address).args(line.split(' ')).output().await?;
    assert_eq!((output.status.code(), String::from_utf8(output.stdout)?), (Some(125), String::new()));
    Ok(())
}
