//! A client without its thread: in a forked child, and at the limit of processes.

use std::env::set_current_dir;
use std::io::ErrorKind;
use std::path::PathBuf;
use std::sync::LazyLock;

use harness::blocking::Servers;
use harness::preload;
use redlock_quorum::{AcquireError, ConnectError, Redlock};

use crate::common::{ms, new_runtime, only_test};

const ADDRESS: &str = "REDLOCK_TEST_ADDRESS";

static LIBRARY: LazyLock<PathBuf> = LazyLock::new(|| {
    preload::compile("process_faults", include_bytes!("process_faults.c")).expect("a C compiler")
});

fn run_with_faults(helper: &str) {
    let servers = Servers::start(1);
    let mut command = only_test(module_path!(), helper);
    command.envs(preload::variables(&LIBRARY)).env(ADDRESS, &servers.addresses[0]);
    let output = command.output().expect("this program");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}

fn address() -> String {
    std::env::var(ADDRESS).expect("started by another test")
}

/// The child passes its copy of `inherited` to `end`, and exits. Returns the parent's copy after that.
fn fork<T>(inherited: T, end: impl FnOnce(T)) -> T {
    // No event shows that the client's thread is idle. The child could never lock a mutex that it holds now.
    std::thread::sleep(ms(500));
    let Err(error) = set_current_dir("fork") else {
        let has_panicked = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| end(inherited))).is_err();
        std::process::exit(has_panicked.into());
    };
    assert_eq!(error.kind(), ErrorKind::AlreadyExists, "the child hangs or has failed");
    inherited
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn forked_child_ends_and_leaves_the_locks_to_its_parent() {
    run_with_faults("helper_forks");
}

#[test]
#[ignore = "a child process of the previous test"]
fn helper_forks() {
    for address in [address(), "memory://".to_owned()] {
        let runtime = new_runtime();
        let redlock = runtime.block_on(Redlock::connect(address)).expect("reachable");
        let guard = runtime.block_on(redlock.mutex("a").acquire()).expect("free");
        // Its release leaves a task in the runtime, which has not run yet.
        runtime.block_on(async { drop(redlock.mutex("b").acquire().await.expect("free")) });
        let (guard, redlock, runtime) = fork((guard, redlock, runtime), drop);
        let redlock = fork(redlock, |redlock| {
            let calls = async {
                let errors = [
                    redlock.mutex("c").acquire().await.expect_err("no thread"),
                    redlock.election("d").campaign().await.expect_err("no thread"),
                    redlock.rwlock("e").read().acquire().await.expect_err("no thread"),
                    redlock.semaphore("f", 3).acquire().await.expect_err("no thread"),
                ];
                for error in errors {
                    assert!(matches!(error, AcquireError::Refused(_)), "{error}");
                    assert!(error.to_string().contains("create a client after the fork"), "{error}");
                }
                let error = redlock.mutex("c").inspect().await.expect_err("no thread");
                assert!(error.to_string().contains("forked child"), "{error}");
            };
            new_runtime().block_on(harness::promptly(calls));
        });
        runtime.block_on(guard.release()).expect("still held");
        drop(redlock);
    }
    #[cfg(feature = "blocking")]
    {
        let redlock = redlock_quorum::blocking::Redlock::connect(address()).expect("reachable");
        redlock.bootstrap().expect("no lock is held");
        let held =
            (redlock.mutex("a").acquire().expect("free"), redlock.election("b").campaign().expect("free"));
        let ((guard, leadership), _) = fork((held, redlock), |(_held, redlock)| {
            let call = std::panic::AssertUnwindSafe(|| redlock.mutex("c").acquire());
            let panic = std::panic::catch_unwind(call).expect_err("it would hang");
            assert!(panic.downcast_ref::<&str>().is_some_and(|message| message.contains("fork")));
        });
        guard.release().expect("still held");
        leadership.resign().expect("still the leader");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn thread_that_cannot_start_fails_the_connect() {
    run_with_faults("helper_has_no_room_for_a_thread");
}

#[tokio::test]
#[ignore = "a child process of the previous test"]
async fn helper_has_no_room_for_a_thread() {
    set_current_dir("no threads").expect("the library is loaded");
    for address in [address(), "memory://".to_owned()] {
        let builder = Redlock::builder().nodes(address);
        let errors = [
            builder.clone().connect().await.expect_err("no thread"),
            builder.clone().connect_lazy().expect_err("no thread"),
            #[cfg(feature = "blocking")]
            builder.clone().connect_blocking().expect_err("no thread"),
        ];
        for error in errors {
            assert!(matches!(error, ConnectError::NoThread { .. }), "{error}");
            assert!(error.to_string().contains("limits of processes and open files"), "{error}");
        }
        builder.own_thread(false).connect().await.expect("it needs no thread");
    }
}
