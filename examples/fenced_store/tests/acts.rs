//! Runs the example with real processes and three Redis servers, and pauses a worker.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use harness::blocking::Servers;
use harness::process::Directory;

/// The pattern of the lock keys. Other keys of the namespace store the fencing tokens, and remain.
const LOCKS: &str = "fenced-store:*";

/// Guarantee: Increasing tokens
#[test]
fn late_write_is_refused_only_with_a_fencing_token() {
    let servers = Servers::start(3);
    let directory = Directory::new();

    let told = told_by(fenced_store(&servers).env("TMPDIR", directory.path()));

    let [without, with] = acts(&told);
    assert_in_order(
        without,
        &[
            "first       | reads 100, and is about to write 130",
            "coordinator | pauses first",
            "second      | reads 100, and is about to write 150",
            "second      | has written 150",
            "second      | 50 euros are paid in",
            "coordinator | lets first continue",
            "first       | has written 130",
            "first       | 30 euros are paid in; the lock had expired before the release",
            "the balance is 130",
        ],
    );
    assert!(!without.contains("REFUSED"), "{without}");
    assert_in_order(
        with,
        &[
            "first       | reads 100, and is about to write 130",
            "coordinator | pauses first",
            "second      | reads 100, and is about to write 150",
            "second      | has written 150",
            "second      | 50 euros are paid in",
            "coordinator | lets first continue",
            "first       | is REFUSED",
            "first       | asks for the lock",
            "first       | reads 150, and is about to write 180",
            "first       | has written 180",
            "first       | 30 euros are paid in",
            "the balance is 180",
        ],
    );
    assert!(!with.contains("has written 130"), "{with}");
    assert_eq!(servers.count_keys(LOCKS), [0, 0, 0]);
    let left = entries(directory.path(), "redlock-fenced-store");
    assert!(left.is_empty(), "the database was to be removed: {left:?}");
}

#[test]
fn example_can_be_repeated_with_the_same_database() {
    let servers = Servers::start(3);
    let directory = Directory::new();
    let database = directory.path().join("bank.db");

    for _ in 0..2 {
        told_by(fenced_store(&servers).arg(&database));
    }

    let db = rusqlite::Connection::open(&database).expect("a database");
    let accounts = "SELECT balance, fence > 0 FROM accounts";
    let account: (i64, bool) =
        db.query_row(accounts, (), |row| Ok((row.get(0)?, row.get(1)?))).expect("one account");
    assert_eq!(account, (180, true));
    assert_eq!(servers.count_keys(LOCKS), [0, 0, 0]);
}

#[test]
fn example_without_nodes_says_how_to_start_them() {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-example-fenced-store"));
    let Output { status, stderr, .. } =
        command.env_remove("REDLOCK_NODES").output().expect("the binary runs");

    assert_eq!(status.code(), Some(2));
    assert!(String::from_utf8_lossy(&stderr).contains("deploy/redis-cluster/redis-cluster start"));
}

fn fenced_store(servers: &Servers) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_redlock-example-fenced-store"));
    for variable in ["REDLOCK_NAMESPACE", "REDLOCK_HOLDER", "REDLOCK_TTL", "REDLOCK_ACQUIRE_TIMEOUT"] {
        command.env_remove(variable);
    }
    command.env("REDLOCK_NODES", servers.nodes());
    command
}

/// Returns the output. Fails if the example fails.
#[track_caller]
fn told_by(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().expect("the binary runs");
    let told = String::from_utf8_lossy(&stdout).into_owned();
    assert_eq!(status.code(), Some(0), "{told}{}", String::from_utf8_lossy(&stderr));
    told
}

fn acts(told: &str) -> [&str; 2] {
    let (_, acts) = told.split_once("Act 1:").expect("a first act");
    acts.split_once("Act 2:").expect("a second act").into()
}

#[track_caller]
fn assert_in_order(told: &str, expected: &[&str]) {
    let mut rest = told;
    for words in expected {
        let Some((_, behind)) = rest.split_once(words) else {
            panic!("{words:?} is not where it should be in\n{told}");
        };
        rest = behind;
    }
}

/// Returns the entries of a folder whose names start with `beginning`.
fn entries(folder: &Path, beginning: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry"));
    let ours = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with(beginning));
    ours.map(|entry| entry.path()).collect()
}
