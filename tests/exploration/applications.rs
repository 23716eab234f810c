//! Typical bugs of applications must be found with the default settings, and their fixes must pass.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use harness::size;
use redlock_quorum::FencingToken;
use redlock_quorum::testing::{Exploration, FencedStore, Outages, Simulation, StaleToken};
use tokio::time::sleep;

use crate::{ms, secs};

fn find_and_fix(symptom: &str, scenario: fn(&mut Simulation, bool)) {
    for nodes in [1, 3] {
        for first in (0..size::sized(100, 1_000)).step_by(100) {
            let exploration = Exploration::new(nodes).outages(Outages::Off).seeds(first..first + 100);
            let failure = exploration.try_run(|simulation| scenario(simulation, false)).expect_err("a bug");
            assert!(
                failure.to_string().contains(symptom) && (1..=3).contains(&failure.faults()),
                "{failure}"
            );
        }
        let exploration = Exploration::new(nodes).outages(Outages::Off).seeds(0..size::sized(30, 1_000));
        let coverage = exploration.run(|simulation| scenario(simulation, true));
        assert!(coverage.lost_locks > coverage.histories / 2, "{coverage:?}");
    }
}

#[test]
fn ignored_loss_is_found_and_run_passes() {
    find_and_fix("overlap", |simulation, is_fixed| {
        simulation.start(["a", "b", "c"], async move |process| {
            let (mutex, work) = (process.redlock().mutex("export"), async { sleep(ms(200)).await });
            let work = process.critical_section("export", work);
            if is_fixed {
                let _ = mutex.run(|_lock| work).await;
            } else if let Ok(_guard) = mutex.acquire().await {
                work.await;
            }
        });
        simulation.run_to_end(secs(300));
    });
}

/// `run` does not help here: the write is already in flight. It takes only 0.5 % of the hold.
#[test]
fn heavy_unchecked_token_is_found_and_fencing_passes() {
    find_and_fix("a deposit is lost", |simulation, is_fixed| {
        let (balance, confirmed) = (FencedStore::new(0), Rc::new(Cell::new(0)));
        let (store, count) = (balance.clone(), confirmed.clone());
        simulation.start(["a", "b", "c"], async move |process| {
            let deposit = async |_lock, token| {
                let token = if is_fixed { token } else { FencingToken::new(1) };
                let before = store.read(token).await?;
                sleep(secs(2)).await;
                store.write(token, before + 1).await?;
                count.set(count.get() + 1);
                Ok::<(), StaleToken>(())
            };
            for _ in 0..2 {
                let _ = process.redlock().fenced_mutex("account").run(&deposit).await;
            }
        });
        simulation.run_to_end(secs(300));
        assert!(balance.value() >= confirmed.get(), "a deposit is lost");
    });
}

#[test]
fn heavy_repeated_job_is_found_and_idempotent_job_passes() {
    find_and_fix("one invoice each", |simulation, is_fixed| {
        let invoices = Rc::new(RefCell::new(Vec::new()));
        let sent = invoices.clone();
        simulation.start(["a", "b", "c"], async move |process| {
            let job = async |_lock| {
                for customer in 0..3 {
                    sleep(ms(100)).await;
                    if !(is_fixed && sent.borrow().contains(&customer)) {
                        sent.borrow_mut().push(customer);
                    }
                }
            };
            while process
                .redlock()
                .once("invoices")
                .slot("may", Duration::MAX)
                .wait()
                .run(&job)
                .await
                .is_err()
            {}
        });
        simulation.run_to_end(secs(300));
        assert_eq!(*invoices.borrow(), [0, 1, 2], "one invoice each");
    });
}
