//! The unit files of a worker pool, which stops its workers by itself.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

use crate::Redis;

/// After TERM, the pool stops its worker with KILL, and prints which signal has ended it.
const POOL: &str = r#"
    trap 'kill -KILL $!; wait $!; kill -l $?; exit 0' TERM
    sh -c 'echo ready; exec sleep 60' &
    wait"#;

fn redlock(redis: &Redis, forward_to: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.env("REDLOCK_NODES", redis.addresses().join(",")).env("REDLOCK_WAIT_FOR_RECONFIGURE", "true");
    command.args(["run", "pool", "--forward-to", forward_to, "--"]);
    command
}

#[test]
fn term_reaches_only_the_pool() {
    let redis = Redis::start(1);
    let mut pool =
        redlock(&redis, "program").args(["sh", "-c", POOL]).stdout(Stdio::piped()).spawn().unwrap();
    let mut output = BufReader::new(pool.stdout.take().unwrap());
    let mut lines = String::new();
    output.read_line(&mut lines).unwrap();
    kill_process(Pid::from_child(&pool), Signal::TERM).unwrap();
    output.read_to_string(&mut lines).unwrap();
    assert_eq!((pool.wait().unwrap().code(), &*lines), (Some(0), "ready\nKILL\n"));

    assert!(redlock(&redis, "group").arg("true").status().unwrap().success());
}
