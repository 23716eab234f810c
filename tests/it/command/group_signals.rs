//! Signals for the process group of a program, which the watchdog gets, but not the command.

use harness::{Cluster, until};
use rustix::process::{Signal, kill_process, kill_process_group};
use tokio::process::Command;

use super::processes::Holder;
use super::{SHELLS, has_state, is_paused, redlock};

const JOB: &str = "once job --slot 1 --remember 7d";

/// Loses its step at a signal, goes on, and exits with 0.
const TRAPPING: &str = "trap : TERM INT HUP QUIT; sh -c ': >worker; read _'; exit 0";

/// Returns when the watchdog waits for signals. In the first moment of a program, it sees no senders.
async fn start(cluster: &Cluster, arguments: &str, shell: &str, script: &str) -> Holder {
    let holder = Holder::start(cluster, arguments, shell, script).await;
    until("the watchdog waits", async || has_state(holder.watchdog(), 'S')).await;
    holder
}

/// Returns the exit code, and whether the job is recorded.
async fn result(cluster: &Cluster, holder: &mut Holder) -> (Option<i32>, bool) {
    (holder.exit_code().await, cluster.servers[0].type_in("EXISTS redlock#done:job:1").await)
}

/// Pauses the watchdog until the script has ended, so that a short-lived sender is gone when it looks.
async fn with_late_watchdog(holder: &mut Holder, send: impl AsyncFnOnce(&mut Holder)) {
    // The command would continue its watchdog.
    holder.signal(Signal::STOP);
    until("the command is paused", async || is_paused(holder.id())).await;
    kill_process(holder.watchdog(), Signal::STOP).expect("it runs");
    until("the watchdog is paused", async || is_paused(holder.watchdog())).await;
    send(holder).await;
    until("the script ends", async || !holder.runs("first")).await;
    kill_process(holder.watchdog(), Signal::CONT).expect("it runs");
    holder.signal(Signal::CONT);
}

#[tokio::test]
async fn job_whose_group_is_signalled_from_outside_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    for shell in SHELLS {
        for signal in [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT] {
            let mut holder = start(&cluster, JOB, shell, TRAPPING).await;
            kill_process_group(holder.watchdog(), signal).expect("it runs");
            assert_eq!(result(&cluster, &mut holder).await, (Some(124), false), "{shell}, {signal:?}");
            assert!(holder.read("messages").contains("not recorded as done"), "{shell}, {signal:?}");
            std::fs::remove_file(holder.folder.join("worker")).expect("a file");
        }
    }
}

#[tokio::test]
async fn job_that_answers_an_outside_signal_with_kill_0_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    let script = "trap : TERM; sh -c ': >worker; read _'; kill 0; exit 0";
    let mut holder = start(&cluster, JOB, "sh", script).await;
    with_late_watchdog(&mut holder, async |it| {
        kill_process_group(it.watchdog(), Signal::TERM).expect("it runs");
    })
    .await;
    assert_eq!(result(&cluster, &mut holder).await, (Some(124), false));
}

/// The step would otherwise run beside the next attempt.
#[tokio::test]
async fn step_that_an_outside_signal_has_orphaned_is_no_daemon() {
    let cluster = Cluster::start(1).await;
    let script = "trap : TERM; setsid -fw sh work; exit 0";
    let mut holder = start(&cluster, &format!("{JOB} --grace 100ms"), "sh", script).await;
    kill_process_group(holder.watchdog(), Signal::TERM).expect("it runs");
    assert_eq!(result(&cluster, &mut holder).await, (Some(124), false));
    assert!(!holder.runs("worker"));
}

#[tokio::test]
async fn outside_signal_keeps_exit_code_0_of_run_and_with_forward_to_program() {
    for (arguments, is_job) in [("run job", false), (&format!("{JOB} --forward-to program"), true)] {
        let cluster = Cluster::start(1).await;
        let mut holder = start(&cluster, arguments, "sh", TRAPPING).await;
        kill_process_group(holder.watchdog(), Signal::TERM).expect("it runs");
        assert_eq!(result(&cluster, &mut holder).await, (Some(0), is_job), "{arguments}");
        assert_eq!(holder.read("messages").contains("To run it again"), is_job, "{arguments}");
    }
}

#[tokio::test]
async fn signal_that_the_job_ignores_from_its_start_is_no_stop() {
    let cluster = Cluster::start(1).await;
    let (mut nohup, command) = (std::process::Command::new("nohup"), redlock(&cluster));
    nohup.arg(command.get_program()).args(command.get_args());
    let mut holder = Holder::start_as(nohup, &cluster, JOB, "sh", ": >worker; read _").await;
    until("the watchdog waits", async || has_state(holder.watchdog(), 'S')).await;
    kill_process_group(holder.watchdog(), Signal::HUP).expect("it runs");
    holder.send_line();
    assert_eq!(result(&cluster, &mut holder).await, (Some(0), true));
}

#[tokio::test]
async fn job_whose_running_step_sends_kill_0_is_recorded_without_a_warning() {
    let cluster = Cluster::start(1).await;
    // The step stays until the watchdog has had its turn.
    let script = "trap : TERM; (trap '' TERM; : >worker; read _; kill 0; : >sent; read _); exit 0";
    let mut holder = start(&cluster, JOB, "sh", script).await;
    holder.send_line();
    until("the signal", async || holder.has("sent")).await;
    until("the watchdog waits again", async || has_state(holder.watchdog(), 'S')).await;
    holder.send_line();
    assert_eq!(result(&cluster, &mut holder).await, (Some(0), true));
    assert_eq!(holder.read("messages"), "");
}

/// The watchdog knows the id of the script even after its end.
#[tokio::test]
async fn job_that_ends_with_kill_0_is_recorded() {
    let cluster = Cluster::start(1).await;
    let mut holder = start(&cluster, JOB, "sh", "trap : TERM; : >worker; read _; kill 0; exit 0").await;
    with_late_watchdog(&mut holder, async |it| it.send_line()).await;
    assert_eq!(result(&cluster, &mut holder).await, (Some(0), true));
}

#[tokio::test]
async fn job_whose_outside_sender_is_gone_is_not_recorded() {
    let cluster = Cluster::start(1).await;
    let mut holder = start(&cluster, JOB, "sh", TRAPPING).await;
    with_late_watchdog(&mut holder, async |it| {
        let kill = format!("kill -TERM -{}", it.watchdog().as_raw_nonzero());
        assert!(Command::new("sh").args(["-c", &kill]).status().await.expect("started").success());
    })
    .await;
    assert_eq!(result(&cluster, &mut holder).await, (Some(124), false));
}
