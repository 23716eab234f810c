//! A crontab whose lines with `--wait` must run, although Redis is down at their start.

use std::process::{Command, Stdio};

use crate::Redis;

#[tokio::test]
async fn lines_with_wait_outlast_a_server_that_is_down() {
    let mut redis = Redis::start(1);
    let nodes = redis.addresses().join(",");
    let start = |line: &str| {
        let mut command = Command::new("timeout");
        command.args(["100", env!("CARGO_BIN_EXE_redlock")]).env("REDLOCK_NODES", &nodes);
        command.args(line.split(' ')).args(["--", "sh", "-c", "exit 7"]);
        command.stdin(Stdio::null()).spawn().expect("started")
    };
    redis.kill();
    let lines = ["run sync --wait 1h", "once backup --slot 1 --wait"];
    let commands = lines.map(start);
    // The outage is longer than the 10 s for which a line without `--wait` tries.
    assert_eq!(start("run probe --wait 15s").wait().expect("started").code(), Some(125));
    redis.restart_empty().await;
    for (mut command, line) in commands.into_iter().zip(lines) {
        assert_eq!(command.wait().expect("started").code(), Some(7), "{line}");
    }
}
