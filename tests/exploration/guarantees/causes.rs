//! A result names the true cause. In each history, one lasting cause keeps the lock from all callers of a process. They wait or
//! only try, at random times, so most of them are behind another caller in the local queue.

use std::time::Duration;

use futures::future::join_all;
use harness::UnlessHeld;
use redlock_quorum::testing::{Process, Simulation};
use redlock_quorum::{AcquireError, AnyLock};
use tokio::time::sleep;

use super::kinds::Kind;
use super::{NODES, seeds};
use crate::{ms, secs};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    NodesDown,
    NodesHang,
    RemoteHolder,
    LocalHolder,
    Restart,
    /// The other nodes wait as after a restart.
    NewNamespaceWithNodeDown,
}

const CAUSES: [Cause; 6] = [
    Cause::NodesDown,
    Cause::NodesHang,
    Cause::RemoteHolder,
    Cause::LocalHolder,
    Cause::Restart,
    Cause::NewNamespaceWithNodeDown,
];

#[test]
fn heavy_queued_callers_report_the_true_cause() {
    let mut number = 0;
    for nodes in NODES {
        for kind in [Kind::Mutex, Kind::Fenced, Kind::Set, Kind::Semaphore] {
            for cause in CAUSES {
                let is_possible = match cause {
                    Cause::NewNamespaceWithNodeDown => kind == Kind::Fenced && nodes > 2,
                    // If all nodes restart, they look new.
                    Cause::Restart => nodes > 2,
                    _ => true,
                };
                number += 1;
                for seed in seeds(20).step_by(10).filter(|_| is_possible) {
                    history(nodes, kind, cause, seed * 101 + number);
                }
            }
        }
    }
}

fn lock(process: &Process, kind: Kind) -> AnyLock {
    let redlock = process.redlock();
    match kind {
        Kind::Mutex => redlock.mutex("x").into(),
        Kind::Fenced => redlock.fenced_mutex("x").into(),
        Kind::Set => redlock.mutex_all(["x", "y"]).into(),
        Kind::Semaphore => redlock.semaphore("x", kind.max_holders()).into(),
        Kind::Once | Kind::Election => unreachable!("they have no result while they wait"),
        Kind::Reader => redlock.rwlock("x").read().into(),
        Kind::Writer => redlock.rwlock("x").write().into(),
    }
}

async fn hold(process: &Process, kind: Kind) -> impl Sized + use<> {
    let guards = join_all((0..kind.max_holders()).map(|_| lock(process, kind).acquire())).await;
    guards.into_iter().collect::<Result<Vec<_>, _>>().expect("free")
}

fn history(nodes: usize, kind: Kind, cause: Cause, seed: u64) {
    let mut simulation = Simulation::new(nodes, seed);
    if cause == Cause::NewNamespaceWithNodeDown {
        simulation.nodes().stop(0);
    } else {
        simulation.start(["holder"], async move |process| {
            let _guards = hold(&process, kind).await;
            sleep(if cause == Cause::RemoteHolder { secs(20) } else { ms(1) }).await;
        });
    }
    simulation.run_for(secs(1));
    for node in 0..=nodes / 2 {
        match cause {
            Cause::NodesDown => simulation.nodes().stop(node),
            Cause::NodesHang => simulation.nodes().stall(node),
            Cause::Restart => simulation.nodes().restart_empty(node),
            Cause::RemoteHolder | Cause::LocalHolder | Cause::NewNamespaceWithNodeDown => {}
        }
    }
    simulation.start(["callers"], async move |process| {
        process.note(format_args!("{kind:?}, {cause:?}"));
        let _guards = if cause == Cause::LocalHolder { Some(hold(&process, kind).await) } else { None };
        let ready_in = join_all((0..8).map(|_| call(&process, kind, cause))).await;
        if let Some(ready_at) = ready_in.into_iter().flatten().min() {
            // The nodes need a few round trips to learn the last fencing token, and a process can be late.
            sleep(ready_at - process.elapsed() + ms(200)).await;
            assert!(lock(&process, kind).try_acquire().await.is_ok());
        }
    });
    simulation.run_to_end(secs(30));
}

/// Returns when the lock is available, if the result says so.
async fn call(process: &Process, kind: Kind, cause: Cause) -> Option<Duration> {
    // Many calls begin together, or end together.
    sleep(ms(process.random(0..3) * 500 + process.random(0..2))).await;
    let result = match process.random(0..4) {
        0 => lock(process, kind).try_acquire().await.unless_held(),
        length => lock(process, kind).acquire_timeout(secs(length)).acquire().await.map(Some),
    };
    let is_true = match (&result, cause) {
        (Ok(None), Cause::RemoteHolder | Cause::LocalHolder) => true,
        (Err(AcquireError::Held(_)), Cause::RemoteHolder | Cause::LocalHolder) if kind == Kind::Semaphore => {
            true
        }
        (Err(AcquireError::Held(held)), Cause::RemoteHolder) => held.holder() == Some("holder"),
        (Err(AcquireError::Held(held)), Cause::LocalHolder) => held.is_local(),
        (Err(AcquireError::NotReady { ready_in, .. }), Cause::Restart | Cause::NewNamespaceWithNodeDown) => {
            return Some(process.elapsed() + *ready_in);
        }
        (Err(error @ AcquireError::NoQuorum(_)), Cause::NodesDown | Cause::NodesHang) => {
            !error.to_string().contains("restart")
        }
        _ => false,
    };
    assert!(is_true, "{kind:?}: the cause is {cause:?}, but the result is {result:?}");
    None
}
