//! What a contended semaphore costs, in commands.

use std::cell::Cell;
use std::rc::Rc;

use futures::future::join_all;
use redlock_quorum::testing::Simulation;
use tokio::time::sleep;

use crate::{ms, secs};

/// Four processes have twice as many callers as there are permits or mutexes. Returns the commands of all jobs.
fn count_commands(permits: usize, job_ms: u64, is_semaphore: bool) -> u64 {
    let mut simulation = Simulation::new(1, 1);
    let commands = Rc::new(Cell::new(0));
    for (number, name) in ["a", "b", "c", "d"].into_iter().enumerate() {
        let commands = commands.clone();
        simulation.start([name], async move |process| {
            let caller = async |caller: usize| {
                for _ in 0..5 {
                    let job = async |_| sleep(ms(process.random(job_ms / 2..job_ms * 3 / 2))).await;
                    // Equal settings are enough: the callers need not share a `Semaphore`.
                    let done = match is_semaphore {
                        true => process.redlock().semaphore("s", permits).ttl(secs(9)).run(job).await,
                        false => process.redlock().mutex(format!("m{}", caller / 2)).run(job).await,
                    };
                    done.expect("no fault");
                }
            };
            join_all((number..2 * permits).step_by(4).map(caller)).await;
            commands.set(commands.get() + process.commands_sent());
        });
    }
    simulation.run_to_end(secs(60));
    commands.get()
}

/// Guarantee: Cheap waiting
#[test]
fn heavy_contended_job_costs_at_most_one_more_command_for_each_permit() {
    for (permits, job_ms) in [(16, 100), (64, 1_000)] {
        let [semaphore, mutexes] =
            [true, false].map(|is_semaphore| count_commands(permits, job_ms, is_semaphore));
        println!("{permits} permits, {job_ms} ms: {semaphore} commands, with mutexes {mutexes}");
        let (permits, jobs) = (permits as u64, 10 * permits as u64);
        assert!(
            semaphore <= mutexes + jobs * permits,
            "{permits} permits: {semaphore} commands, not {mutexes}"
        );
    }
}
