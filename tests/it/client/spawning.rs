//! Checks that all futures of the API are `Send`, and also the values that users move to other tasks. The test is that this file
//! compiles. Running it shows that the calls also work.

use std::time::Duration;

use harness::{UnlessHeld, memory_nodes};
use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{
    Election, ElectionStatus, Finished, Guard, Leader, LeaderChange, Leadership, LockHandle, Mutex, MutexAll,
    Observer, Redlock, RunError, Semaphore, Tried,
};

fn is_send<T: Send>(value: T) -> T {
    value
}

fn goes_to_a_task<T: Send + 'static>(value: T) -> T {
    value
}

fn goes_anywhere<T: Send + Sync + 'static>() {}

#[tokio::test(start_paused = true)]
async fn lock_futures_can_be_spawned() {
    goes_anywhere::<Redlock>();
    goes_anywhere::<Mutex>();
    goes_anywhere::<MutexAll>();
    goes_anywhere::<Semaphore>();
    goes_anywhere::<Guard>();
    goes_anywhere::<LockHandle>();
    goes_anywhere::<MemoryNodes>();

    let nodes = memory_nodes(3);
    let redlock = nodes.redlock();
    let task = tokio::spawn(async move {
        let mutex = redlock.mutex("a");
        let guard = is_send(mutex.acquire()).await.expect("free");
        assert!(is_send(mutex.try_acquire()).await.is_err_and(|error| error.is_held()));
        is_send(guard.extend(Duration::from_secs(10))).await.expect("held");
        is_send(mutex.inspect()).await.expect("answered");
        let watch = guard.handle();
        let watching = tokio::spawn(async move { watch.lost().await });
        is_send(guard.release()).await.expect("held");
        watching.await.expect("no panic");
        assert_eq!(is_send(redlock.diagnose()).await.voting(), 3);
        is_send(mutex.force_release()).await.expect("answered");
        let guard = is_send(mutex.clone().into_future()).await.expect("free");
        drop(guard);
        let mutex = redlock.mutex_all(["a", "b"]);
        drop(is_send(mutex.try_acquire()).await.unless_held().expect("answered"));
        let guard = is_send(mutex.acquire()).await.expect("free");
        is_send(guard.extend(Duration::from_secs(10))).await.expect("held");
        let watch = guard.handle();
        let watching = tokio::spawn(async move { watch.lost().await });
        is_send(guard.release()).await.expect("held");
        watching.await.expect("no panic");
        is_send(mutex.run(async |_| ())).await.expect("run");
        let semaphore = redlock.semaphore("a", 3);
        let guard = is_send(semaphore.acquire()).await.expect("free");
        drop(is_send(semaphore.try_acquire()).await.expect("free"));
        is_send(semaphore.inspect()).await.expect("answered");
        drop(guard);
        is_send(semaphore.run(async |_| ())).await.expect("run");
        drop(is_send(semaphore.into_future()).await.expect("free"));
        is_send(redlock.shutdown(Duration::from_secs(1))).await;
    });
    task.await.expect("no panic");
}

#[tokio::test]
async fn work_under_a_lock_can_be_spawned() {
    let redlock = memory_nodes(3).redlock();
    let task = tokio::spawn(async move {
        let borrowed = String::from("what the work borrows");
        let mutex = redlock.mutex("a");
        let length = mutex
            .run(async |guard| {
                tokio::task::yield_now().await;
                assert!(guard.is_valid());
                borrowed.len()
            })
            .await;
        let tried = mutex.try_run(async |_| borrowed.len()).await;
        (length.expect("run"), tried.expect("answered"))
    });
    assert_eq!(task.await.expect("no panic"), (21, Tried::Ran(21)));
}

#[tokio::test]
async fn elections_can_be_spawned() {
    goes_anywhere::<Election>();
    goes_anywhere::<Leadership>();
    goes_anywhere::<Observer>();
    goes_anywhere::<Leader>();
    goes_anywhere::<ElectionStatus>();

    let redlock = memory_nodes(3).redlock();
    let task = tokio::spawn(async move {
        let election = redlock.election("a");
        let mut observer = election.observe().expect("valid settings");
        assert_eq!(is_send(observer.changed()).await, LeaderChange::NoLeader);
        let leadership = is_send(election.campaign()).await.expect("elected");
        is_send(leadership.proclaim("here")).await.expect("still the leader");
        assert!(is_send(election.leader()).await.expect("answered").is_some());
        let watch = leadership.handle();
        let watching = tokio::spawn(async move { watch.lost().await });
        is_send(leadership.resign()).await.expect("still the leader");
        watching.await.expect("no panic");
        let work = async |_leader| {
            tokio::task::yield_now().await;
            7
        };
        is_send(election.run(work)).await.expect("still the leader")
    });
    assert_eq!(task.await.expect("no panic"), 7);
}

