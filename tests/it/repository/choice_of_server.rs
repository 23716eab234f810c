//! Which server `tests/run` uses. The servers here are scripts that only print a version.

use std::process::Command;

use harness::process::Directory;

use super::tidy::root;

/// `PATH` has no real server, no package manager and no micromamba.
const CHOOSE: &str = r#"set -euo pipefail
    while [ $# -gt 0 ]; do
        printf '#!/bin/sh\necho "%s sha=00000000:0 bits=64"\n' "$2" >"$0/$1"
        chmod +x "$0/$1"
        shift 2
    done
    for tool in bash id ln mkdir mktemp rm sed; do ln -s "$(command -v $tool)" "$0"; done
    PATH=$0 CARGO_TARGET_DIR=$0/target
    . tests/steps.sh
    choose_server
    version_of redis-server"#;

const OLD_REDIS: [&str; 2] = ["redis-server", "Redis server v=6.0.16"];
const VALKEY: [&str; 2] = ["valkey-server", "Valkey server v=9.1.0"];

/// Returns the version of the chosen server, or the error message.
fn choose(servers: &[[&str; 2]]) -> Result<String, String> {
    let directory = Directory::new();
    let mut shell = Command::new("bash");
    shell.args(["-c", CHOOSE]).arg(directory.path()).args(servers.concat()).current_dir(root());
    let output = shell.output().expect("bash");
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() { Ok(text(&output.stdout)) } else { Err(text(&output.stderr)) }
}

#[test]
fn valkey_replaces_only_a_missing_or_old_redis() {
    assert_eq!(choose(&[VALKEY]).as_deref(), Ok("Valkey 9.1.0"));
    assert_eq!(choose(&[OLD_REDIS, VALKEY]).as_deref(), Ok("Valkey 9.1.0"));
    assert_eq!(choose(&[["redis-server", "Redis server v=7.0.0"], VALKEY]).as_deref(), Ok("Redis 7.0.0"));
}

#[test]
fn missing_or_old_server_is_named_with_the_remedy() {
    for (servers, found) in [(&[OLD_REDIS][..], "has Redis 6.0.16"), (&[], "has no server")] {
        let error = choose(servers).expect_err("no usable server");
        for part in [found, "Redis 7 or later", "install micromamba"] {
            assert!(error.contains(part), "{error}");
        }
    }
}
