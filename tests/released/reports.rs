//! Scripts that read and write a catalog under the command `redlock`, and that look for stuck locks.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::Redis;

/// Runs a line as a shell script would. Returns the exit code and the output.
fn sh(redis: &Redis, line: &str) -> (i32, String) {
    let folder = Path::new(env!("CARGO_BIN_EXE_redlock")).parent().expect("a folder");
    let path = format!("{}:{}", folder.display(), std::env::var("PATH").expect("a PATH"));
    let mut shell = Command::new("sh");
    shell.args(["-c", line]).env("PATH", path).env("REDLOCK_NODES", redis.addresses().join(","));
    shell.env("REDLOCK_NODE_TIMEOUT", "1s");
    let Output { status, stdout, stderr } = shell.output().expect("a shell");
    println!("{line}: {status}\n{}", String::from_utf8_lossy(&stderr));
    (status.code().expect("an exit code"), String::from_utf8(stdout).expect("UTF-8"))
}

#[test]
fn scripts_share_a_lock_and_list_it() {
    let redis = Redis::start(1);
    let check = |line: &str, code: i32, output: &str| {
        assert_eq!(sh(&redis, line), (code, output.to_owned()), "{line}");
    };
    let (read, write) = ("redlock run catalog --read", "redlock run catalog --write");
    check(&format!("{read} -- {read} -n -- echo both"), 0, "both\n");
    check(&format!("{read} -- {write} -n -- echo both"), 75, "");
    check(&format!("{write} -- {read} -n -- echo both"), 75, "");
    check(&format!("{write} --fenced -- sh -c 'test $REDLOCK_TOKEN -gt 0'"), 0, "");

    let table = format!("{read} -- redlock list | awk 'NR > 1 {{ print $1, $2 }}'");
    check(&table, 0, "catalog readers\n");
    let json = |line: &str| serde_json::from_str::<Value>(&sh(&redis, line).1).expect("JSON");
    let list = json(&format!("REDLOCK_HOLDER=host-1 {write} -- redlock list cat --json"));
    let lock = &list["locks"][0];
    assert!(list["is_complete"] == true && lock["name"] == "catalog" && lock["holder"] == "host-1", "{list}");
    assert!(lock["is_locked"] == true && lock["nodes"] == 1 && lock["expires_in_ms"].is_u64(), "{list}");
    assert_eq!(json(&format!("{write} -- redlock list --limit 1 --json"))["is_complete"], false);
}
