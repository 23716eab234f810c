//! Runs the transfers for some seconds, or for ten minutes with `REDLOCK_TEST_SIZE=full`. Meanwhile, servers
//! are killed, and restarted without their data.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use harness::blocking::Servers;
use harness::process::Directory;
use harness::size::sized;

/// Long enough for a restarted server to vote again before the next one is killed. So a majority can always
/// vote.
const BETWEEN_FAULTS: Duration = Duration::from_secs(3);

#[test]
fn transfers_lose_no_money_while_processes_and_servers_die() {
    let mut servers = Servers::start(3);
    let directory = Directory::new();
    let mut command = Command::new(env!("CARGO_BIN_EXE_transfers"));
    command.arg(sized("8", "600")).env("REDLOCK_NODES", servers.nodes()).env("TMPDIR", directory.path());
    let mut transfers = command.stdout(Stdio::piped()).spawn().expect("the example runs");
    for server in (0..3).cycle() {
        sleep(BETWEEN_FAULTS);
        if transfers.try_wait().expect("a child").is_some() {
            break;
        }
        servers.kill(server);
        sleep(Duration::from_millis(500));
        servers.restart_empty(server);
    }
    let output = transfers.wait_with_output().expect("a child");
    let told = String::from_utf8_lossy(&output.stdout);
    println!("{told}");
    assert!(output.status.success(), "money was lost");

    let mut numbers =
        told.split(|letter: char| !letter.is_ascii_digit()).filter_map(|word| word.parse().ok());
    let (transfers, late): (usize, usize) = numbers.next().zip(numbers.next()).expect("two numbers");
    // Without the locks, more than half of all writes are late. With them, only a paused process can write
    // late.
    assert!(transfers > 0 && late <= transfers / 50, "{told}");
}
