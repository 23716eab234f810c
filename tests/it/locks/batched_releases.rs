//! Releases that a client makes at the same time share a call to each server.

use futures::future::join_all;
use harness::{Cluster, SILENT, until};
use redlock_quorum::{AcquireError, Guard, ReleaseError, Renewal};

use crate::common::{acquired, counted_client};

const NODES: usize = 3;

/// A hundred releases at once are two calls to each server. If the server has lost the scripts, both calls are repeated with the
/// full text, and the next releases use the hashes again. Servers do not report changed keys here:
/// the client would call more scripts for this, and the test would count them.
#[tokio::test]
async fn simultaneous_releases_are_sent_as_one_batch() {
    let cluster = Cluster::start_with(NODES, &SILENT).await;
    let redlock = counted_client(cluster.builder()).await;
    for (forgotten, in_full, by_hash) in [(false, 0, 2), (true, 2, 2), (false, 0, 2)] {
        let guards = join_all((0..100).map(|job| acquired(redlock.mutex(format!("job-{job}"))))).await;
        until("all keys", async || cluster.ours().await.len() == 100 * NODES).await;
        for server in &cluster.servers {
            if forgotten {
                server.type_in::<()>("SCRIPT FLUSH").await;
            }
            server.type_in::<()>("CONFIG RESETSTAT").await;
        }
        let outcomes = redlock.at_once(join_all(guards.into_iter().map(Guard::release))).await;
        assert!(outcomes.iter().all(|release| release.is_ok()));
        cluster.assert_nothing_left().await;
        for server in &cluster.servers {
            let calls = (server.calls("eval").await, server.calls("evalsha").await);
            assert_eq!(calls, (in_full, by_hash), "forgotten: {forgotten}");
        }
    }
}

/// Only the release of the last reader lets a writer in.
#[tokio::test]
async fn simultaneous_readers_of_one_lock_share_a_call() {
    let cluster = Cluster::start_with(1, &SILENT).await;
    let (redlock, server) = (counted_client(cluster.builder()).await, &cluster.servers[0]);
    let lock = redlock.rwlock("report");
    let reader = lock.read().renewal(Renewal::Never);
    let last = acquired(reader.clone()).await;
    server.type_in::<()>("CONFIG RESETSTAT").await;
    let guards = redlock.at_once(join_all((0..100).map(|_| acquired(reader.clone())))).await;
    let releases = redlock.at_once(join_all(guards.into_iter().map(Guard::release))).await;
    assert!(releases.iter().all(Result::is_ok), "{releases:?}");
    assert_eq!(server.calls("evalsha").await, 4);
    assert!(matches!(lock.write().try_acquire().await, Err(AcquireError::Held(_))));
    last.release().await.expect("held");
    acquired(lock.write()).await.release().await.expect("held");
    cluster.assert_nothing_left().await;
}

/// One key has another type, and one belongs to another client. Each release has its own result.
#[tokio::test]
async fn batched_releases_have_separate_results() {
    let cluster = Cluster::start_with(1, &SILENT).await;
    let redlock = counted_client(cluster.builder()).await;
    let jobs = ["mine", "list", "taken", "gone", "also-mine"];
    let guards = join_all(jobs.map(|job| acquired(redlock.mutex(job).renewal(Renewal::Never)))).await;
    let server = &cluster.servers[0];
    for key in ["redlock:list", "redlock:taken", "redlock:gone"] {
        server.delete(key).await;
    }
    server.type_in::<()>("LPUSH redlock:list x").await;
    server.set("redlock:taken", "another").await;
    server.type_in::<()>("CONFIG RESETSTAT").await;
    let releases = redlock.at_once(join_all(guards.into_iter().map(Guard::release))).await;
    assert_eq!(server.calls("evalsha").await, 1);
    let in_words = |release: &Result<(), ReleaseError>| match release {
        Ok(()) => "released".to_owned(),
        Err(error) => error.report().nodes()[0].in_words(),
    };
    let words: Vec<_> = releases.iter().map(in_words).collect();
    for (words, expected) in
        words.iter().zip(["released", "WRONGTYPE", "taken by another", "without the key", "released"])
    {
        assert!(words.contains(expected), "{words} instead of {expected}");
    }
}
