//! `redlock run --read` and `--write`.

use harness::{Cluster, DEFAULT_TTL, promptly, until};

fn command(cluster: &Cluster, arguments: &str) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_redlock"));
    command.args(arguments.split(' ')).kill_on_drop(true);
    command.env("REDLOCK_NODES", cluster.servers[0].address());
    command
}

#[tokio::test]
async fn command_reads_with_readers_and_writes_alone() {
    let cluster = Cluster::start_for(1, DEFAULT_TTL).await;
    let run = async |options: &str| {
        let mut command = command(&cluster, &format!("run a {options} -- printenv REDLOCK_NAME"));
        let output = promptly(command.output()).await.expect("started");
        (output.status.code().expect("an exit code"), String::from_utf8(output.stderr).expect("UTF-8"))
    };
    for options in ["--write", "--write --fenced", "--read"] {
        let (code, error) = run(options).await;
        assert_eq!(code, 0, "{options}: {error}");
        let keys = cluster.servers[0].all_keys().await;
        assert!(
            keys.iter().all(|key| ["#node", "#fence", "#held"].iter().any(|kept| key.contains(kept))),
            "{keys:?}"
        );
    }
    let lock = cluster.redlock().await.rwlock("a");
    let reader = lock.read().await.expect("free");
    assert_eq!((run("--read").await.0, run("--write -n").await.0), (0, 75));
    drop(reader);
    let _writer = lock.write().await.expect("free");
    assert_eq!(run("--read -n").await.0, 75);
    for options in ["--read --at-most 2", "--write --at-most 2", "--read --fenced", "--read --write"] {
        let (code, error) = run(options).await;
        assert!(code == 125 && error.contains("cannot be used with"), "{options}: {error}");
    }
}

#[tokio::test]
async fn command_shows_and_releases_the_gate_but_no_mutex_with_its_name() {
    let cluster = Cluster::start(1).await;
    let redlock = async |arguments: &str| {
        let output = promptly(command(&cluster, arguments).output()).await.expect("started");
        String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8")
    };
    for (metadata, is_gate) in [("write", true), ("other", false)] {
        // Like a writer that was paused before it got the lock.
        cluster.servers[0].set("redlock:rwlock:a", &format!("{:032x}:anna:{metadata}", 1)).await;
        for arguments in ["status a", "run a --read -n -v -- true", "release -y a"] {
            let text = redlock(arguments).await;
            assert_eq!(text.contains("the writer anna has its turn"), is_gate, "{arguments}: {text}");
        }
        assert_eq!(cluster.servers[0].type_in::<bool>("EXISTS redlock:rwlock:a").await, !is_gate);
    }
}

#[tokio::test]
async fn interrupted_command_releases_the_gate() {
    use std::os::unix::process::ExitStatusExt;

    use rustix::process::{Pid, Signal, kill_process};

    let cluster = Cluster::start(1).await;
    let server = &cluster.servers[0];
    let _holder = cluster.redlock().await.mutex("a").await.expect("free");
    for side in ["--read", "--write"] {
        let mut child = command(&cluster, &format!("run a {side} -- true")).spawn().expect("started");
        until("it has the gate", async || server.type_in("EXISTS redlock:rwlock:a").await).await;
        let process = child.id().and_then(|id| Pid::from_raw(id.cast_signed())).expect("it runs");
        kill_process(process, Signal::TERM).expect("it runs");
        assert_eq!(promptly(child.wait()).await.expect("ended").signal(), Some(Signal::TERM.as_raw()));
        assert!(!server.type_in::<bool>("EXISTS redlock:rwlock:a").await, "{side}");
    }
}
