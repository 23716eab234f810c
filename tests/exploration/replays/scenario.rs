//! The scenario of the recorded replays. If it changes, they are no longer valid.

use std::time::Duration;

use redlock_quorum::testing::{FencedStore, Process, Simulation};
use tokio::time::sleep;

const SECOND: Duration = Duration::from_secs(1);

pub(crate) fn run(simulation: &mut Simulation) {
    let store = FencedStore::new(0);
    simulation.start(["a", "b", "c"], async move |process| {
        let lead = process.redlock().election("planner").run(|_| std::future::pending::<()>());
        let _ = tokio::join!(biased; lead, work(&process, &store));
    });
    simulation.run_for(40 * SECOND);
}

async fn work(process: &Process, store: &FencedStore<u64>) {
    let redlock = process.redlock();
    for round in 0..100 {
        let deposit = async |_, token| {
            let before = store.read(token).await?;
            sleep(SECOND).await;
            store.write(token, before + 1).await
        };
        let _ = redlock.fenced_mutex("account").run(deposit).await;
        let _ = redlock.rwlock("catalog").read().run(|_| sleep(SECOND / 10)).await;
        let _ = redlock.rwlock("catalog").write().run(|_| sleep(SECOND / 10)).await;
        let _ =
            redlock.once("report").slot(round.to_string(), Duration::MAX).run(|_| sleep(SECOND / 5)).await;
        sleep(Duration::from_millis(process.random(1..4_000))).await;
    }
}
