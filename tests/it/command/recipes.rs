//! The recipes of docs/command.md, as displayed.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use harness::{Cluster, until};
use rustix::process::{Pid, Signal, kill_process};

use super::{all_succeed, group_of_program, on_thread, output_of, redlock};
use crate::repository::tidy::read;

/// systemd sends TERM to stop a service. Other exit codes than these mean a failure.
#[tokio::test]
async fn systemd_units_accept_the_exit_code_after_term() {
    let cluster = Cluster::start(1).await;
    let mut command = redlock(&cluster);
    command.args(["run", "a", "--", "sh", "-c", "echo $$; exec sleep 60"]).stdout(Stdio::piped());
    let mut command = command.spawn().expect("started");
    group_of_program(&mut command).await;
    kill_process(Pid::from_child(&command), Signal::TERM).expect("it runs");
    let ended = on_thread(move || command.wait()).await.expect("started");
    let code = ended.code().expect("an exit code");
    assert_eq!(recipe("SuccessExitStatus="), format!("SuccessExitStatus={code}"));
}

/// Reads the command of a recipe from the documentation.
pub(super) fn recipe(start: &str) -> String {
    let text = read("docs/command.md");
    let line = text.lines().find_map(|line| Some(&line[line.find(start)?..]));
    line.unwrap_or_else(|| panic!("no recipe contains {start:?}")).to_owned()
}

/// A machine with the command `redlock`, and with programs that write their names to a log.
struct Machine<'a>(&'a Cluster);

impl Machine<'_> {
    fn start(&self, recipe: &str) -> Child {
        let folder = self.0.servers[0].directory();
        for (program, work) in [
            ("report", "true"),
            ("migrate", "[ -e tables ] || { sleep 0.3; echo created >> log; touch tables; }"),
            ("backfill", "sleep 0.3"),
            ("export", "sleep 0.1"),
            ("serve", "true"),
            ("worker", "exec sleep 60"),
        ] {
            if !folder.join(program).exists() {
                self.install(program, work);
            }
        }
        let command = Path::new(env!("CARGO_BIN_EXE_redlock")).parent().expect("a folder").display();
        let path = format!("{command}:{}", std::env::var("PATH").expect("a path"));
        let mut shell = Command::new("sh");
        shell.args(["-c", recipe]).current_dir(folder).env("PATH", path);
        // On a busy machine, the servers answer late.
        shell.env("REDLOCK_NODES", self.0.addresses().join(","));
        shell.spawn().expect("started")
    }

    fn install(&self, program: &str, work: &str) {
        let path = self.0.servers[0].directory().join(program);
        std::fs::write(&path, format!("#!/bin/sh\necho {program} >> log\n{work}\n")).expect("a file");
        std::fs::set_permissions(&path, std::os::unix::fs::PermissionsExt::from_mode(0o755))
            .expect("our file");
    }

    fn log(&self) -> Vec<String> {
        let text = std::fs::read_to_string(self.0.servers[0].directory().join("log")).unwrap_or_default();
        text.lines().map(str::to_owned).collect()
    }
}

#[tokio::test]
async fn recipe_of_a_cron_job_runs_it_on_one_of_five_machines() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    let line = recipe("redlock once report");
    all_succeed((0..5).map(|_| machine.start(&line)).collect()).await;
    assert_eq!(machine.log(), ["report"]);
}

#[tokio::test]
async fn recipe_of_a_cron_job_repeats_a_killed_run() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    machine.install("report", "echo started >> log; exec sleep 60");
    let line = format!("exec {}", recipe("redlock once report"));
    let mut killed = machine.start(&line);
    until("the report runs", async || machine.log() == ["report", "started"]).await;
    killed.kill().expect("it runs");
    killed.wait().expect("started");
    machine.install("report", "echo sent >> log");
    all_succeed(vec![machine.start(&line)]).await;
    assert_eq!(machine.log().pop().as_deref(), Some("sent"));
}

