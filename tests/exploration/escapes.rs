//! Code that leaves the simulation fails with its cause, and with the form that works.

use std::cell::OnceCell;
use std::net::TcpListener;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redlock_quorum::Redlock;
use redlock_quorum::testing::{Process, Simulation};
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::{assert_found, assert_passes, ms, secs, warning_of};

fn alone(simulation: &mut Simulation, program: impl AsyncFn(Process) + 'static) {
    simulation.start(["a"], program);
    simulation.run_to_end(secs(300));
}

async fn export(redlock: &Redlock) {
    let _ = redlock.mutex("x").run(|_lock| sleep(secs(3))).await;
}

#[test]
fn client_of_another_process_fails() {
    assert_found(&["uses the client of ", "process.redlock()"], |simulation| {
        let global = OnceCell::new();
        simulation
            .start(["a", "b"], async move |process| export(global.get_or_init(|| process.redlock())).await);
        simulation.run_to_end(secs(300));
    });
}

#[test]
fn client_of_an_earlier_history_fails() {
    let global = Rc::new(OnceCell::new());
    let report = assert_found(&["in a: this process uses the client of an earlier history"], |simulation| {
        let global = global.clone();
        alone(simulation, async move |process| export(global.get_or_init(|| process.redlock())).await);
    });
    assert!(!report.contains("not deterministic"));
}

#[test]
fn client_from_before_a_restart_fails() {
    assert_found(&["uses the client of a before its restart"], |simulation| {
        let global = OnceCell::new();
        alone(simulation, async move |process| export(global.get_or_init(|| process.redlock())).await);
    });
}

#[test]
fn real_servers_are_refused_before_a_connect() {
    let server = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = server.local_addr().expect("an address");
    for own_thread in [false, true] {
        assert_found(&["connects to real servers", "process.builder()"], |simulation| {
            alone(simulation, async move |_| {
                let _ = Redlock::builder().nodes(address.to_string()).own_thread(own_thread).connect().await;
            });
        });
    }
    server.set_nonblocking(true).expect("a socket");
    server.accept().expect_err("no connection");
}

#[test]
fn socket_and_signal_fail_without_the_advice_of_tokio() {
    let socket = assert_found(&["uses real I/O", "pass a fake"], |simulation| {
        alone(simulation, async |_| drop(tokio::net::TcpListener::bind("127.0.0.1:0").await));
    });
    assert!(!socket.contains("enable_io"));
    #[cfg(unix)]
    assert_found(&["such as ctrl_c", "pending()"], |simulation| {
        alone(simulation, async |_| drop(tokio::spawn(tokio::signal::ctrl_c())));
    });
}

#[test]
fn call_on_a_thread_fails_instead_of_hanging() {
    assert_found(&["in a: a client is used on another thread"], |simulation| {
        alone(simulation, async |process| {
            let acquire = process.redlock().mutex("x").acquire();
            let _ = spawn_blocking(|| Handle::current().block_on(acquire)).await;
        });
    });
    #[cfg(feature = "blocking")]
    assert_found(&["a client is used on another thread"], |simulation| {
        alone(simulation, async |process| drop(process.builder().connect_blocking()));
    });
}

#[test]
fn lock_whose_work_is_all_on_threads_fails_unless_allowed() {
    let scenario = |simulation: &mut Simulation, form| {
        alone(simulation, async move |process| {
            let redlock = process.redlock();
            let on_thread = async |_lock| spawn_blocking(|| ()).await;
            match form {
                "run_blocking" => drop(redlock.mutex("y").run_blocking(|_lock| ()).await),
                "spawn_blocking" => drop(redlock.mutex("y").run(on_thread).await),
                _ => drop(redlock.once("y").slot("1", Duration::MAX).run(on_thread).await),
            }
            export(&redlock).await;
        });
    };
    for form in ["run_blocking", "spawn_blocking", "job"] {
        assert_found(&["all work under the lock \"redlock:", "run_to_end", "allow_threads"], |simulation| {
            scenario(simulation, form);
        });
        assert_passes(|simulation| {
            simulation.allow_threads();
            scenario(simulation, form);
        });
    }
}

#[test]
#[ignore = "the body of a child process"]
fn helper_explores_some_work_on_a_thread() {
    assert_passes(|simulation| {
        alone(simulation, async |process| {
            let work = async |_lock| {
                sleep(secs(1)).await;
                spawn_blocking(|| ()).await
            };
            let _ = process.redlock().mutex("x").run(work).await;
            let _ = spawn_blocking(|| ()).await;
            let _ = process.redlock().mutex("y").run(|_lock| sleep(ms(10))).await;
        });
    });
}

#[test]
fn lock_with_some_work_on_a_thread_passes_with_a_warning() {
    let stderr = warning_of("helper_explores_some_work");
    assert!(stderr.contains("some work under the lock \"redlock:x\" runs on a thread"), "{stderr}");
}

#[test]
fn thread_ends_before_its_process_can_crash() {
    let (mut simulation, has_ended) = (Simulation::new(1, 0), Arc::new(AtomicBool::new(false)));
    let flag = has_ended.clone();
    simulation.start(["a"], async move |_| {
        let flag = flag.clone();
        drop(spawn_blocking(move || {
            std::thread::sleep(ms(100));
            flag.store(true, Ordering::SeqCst);
        }));
    });
    simulation.run_for(ms(0));
    simulation.crash("a");
    assert!(has_ended.load(Ordering::SeqCst));
}

#[test]
fn panic_of_a_detached_thread_fails() {
    assert_found(&["in a: nobody joins this thread"], |simulation| {
        alone(simulation, async |_| drop(spawn_blocking(|| panic!("nobody joins this thread"))));
    });
}