/// The future of a call owns what it needs, so the mutex can be a temporary value.
#[tokio::test]
async fn calls_of_temporary_values_can_be_selected_joined_and_spawned() {
    let redlock = memory_nodes(3).redlock();
    tokio::select! {
        guard = redlock.mutex("a").acquire() => drop(guard.expect("free")),
        () = std::future::pending() => {}
    }
    let (a, b, c) = tokio::join!(
        redlock.mutex("a").try_acquire(),
        redlock.fenced_mutex("b").acquire(),
        redlock.mutex_all(["c", "d"]).acquire(),
    );
    let lost = a.expect("free").handle().lost();
    lost.await;
    drop((b.expect("free"), c.expect("free")));

    let borrowed = String::from("seven");
    let work = redlock.mutex("a").run(async |_| borrowed.len());
    let fenced_work = redlock.fenced_mutex("b").run(async |_, _| borrowed.len());
    let work_on_set = redlock.mutex_all(["c", "d"]).try_run(async |_| borrowed.len());
    let results = (work.await, fenced_work.await, work_on_set.await);
    assert!(matches!(results, (Ok(5), Ok(5), Ok(Tried::Ran(5)))), "{results:?}");

    let numbers = (1..=3).map(|number| redlock.mutex("a").run(async move |_| number));
    assert!(futures::future::join_all(numbers).await.iter().all(Result::is_ok));

    let spawned = tokio::spawn(redlock.mutex("a").run_to_end(async move |_| borrowed.len()));
    assert_eq!(spawned.await.expect("no panic").expect("free"), Finished::Held(5));
    let leader = redlock.election("a").run(async |leader| leader.is_leader());
    assert!(
        tokio::time::timeout(Duration::from_secs(30), leader)
            .await
            .expect("no other candidate")
            .expect("elected")
    );
    let leadership =
        tokio::spawn(redlock.election("a").campaign()).await.expect("no panic").expect("elected");
    tokio::spawn(leadership.handle().proclaim("here")).await.expect("no panic").expect("still the leader");
    // This future is dropped without connecting.
    drop(goes_to_a_task(Redlock::connect(String::from("redis://127.0.0.1").as_str())));
    tokio::spawn(redlock.namespace("other").shutdown(Duration::ZERO)).await.expect("no panic");
}

/// Tasks contain the futures of their calls, so a service with many tasks needs small ones.
#[tokio::test]
async fn future_of_a_call_is_small() {
    let redlock = memory_nodes(1).redlock();
    let (mutex, fenced) = (redlock.mutex("a"), redlock.fenced_mutex("a"));
    let limit = 1_000;
    let sizes = [
        size_of_val(&mutex.acquire()),
        size_of_val(&mutex.run(async |_| ())),
        size_of_val(&mutex.try_run(async |_| ())),
        size_of_val(&mutex.run_to_end(async |_| ())),
        size_of_val(&fenced.acquire()),
        size_of_val(&fenced.run(async |_, _| ())),
        size_of_val(&redlock.election("a").campaign()),
    ];
    assert!(sizes.iter().all(|size| *size < limit), "{sizes:?} bytes, but at most {limit}");
}

#[tokio::test]
async fn work_can_be_passed_through_a_generic_function() {
    async fn in_another_function<F: Future>(
        mutex: &Mutex,
        work: impl FnOnce(LockHandle) -> F,
    ) -> Result<F::Output, RunError> {
        mutex.run(work).await
    }
    let mutex = memory_nodes(3).redlock().mutex("a");
    assert_eq!(in_another_function(&mutex, async |_| 7).await.expect("free"), 7);
}

async fn generic<F: Future<Output = u32> + Send>(
    redlock: Redlock,
    work: impl Fn() -> F + Send + Sync,
) -> u32 {
    redlock.mutex("a").run(async |_| work().await).await.expect("run")
}

#[tokio::test]
async fn generic_work_can_be_spawned() {
    let redlock = memory_nodes(3).redlock();
    assert_eq!(tokio::spawn(generic(redlock, || async { 7 })).await.expect("no panic"), 7);
}
