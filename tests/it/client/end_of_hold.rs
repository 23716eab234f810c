//! One table: what each verb of each kind returns and leaves behind, if its work stops at `is_lost()`.
//!
//! The work is synchronous, so no verb can cancel it. It returns within the margin, while the lock is still valid.

use std::fmt::Debug;
use std::thread;

use harness::memory_nodes;
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, AnyLock, Redlock, RedlockBuilder, Renewal, RunError};

use self::Left::{Both, Keys, Nothing, Record};
use crate::common::{MINUTE, ms, secs};

/// What the node has after the call.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Left {
    Nothing,
    /// The keys of the lock, because requests of the work can be in flight.
    Keys,
    /// The record that the job is done.
    Record,
    Both,
}

/// The name of a verb, a call of it, its result, and what it leaves.
type Verb<T> = (&'static str, fn(T) -> String, &'static str, Left);

/// The name of a kind, and how a client creates it.
type Kind<C, T> = (&'static str, fn(&C) -> T);

fn work_until(is_lost: impl Fn() -> bool) {
    while !is_lost() {
        thread::sleep(ms(20));
    }
}

/// Work that stops at `is_lost()`, for all types of guards and handles.
macro_rules! work {
    ($($asyncness:ident)?) => { $($asyncness)? |lock| work_until(|| lock.is_lost()) };
}

fn shown(result: Result<impl Debug, impl Into<RunError>>) -> String {
    match result.map_err(Into::into) {
        Err(RunError::Lost(_)) => "Err(Lost)".to_owned(),
        Err(RunError::Acquire(AcquireError::Closed)) => "Err(Closed)".to_owned(),
        other => format!("{other:?}"),
    }
}

/// Calls each verb on each kind, all at once. The locks are lost after about 3 s, and valid for a minute.
fn assert_table<C, T>(connect: fn(RedlockBuilder) -> C, kinds: &[Kind<C, T>], verbs: &[Verb<T>]) {
    thread::scope(|scope| {
        for (kind, create) in kinds {
            for (verb, call, result, left) in verbs {
                scope.spawn(move || {
                    let nodes = memory_nodes(1);
                    let builder = nodes.builder().max_ttl(MINUTE).ttl(MINUTE).margin(secs(56));
                    let client = connect(builder.renewal(Renewal::Never));
                    let found = (call(create(&client)), left_on(&nodes));
                    assert_eq!(found, ((*result).to_owned(), *left), "{kind}, {verb}");
                });
            }
        }
    });
}

fn left_on(nodes: &MemoryNodes) -> Left {
    let has = |prefix| nodes.keys(0).iter().any(|key| key.starts_with(prefix));
    match (has("redlock:"), has("redlock#done:")) {
        (false, false) => Nothing,
        (true, false) => Keys,
        (false, true) => Record,
        (true, true) => Both,
    }
}

mod asynchronous {
    use std::sync::LazyLock;
    use std::time::Duration;

    use futures::FutureExt;
    use redlock_quorum::{Election, OnceJob};
    use tokio::runtime::Runtime;

    use super::*;

    /// The work blocks only the thread of its row.
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime"));

    fn connect(builder: RedlockBuilder) -> Redlock {
        RUNTIME.block_on(builder.connect()).expect("valid settings")
    }

    fn wait(call: impl Future<Output = Result<impl Debug, impl Into<RunError>>>) -> String {
        shown(RUNTIME.block_on(call))
    }

    #[test]
    fn each_verb_of_a_lock_reports_work_that_stops_at_the_loss() {
        let kinds: [Kind<Redlock, AnyLock>; 7] = [
            ("mutex", |redlock| redlock.mutex("a").into()),
            ("fenced mutex", |redlock| redlock.fenced_mutex("a").into()),
            ("set", |redlock| redlock.mutex_all(["a", "b"]).into()),
            ("semaphore", |redlock| redlock.semaphore("a", 2).into()),
            ("reader", |redlock| redlock.rwlock("a").read().into()),
            ("writer", |redlock| redlock.rwlock("a").write().into()),
            ("fenced writer", |redlock| redlock.rwlock("a").fenced_write().into()),
        ];
        let verbs: [Verb<AnyLock>; 4] = [
            ("run", |lock| wait(lock.run(work!(async))), "Err(Lost)", Keys),
            ("try_run", |lock| wait(lock.try_run(work!(async))), "Err(Lost)", Keys),
            ("run_blocking", |lock| wait(lock.run_blocking(work!())), "Err(Lost)", Keys),
            ("run_to_end", |lock| wait(lock.run_to_end(work!(async))), "Ok(Held(()))", Nothing),
        ];
        assert_table(connect, &kinds, &verbs);
    }

    /// Guarantee: One run of a job
    #[test]
    fn each_verb_of_a_job_reports_work_that_stops_at_the_loss() {
        let kinds: [Kind<Redlock, OnceJob>; 2] = [
            ("job", |redlock| redlock.once("a").slot("1", Duration::MAX)),
            ("job without overlap", |redlock| redlock.once("a").slot("1", Duration::MAX).no_overlap()),
        ];
        let verbs: [Verb<OnceJob>; 2] = [
            ("run", |job| wait(job.run(work!(async))), "Ok(NotRecorded(()))", Keys),
            ("run_to_end", |job| wait(job.run_to_end(work!(async))), "Ok(Ran(()))", Record),
        ];
        assert_table(connect, &kinds, &verbs);
    }

    #[test]
    fn each_verb_of_an_election_reports_work_that_stops_at_the_loss() {
        // This verb campaigns again, and only the shutdown ends that.
        let run = |(redlock, election): (Redlock, Election)| {
            wait(election.run(async |leader| {
                work_until(|| leader.is_lost());
                redlock.shutdown(Duration::ZERO).now_or_never();
            }))
        };
        let kind: Kind<Redlock, (Redlock, Election)> =
            ("election", |redlock| (redlock.clone(), redlock.election("a").hold_at_most(MINUTE)));
        let verbs: [Verb<(Redlock, Election)>; 3] = [
            ("run", run, "Err(Closed)", Keys),
            ("try_run", |(_, election)| wait(election.try_run(work!(async))), "Err(Lost)", Keys),
            ("run_to_end", |(_, election)| wait(election.run_to_end(work!(async))), "Ok(Held(()))", Nothing),
        ];
        assert_table(connect, &[kind], &verbs);
    }
}

#[cfg(feature = "blocking")]
mod blocking {
    use std::time::Duration;

    use redlock_quorum::blocking::{AnyLock, Election, OnceJob, Redlock};

    use super::*;

    fn connect(builder: RedlockBuilder) -> Redlock {
        builder.connect_blocking().expect("valid settings")
    }

    #[test]
    fn each_verb_of_a_lock_reports_work_that_stops_at_the_loss() {
        let kinds: [Kind<Redlock, AnyLock>; 7] = [
            ("mutex", |redlock| redlock.mutex("a").into()),
            ("fenced mutex", |redlock| redlock.fenced_mutex("a").into()),
            ("set", |redlock| redlock.mutex_all(["a", "b"]).into()),
            ("semaphore", |redlock| redlock.semaphore("a", 2).into()),
            ("reader", |redlock| redlock.rwlock("a").reader().into()),
            ("writer", |redlock| redlock.rwlock("a").writer().into()),
            ("fenced writer", |redlock| redlock.rwlock("a").fenced_writer().into()),
        ];
        let verbs: [Verb<AnyLock>; 3] = [
            ("run", |lock| shown(lock.run(work!())), "Err(Lost)", Keys),
            ("try_run", |lock| shown(lock.try_run(work!())), "Err(Lost)", Keys),
            ("run_to_end", |lock| shown(lock.run_to_end(work!())), "Ok(Held(()))", Nothing),
        ];
        assert_table(connect, &kinds, &verbs);
    }

    /// Guarantee: One run of a job
    #[test]
    fn each_verb_of_a_job_reports_work_that_stops_at_the_loss() {
        let kinds: [Kind<Redlock, OnceJob>; 2] = [
            ("job", |redlock| redlock.once("a").slot("1", Duration::MAX)),
            ("job without overlap", |redlock| redlock.once("a").slot("1", Duration::MAX).no_overlap()),
        ];
        assert_table(connect, &kinds, &[("run", |job| shown(job.run(work!())), "Ok(NotRecorded(()))", Keys)]);
    }

    #[test]
    fn each_verb_of_an_election_reports_work_that_stops_at_the_loss() {
        // This verb campaigns again, and only the shutdown ends that.
        let run = |(redlock, election): (Redlock, Election)| {
            shown(election.run(|leader| {
                work_until(|| leader.is_lost());
                redlock.shutdown(Duration::ZERO);
            }))
        };
        let kind: Kind<Redlock, (Redlock, Election)> =
            ("election", |redlock| (redlock.clone(), redlock.election("a").hold_at_most(MINUTE)));
        let verbs: [Verb<(Redlock, Election)>; 3] = [
            ("run", run, "Err(Closed)", Keys),
            ("try_run", |(_, election)| shown(election.try_run(work!())), "Err(Lost)", Keys),
            ("run_to_end", |(_, election)| shown(election.run_to_end(work!())), "Ok(Held(()))", Nothing),
        ];
        assert_table(connect, &[kind], &verbs);
    }
}
