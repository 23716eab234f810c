//! Runs the first program of the README and the code of the tutorial. The other files in this folder are the displayed code.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use harness::process::Process;
use harness::{Cluster, promptly, until};
use tokio::sync::mpsc;

use crate::common::only_test;
use crate::repository::tidy::read;

/// A `main` of the manual in a child process, with default settings.
struct Program {
    process: Process,
    lines: mpsc::UnboundedReceiver<String>,
}

impl Program {
    fn start(page: &str, nodes: &str) -> Self {
        let mut command = only_test(module_path!(), &format!("{page}::helper_main"));
        let mut process = Process::run(command.env("REDLOCK_NODES", nodes).stdout(Stdio::piped()));
        let output = BufReader::new(process.take_stdout()).lines();
        let (sender, lines) = mpsc::unbounded_channel();
        std::thread::spawn(move || output.map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Program { process, lines }
    }

    async fn prints(&mut self, expected: &str) {
        while !promptly(self.lines.recv()).await.expect(expected).contains(expected) {}
    }

    async fn succeeds(mut self) {
        until("the exit", async || self.process.has_ended()).await;
        assert!(self.process.exit().is_some_and(|status| status.success()));
    }
}

/// The code blocks of a page that begin with this line.
fn blocks<'a>(page: &'a str, opening: &'a str) -> Vec<&'a str> {
    page.split(opening).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

#[test]
fn tested_programs_are_the_displayed_code() {
    let readme = include_str!("readme.rs").replace("test_server()", "\"redis://127.0.0.1\"");
    assert_eq!(blocks(&read("README.md"), "```rust,no_run\n"), [readme]);
    assert_eq!(blocks(&read("README.md"), "```rust\n"), [include_str!("readme_job.rs")]);
    // tests/healthy_use.rs runs this one, which the front page of the rustdoc displays.
    let front_page = read("src/lib.rs").replace("//! ", "");
    assert!(front_page.contains(&include_str!("readme_election.rs").replace("redlock_quorum::", "")));
    let tutorial = read("docs/tutorial.md");
    let code: Vec<_> = blocks(&tutorial, "```rust").into_iter().map(str::trim_start).collect();
    assert_eq!(code.join("\n"), [include_str!("tutorial.rs"), include_str!("service.rs")].join("\n"));
}

#[test]
fn displayed_story_is_the_tested_one() {
    let story = read("tests/simulator/tests/stories/05_majority_after_the_validity_is_too_late.txt");
    assert!(story.ends_with(blocks(&read("docs/internals.md"), "```text\n")[0]));
}

mod readme {
    use super::{Cluster, Program};

    include!("readme.rs");

    /// Replaces the displayed address, which may be a server of the developer.
    fn test_server() -> String {
        std::env::var("REDLOCK_NODES").expect("set by the parent")
    }

    #[test]
    #[ignore = "a child process of other tests"]
    fn helper_main() {
        main().expect("no error");
    }

    #[tokio::test]
    async fn program_on_a_new_server_skips_only_a_held_lock() {
        let cluster = Cluster::start(1).await;
        for second_line in ["refilling the cache", "another process refills the cache"] {
            let mut program = Program::start("readme", &cluster.addresses()[0]);
            program.prints("sending the invoice").await;
            program.prints(second_line).await;
            program.succeeds().await;
            cluster.assert_nothing_left().await;
            cluster.take([0], "redlock:cache").await;
        }
    }
}

#[cfg(feature = "cron")]
mod readme_job {
    use std::time::Duration;

    include!("readme_job.rs");

    #[tokio::test(start_paused = true)]
    #[ignore = "needs tzdata"]
    async fn with_tzdata_invoices_are_sent_on_the_first_of_the_month() {
        let nodes = harness::memory_nodes(1);
        let ten_days = tokio::time::timeout(Duration::from_hours(240), send_invoices(&nodes.redlock())).await;
        let keys = nodes.keys(0);
        let is_recorded = keys.contains(&"redlock#done:invoices:2116-03-01T02:00:00Z".to_owned());
        assert!(ten_days.is_err() && is_recorded, "{keys:?}");
    }
}

mod tutorial {
    use super::{Cluster, Program, blocks, read, until};

    include!("tutorial.rs");

    #[test]
    #[ignore = "a child process of other tests"]
    fn helper_main() {
        main().inspect_err(|error| println!("Error: {error:?}")).expect("no error");
    }

    #[tokio::test(start_paused = true)]
    async fn two_exports_run_one_after_the_other() {
        let (nodes, start) = (harness::memory_nodes(1), tokio::time::Instant::now());
        let (one, other) = (nodes.redlock(), nodes.redlock());
        tokio::try_join!(export(&one), export(&other)).expect("both get the lock");
        assert_eq!(start.elapsed().as_secs(), 30);
    }

    #[tokio::test]
    async fn released_lock_ends_the_program_with_the_displayed_error() {
        let (cluster, page) = (Cluster::start(1).await, read("docs/tutorial.md"));
        let name =
            page.lines().find_map(|line| line.split_once(" redlock release ")?.1.strip_suffix(" --yes"));
        let mut program = Program::start("tutorial", &cluster.addresses()[0]);
        program.prints("writing page 1").await;
        let lock = cluster.redlock().await.mutex(name.expect("the command in the tutorial"));
        lock.force_release().await.expect("the server runs");
        program.prints(blocks(&page, "```text\n")[0].trim_end_matches(['.', '\n'])).await;
    }

    #[tokio::test]
    async fn program_starts_without_redis() {
        Program::start("tutorial", "memory://").prints("writing page 1").await;
    }

    #[tokio::test]
    async fn lengthy_export_on_three_servers_survives_the_loss_of_one() {
        let mut cluster = Cluster::start(3).await;
        let mut program = Program::start("tutorial", &cluster.addresses().join(","));
        program.prints("writing page 1").await;
        until("a key on each server", async || cluster.ours().await.len() == 3).await;
        cluster.servers[0].kill();
        program.prints("writing page 15").await;
        program.succeeds().await;
        cluster.assert_nothing_left().await;
    }
}

#[cfg(feature = "cron")]
mod service {
    use super::{Cluster, Program};

    include!("service.rs");

    #[test]
    #[ignore = "a child process of other tests"]
    fn helper_main() {
        main().expect("no error");
    }

    #[tokio::test]
    async fn extra_lengthy_replica_at_sigterm_exits_and_the_other_leads() {
        let cluster = Cluster::start(1).await;
        let mut first = Program::start("service", &cluster.addresses()[0]);
        first.prints("leading in term").await;
        let mut second = Program::start("service", &cluster.addresses()[0]);
        first.process.terminate();
        first.succeeds().await;
        second.prints("leading in term").await;
        second.process.terminate();
        second.succeeds().await;
    }

    #[tokio::test(start_paused = true)]
    async fn report_runs_at_the_first_full_minute() {
        let nodes = harness::memory_nodes(1);
        let minute =
            tokio::time::timeout(Duration::from_secs(60), report_each_minute(&nodes.redlock())).await;
        assert!(
            minute.is_err() && nodes.keys(0).contains(&"redlock#done:report:2116-02-20T23:54:00Z".to_owned())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn follower_at_shutdown_ends_without_an_error() {
        let nodes = harness::memory_nodes(1);
        let _leader = nodes.redlock().election("dispatcher").campaign().await.expect("no other candidate");
        let follower = nodes.redlock();
        let stop = async {
            tokio::time::sleep(Duration::from_secs(1)).await;
            follower.shutdown(Duration::from_secs(5)).await;
            Ok(())
        };
        tokio::try_join!(lead(&follower), report_each_minute(&follower), stop).expect("no error");
    }
}
