//! Programs that shield their tasks from signals with process groups, as RQ and `set -m` do.

use harness::{Cluster, until};
use rustix::process::Signal;

use super::processes::Holder;

/// Logs its signals in the file `$1`.
const TASK: &str = r#"for s in TERM INT; do trap "echo $s >>$1" $s; done; echo $$ >$1.id; : >$1
    while [ -e work ] && [ ! -e finish ]; do sleep 0.2; done"#;

/// Its `timeout` is a shell with that name, because the real one repeats the signals that the tests count.
const POOL: &str = r#"for s in TERM INT; do trap "echo $s >>pool" $s; done; : >pool
    start() { bash -c 'set -m; $0 task $1 &' "$@"; }
    ln -s "$(command -v bash)" timeout; start ./timeout step; start sh shielded; : >worker
    while [ -e work ] && [ ! -e leave ]; do
        if [ -e grow ]; then rm grow; start sh younger; fi
        sleep 0.2
    done"#;

/// Returns when the command has forwarded the signal.
async fn signalled_pool(cluster: &Cluster, options: &str, signal: Signal) -> Holder {
    std::fs::write(cluster.servers[0].directory().join("task"), TASK).expect("a file");
    let pool = Holder::start(cluster, &format!("run job --grace 100s {options}"), "sh", POOL).await;
    until("the tasks run", async || pool.has("step") && pool.has("shielded")).await;
    pool.signal(signal);
    until("the signal arrives", async || !pool.read("pool").is_empty() && !pool.read("step").is_empty())
        .await;
    pool
}

fn tell(pool: &Holder, order: &str) {
    std::fs::write(pool.folder.join(order), "").expect("a file");
}

async fn gets_term(pool: &Holder, task: &str) {
    until(&format!("{task} gets TERM"), async || pool.read(task).contains("TERM")).await;
}

#[tokio::test]
async fn shielded_task_finishes_while_its_pool_runs() {
    for signal in [Signal::TERM, Signal::INT] {
        let cluster = Cluster::start(1).await;
        let mut pool = signalled_pool(&cluster, "", signal).await;
        pool.let_worker_finish();
        until("the task ends", async || !pool.runs("shielded.id")).await;
        assert_eq!(pool.read("shielded"), "");
        tell(&pool, "leave");
        assert_eq!(pool.exit_code().await, Some(0));
    }
}

#[tokio::test]
async fn end_of_pool_sends_one_term_and_replays_no_signal() {
    let cluster = Cluster::start(1).await;
    let mut pool = signalled_pool(&cluster, "", Signal::INT).await;
    pool.signal(Signal::TERM);
    gets_term(&pool, "step").await;
    tell(&pool, "leave");
    gets_term(&pool, "shielded").await;
    pool.let_worker_finish();
    pool.exit_code().await;
    assert_eq!([pool.read("shielded"), pool.read("step")], ["TERM\n", "INT\nTERM\n"]);
}

#[tokio::test]
async fn task_younger_than_the_signal_gets_term_when_its_pool_ends() {
    let cluster = Cluster::start(1).await;
    let pool = signalled_pool(&cluster, "", Signal::TERM).await;
    tell(&pool, "grow");
    until("the task runs", async || pool.has("younger")).await;
    tell(&pool, "leave");
    gets_term(&pool, "younger").await;
}

#[tokio::test]
async fn command_killed_after_term_leaves_one_term_for_each_group() {
    let cluster = Cluster::start(1).await;
    let pool = signalled_pool(&cluster, "", Signal::TERM).await;
    // Once it forwards another signal, the command has told the watchdog about the first.
    pool.signal(Signal::INT);
    until("INT arrives", async || ["pool", "step"].iter().all(|log| pool.read(log).contains("INT"))).await;
    pool.signal(Signal::KILL);
    until("the watchdog kills the task", async || !pool.runs("shielded.id")).await;
    assert!(cluster.servers[0].value("redlock:job").await.is_some());
    assert_eq!(
        ["shielded", "pool", "step"].map(|log| pool.read(log)),
        ["TERM\n", "TERM\nINT\n", "TERM\nINT\n"]
    );
}

#[tokio::test]
async fn lengthy_loss_and_max_time_after_term_reach_shielded_tasks() {
    let check = async |options, permission| {
        let cluster = Cluster::start(1).await;
        let pool = signalled_pool(&cluster, options, Signal::TERM).await;
        cluster.servers[0].type_in::<()>(&format!("ACL SETUSER default {permission}")).await;
        gets_term(&pool, "shielded").await;
        assert!(pool.runs("first"));
    };
    tokio::join!(check("--max-time 10s", "+pexpire"), check("", "-pexpire"));
}

/// The shell runs its trap only after the step.
#[tokio::test]
async fn step_under_timeout_gets_term_while_its_script_runs() {
    let cluster = Cluster::start(1).await;
    let holder = Holder::start(&cluster, "run job", "sh", "trap : TERM; timeout 100 sh work; exit").await;
    holder.signal(Signal::TERM);
    until("the step gets TERM", async || holder.has("term")).await;
}
