//! A crontab whose lines must end soon, or run without a lock, if Redis is down at their start.

use std::process::{Command, Stdio};

use crate::Redis;

#[test]
fn lines_do_not_wait_for_a_server_that_is_down() {
    let (_port, down) = Redis::down();
    let lines = [
        ("run sync", 125),
        ("once report --every 1h", 125),
        ("run refresh --wait 1h --if-unreachable run", 7),
        ("once prune --every 1d --wait --if-unreachable run", 7),
    ];
    let commands = lines.map(|(line, _)| {
        let mut command = Command::new("timeout");
        command.args(["100", env!("CARGO_BIN_EXE_redlock")]).env("REDLOCK_NODES", &down);
        command.args(line.split(' ')).args(["--", "sh", "-c", "exit 7"]);
        command.stdin(Stdio::null()).spawn().expect("started")
    });
    for (mut command, (line, code)) in commands.into_iter().zip(lines) {
        assert_eq!(command.wait().expect("started").code(), Some(code), "{line}");
    }
}
