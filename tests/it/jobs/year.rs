//! A year of three jobs on three replicas, in simulated time. The quick version ends after the change of the
//! clocks in spring.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use harness::size::sized;
use jiff::Timestamp;
use jiff::civil::Weekday;
use jiff::tz::TimeZone;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use redlock_quorum::Redlock;
use redlock_quorum::testing::{MemoryNodes, Partition};
use tokio::task::JoinHandle;
use tokio::time::sleep;

const DAY: Duration = Duration::from_hours(24);
const STEPS_PER_DAY: u32 = 144;

/// The first lies in the hour that the clocks skip in spring, and repeat in autumn.
const JOBS: [(&str, &str); 3] = [
    ("daily", "30 2 * * * Europe/Berlin"),
    ("weekdays", "30 6 * * MON-FRI Europe/Berlin"),
    ("monthly", "0 3 1 * * Europe/Berlin"),
];

#[derive(Default)]
struct Runs {
    /// The replicas that have started a run since the last step.
    started: Vec<usize>,
    /// The job and the date of each success.
    done: Vec<(&'static str, String)>,
}

struct Service {
    nodes: MemoryNodes,
    replicas: [Option<(Redlock, JoinHandle<()>)>; 3],
    runs: Arc<Mutex<Runs>>,
}

impl Service {
    /// Releases no lock.
    fn crash(&mut self, replica: usize) {
        if let Some((redlock, task)) = self.replicas[replica].take() {
            assert!(!task.is_finished(), "the schedules have ended");
            self.nodes.partition(&redlock, 0..3, Partition::CommandsLost);
            task.abort();
        }
    }

    fn restart(&mut self, replica: usize) {
        self.crash(replica);
        let redlock = self.nodes.redlock();
        let schedules = JOBS.map(|(name, schedule)| {
            let runs = self.runs.clone();
            redlock.once(name).cron(schedule).expect("a valid schedule").run_on_schedule(move |_, period| {
                let runs = runs.clone();
                async move {
                    runs.lock().expect("no panic").started.push(replica);
                    // Until just after the next step, which comes 218 s after each scheduled time.
                    sleep(Duration::from_secs(240)).await;
                    runs.lock().expect("no panic").done.push((name, period.date()));
                }
            })
        });
        let task = tokio::spawn(async { drop(join_all(schedules).await) });
        self.replicas[replica] = Some((redlock, task));
    }
}

/// Each day, a replica crashes, or all are down for two hours in a deployment. A fifth of the runs crash, too.
/// On every second day, all nodes restart at noon from their snapshots of midnight, and a replica is then
/// replaced.
/// Guarantee: One run of a job
#[tokio::test(start_paused = true)]
async fn heavy_crashes_and_deployments_leave_one_run_for_each_time_with_tzdata() {
    let (days, mut random) = (sized(42, 366), StdRng::seed_from_u64(1));
    let nodes = MemoryNodes::like_production(3, 1);
    let mut service = Service { nodes, replicas: Default::default(), runs: Arc::default() };
    (0..3).for_each(|replica| service.restart(replica));
    let (mut crashed_runs, mut outages_at_night) = (0, 0);
    for day in 0..days {
        let (fault_at, is_deployment) = (random.random_range(0..STEPS_PER_DAY / 3), random.random());
        outages_at_night += u32::from(is_deployment && fault_at < 9);
        for step in 0..STEPS_PER_DAY {
            sleep(DAY / STEPS_PER_DAY).await;
            let started = std::mem::take(&mut service.runs.lock().expect("no panic").started);
            for replica in started.into_iter().filter(|_| random.random_ratio(1, 5)) {
                service.restart(replica);
                crashed_runs += 1;
            }
            match is_deployment {
                false if step == fault_at => service.restart(random.random_range(0..3)),
                true if step == fault_at => (0..3).for_each(|replica| service.crash(replica)),
                true if step == fault_at + 12 => (0..3).for_each(|replica| service.restart(replica)),
                _ => {}
            }
            match step {
                0 => (0..3).for_each(|node| service.nodes.snapshot(node)),
                72 if day % 2 == 0 => (0..3).for_each(|node| service.nodes.restart_from_snapshot(node)),
                73 if day % 2 == 0 => service.restart(0),
                _ => {}
            }
        }
    }
    assert!(crashed_runs > days / 5 && outages_at_night > 0, "{crashed_runs}, {outages_at_night}");

    let zone = TimeZone::get("Europe/Berlin").expect("tzdata");
    let begin: Timestamp = "2116-02-21T00:00:00Z".parse().expect("a time");
    let offsets: BTreeSet<_> = (0..days).map(|day| zone.to_offset(begin + DAY * day)).collect();
    assert_eq!(offsets.len(), 2, "the clocks change in this year, too");
    let mut expected = Vec::new();
    for date in (0..days).map(|day| zone.to_datetime(begin + DAY * day).date()) {
        let is_due = [true, !matches!(date.weekday(), Weekday::Saturday | Weekday::Sunday), date.day() == 1];
        let due = JOBS.into_iter().zip(is_due).filter(|(_, is_due)| *is_due);
        expected.extend(due.map(|((name, _), _)| (name, date.to_string())));
    }
    let mut done = std::mem::take(&mut service.runs.lock().expect("no panic").done);
    done.sort();
    expected.sort();
    assert_eq!(done, expected);
}
