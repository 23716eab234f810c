//! Who holds a lock, according to `inspect`, errors and `force_release`.

use std::time::Duration;

use harness::{LONG_TTL, PROMPT, SHORT_WAIT, memory_nodes, promptly};
use redlock_quorum::AcquireError;

use crate::common::backend::{Backend, on_both};
use crate::common::{connected, ms, released, tried};

on_both!(inspect_and_errors_name_the_holder);

async fn inspect_and_errors_name_the_holder(backend: Backend) {
    let nodes = backend.start(3).await;
    let client = |holder| connected(nodes.builder().ttl(LONG_TTL).max_ttl(LONG_TTL).holder(holder));
    let (ours, theirs) = (client("worker-1").await.mutex("a"), client("worker-2").await.mutex("a"));
    let inspect = async || promptly(theirs.inspect()).await.expect("answered");
    assert!(!inspect().await.by_majority());

    let guard = nodes.acquired_on_all(ours.clone().metadata("nightly: 7")).await;
    let seen = inspect().await;
    assert_eq!(
        (seen.by_majority(), seen.holder(), seen.metadata()),
        (true, Some("worker-1"), Some("nightly: 7"))
    );
    assert!(seen.expires_in().is_some_and(|left| left > LONG_TTL - PROMPT && left <= LONG_TTL), "{seen:#}");
    backend.assert_eq_in_memory(seen.expires_in(), Some(LONG_TTL));
    backend.assert_eq_in_memory(seen.to_string(), "held by worker-1; 3 nodes: 3 locked (majority 2)");

    let error = theirs.clone().acquire_timeout(SHORT_WAIT).await.expect_err("held");
    let AcquireError::Held(held) = &error else { panic!("{error}") };
    assert_eq!(
        (held.holder(), held.metadata(), held.is_local()),
        (Some("worker-1"), Some("nightly: 7"), false)
    );
    let begin = format!("held by worker-1; \"redlock:a\" on 3 nodes: {}", backend.pick("3 locked", ""));
    assert!(error.to_string().starts_with(&begin), "{error}");

    let error =
        ours.clone().acquire_timeout(SHORT_WAIT).await.expect_err("another caller of this client holds it");
    let AcquireError::Held(held) = &error else { panic!("{error}") };
    assert!(held.is_local() && held.report().is_none(), "the nodes were asked");
    assert!(tried(ours).await.is_none());

    released(guard).await.expect("the lock was held");
    let seen = inspect().await;
    assert_eq!((seen.by_majority(), seen.holder()), (false, None), "{seen:#}");
    backend.assert_eq_in_memory(seen.to_string(), "free; 3 nodes: 3 free (majority 2)");
}

#[tokio::test(start_paused = true)]
async fn text_of_another_client_is_shown_escaped_and_short() {
    let nodes = memory_nodes(3);
    let holder = format!("\x1b[2J\n{}", "x".repeat(300));
    let client = async |holder: &str| nodes.builder().holder(holder).connect().await.expect("valid settings");
    let (theirs, ours) = (client(&holder).await, client("worker").await);
    let _guard = theirs.mutex("a").metadata("\x07").acquire().await.expect("free");
    let leadership = theirs.election("b").campaign().await.expect("no other candidate");
    leadership.proclaim(&holder).await.expect("elected");

    let held = ours.mutex("a").acquire_timeout(ms(100)).acquire().await.expect_err("held");
    let seen = ours.mutex("a").inspect().await.expect("answered");
    let leader = ours.election("b").leader().await.expect("answered").expect("elected");
    assert_eq!((seen.holder(), leader.proclaimed()), (Some(&*holder), &*holder), "unchanged for programs");
    let status = theirs.election("\x1b").status();
    for shown in [
        format!("{held} {held:?}"),
        format!("{seen} {seen:?}"),
        format!("{leader} {leader:?}"),
        format!("{status} {status:?}"),
    ] {
        assert!(!shown.contains(char::is_control) && !shown.contains(&"x".repeat(200)), "{shown:?}");
        assert!(shown.contains("\\u{1b}"), "{shown}");
    }
}

#[tokio::test(start_paused = true)]
async fn force_release_reports_the_former_holder() {
    let nodes = memory_nodes(3);
    let theirs = nodes.builder().holder("worker-2").connect().await.expect("valid settings");
    let guard = theirs.mutex("a").metadata("hung").acquire().await.expect("free");
    let watch = guard.handle();
    watch.ensure_valid_for(ms(1)).expect("held");

    let was = nodes.redlock().mutex("a").force_release().await.expect("answered");
    assert_eq!((was.by_majority(), was.holder(), was.metadata()), (true, Some("worker-2"), Some("hung")));
    assert_eq!(was.to_string(), "held by worker-2; 3 nodes: 3 deleted (majority 2)");
    nodes.assert_nothing_left();
    guard.lost().await;
    let error = watch.ensure_valid_for(Duration::ZERO).expect_err("lost");
    assert!(error.remaining.is_zero());
    nodes.assert_nothing_left();

    let was = nodes.redlock().mutex("a").force_release().await.expect("answered");
    assert_eq!((was.by_majority(), was.holder()), (false, None));
    nodes.stop(0);
    nodes.stop(1);
    assert!(nodes.redlock().mutex("a").force_release().await.is_err());
}