#[tokio::test]
async fn recipe_of_a_migration_also_migrates_a_recreated_database() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    let line = recipe("redlock run migrate");
    for _database in 0..2 {
        all_succeed((0..3).map(|_| machine.start(&line)).collect()).await;
        let mut log = machine.log();
        log.retain(|line| line != "migrate");
        assert_eq!(log, ["created", "serve", "serve", "serve"]);
        for file in ["tables", "log"] {
            std::fs::remove_file(cluster.servers[0].directory().join(file)).expect("a file");
        }
    }
}

#[tokio::test]
async fn recipe_of_a_backfill_runs_it_on_one_of_three_machines() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    let line = recipe("redlock once backfill");
    all_succeed((0..3).map(|_| machine.start(&line)).collect()).await;
    assert_eq!(machine.log(), ["backfill"]);
}

#[tokio::test]
async fn recipe_of_a_backfill_waits_for_the_previous_version() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    machine.install("backfill", "timeout 60 sh -c 'until [ -e go ]; do sleep 0.05; done'");
    let line = recipe("redlock once backfill");
    let old = machine.start(&line);
    until("the old version runs", async || machine.log() == ["backfill"]).await;
    let new = machine.start(&line.replace("v42", "v43"));
    let server = &cluster.servers[0];
    until("the new one waits", async || server.type_in("EXISTS redlock#wait:once:backfill").await).await;
    assert_eq!(machine.log(), ["backfill"]);
    std::fs::write(server.directory().join("go"), "").expect("a file");
    all_succeed(vec![old, new]).await;
    assert_eq!(machine.log(), ["backfill"; 2]);
}

#[tokio::test]
async fn recipe_of_a_cron_job_runs_again_after_a_hung_run() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    machine.install("report", "sleep 100");
    let line = recipe("redlock once report");
    let hung = machine.start(&line.replace("--max-time 15m", "--max-time 1s"));
    assert_eq!(output_of(hung).await.status.code(), Some(124));
    machine.install("report", "echo sent >> log");
    all_succeed(vec![machine.start(&line)]).await;
    assert_eq!(machine.log().pop().as_deref(), Some("sent"));
}

/// With a named slot, because a day could end during a test.
fn backup_line() -> String {
    recipe("redlock once backup").replace("--cron '0 4 * * * UTC'", "--slot today --remember forever")
}

#[tokio::test]
async fn recipe_of_a_backup_uploads_nothing_where_it_is_skipped() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    machine.install("dump", "echo rows");
    machine.install("upload", "gzip -dc $1 >> log");
    all_succeed((0..3).map(|_| machine.start(&backup_line())).collect()).await;
    assert_eq!(machine.log(), ["dump", "upload", "rows"]);
}

#[tokio::test]
async fn recipe_of_a_backup_repeats_a_failed_dump_before_it_uploads() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    machine.install("dump", "echo half; exit 3");
    machine.install("upload", "gzip -dc $1 >> log");
    assert_eq!(output_of(machine.start(&backup_line())).await.status.code(), Some(3));
    machine.install("dump", "echo rows");
    all_succeed(vec![machine.start(&backup_line())]).await;
    assert_eq!(machine.log(), ["dump", "dump", "upload", "rows"]);
}

#[tokio::test]
async fn recipe_of_exports_runs_all_of_them() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    let line = recipe("redlock run exports --at-most 3");
    all_succeed((0..5).map(|_| machine.start(&line)).collect()).await;
    assert_eq!(machine.log(), ["export"; 5]);
}

#[tokio::test]
async fn recipe_of_a_worker_starts_a_standby_when_it_ends() {
    let cluster = Cluster::start(1).await;
    let machine = Machine(&cluster);
    let line = format!("exec {}", recipe("redlock run worker"));
    let mut machines = [machine.start(&line), machine.start(&line)];
    until("one worker runs", async || machine.log().len() == 1).await;
    // Only the command that runs the worker has child processes.
    let children = |command: &Child| {
        let id = command.id();
        std::fs::read_to_string(format!("/proc/{id}/task/{id}/children")).expect("it runs").len()
    };
    machines.sort_by_key(children);
    let [standby, active] = &mut machines;
    kill_process(Pid::from_child(active), Signal::TERM).expect("it runs");
    active.wait().expect("started");
    until("the other one runs", async || machine.log().len() == 2).await;
    kill_process(Pid::from_child(standby), Signal::TERM).expect("it runs");
    standby.wait().expect("started");
}
