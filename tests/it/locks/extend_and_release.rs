//! Extends and releases a lock in every possible state, with one and three nodes. An extension never shortens a lock, and never
//! brings a lost one back. A release reports the correct result, and never deletes the key of another client.

use std::time::{Duration, Instant};

use futures::future::join_all;
use harness::{
    Cluster, FOREIGN, LONG_TTL, Outcome, PROMPT, SHORT_TTL, Server, memory_nodes, outcome, promptly, until,
};
use redlock_quorum::{AnyLock, ExtendError, Guard, Redlock, ReleaseError, Renewal};
use tokio::time::sleep;

use crate::common::backend::{Backend, Fault, Nodes, on_both};
use crate::common::{HOUR, acquired, awaiting_all, connected, ms, released, secs};

on_both!(
    extend_never_shortens_a_lock_and_respects_max_ttl,
    extend_without_a_majority_leaves_the_validity_unchanged
);

const KEY: &str = "redlock:job";

/// What has happened to a lock since it was acquired. A minority is the largest number of nodes that may fail, and a majority is
/// one more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Held,
    HeldAndExtended,
    /// The keys have expired, and the lock was not extended.
    Expired,
    /// The keys have expired, and then another client acquired the lock.
    ExpiredAndTakenOver,
    /// The keys were deleted.
    LostOnAMinority,
    LostOnAMajority,
    /// The keys of a minority were deleted, and an extension has restored them. Then the same number of other keys was deleted.
    HealedAndLostElsewhere,
    /// Another program has set the key.
    ForeignOnAMinority,
    ForeignOnAMajority,
    /// The processes were killed.
    MinorityKilled,
    MajorityKilled,
    /// The processes are paused.
    MinorityStopped,
    MajorityStopped,
    /// An operator has released it by force.
    ReleasedByForce,
    /// The client was shut down, which released the lock.
    ShutDown,
}

/// The result of an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Extension {
    /// The lock is valid for the requested time.
    Longer,
    /// Too few nodes answered, and the validity has not changed.
    AsItWas,
    /// The lock is lost.
    Lost,
}

use Extension::{AsItWas, Longer, Lost};
use Outcome::{Expired, NotConfirmed, Released, TakenOver};

/// For each state, the result of an extension, and the result of a release with or without an extension before it.
const TABLE: [(State, Extension, Outcome); 15] = [
    (State::Held, Longer, Released),
    (State::HeldAndExtended, Longer, Released),
    (State::Expired, Lost, Expired),
    (State::ExpiredAndTakenOver, Lost, TakenOver),
    (State::LostOnAMinority, Longer, Released),
    (State::LostOnAMajority, Lost, Expired),
    (State::HealedAndLostElsewhere, Longer, Released),
    (State::ForeignOnAMinority, Longer, Released),
    (State::ForeignOnAMajority, Lost, TakenOver),
    (State::MinorityKilled, Longer, Released),
    (State::MajorityKilled, AsItWas, NotConfirmed),
    (State::MinorityStopped, Longer, Released),
    (State::MajorityStopped, AsItWas, NotConfirmed),
    (State::ReleasedByForce, Lost, Expired),
    (State::ShutDown, Lost, Released),
];

/// The extensions before the release. Each state is tested with none, one, and both of them. The second one is shorter than the
/// remaining time.
const EXTENSIONS: [Duration; 2] = [LONG_TTL, SHORT_TTL];

#[tokio::test]
async fn lock_states_on_one_node_give_expected_results() {
    plays_the_table(1).await;
}

#[tokio::test]
async fn lock_states_on_three_nodes_give_expected_results() {
    plays_the_table(3).await;
}

/// Rows that wait for a ttl have their own servers, so that they wait at the same time.
async fn plays_the_table(nodes: usize) {
    let mut groups = Vec::new();
    for extensions in 0..=EXTENSIONS.len() {
        let (expiring, others): (Vec<_>, Vec<_>) = TABLE.into_iter().partition(|(state, ..)| state.expires());
        groups.extend(expiring.into_iter().map(|row| (vec![row], extensions)));
        groups.push((others, extensions));
    }
    join_all(groups.into_iter().map(async |(rows, extensions)| {
        let mut scene = Scene::over(nodes).await;
        for (state, extension, outcome) in rows {
            if scene.minority > 0 || !state.needs_a_minority() {
                let row = format!("N = {nodes}, {state:?}, extended {extensions} times");
                scene.plays(&row, state, extensions, (extension, outcome)).await;
            }
        }
    }))
    .await;
}

impl State {
    fn expires(self) -> bool {
        matches!(self, State::Expired | State::ExpiredAndTakenOver)
    }

    fn needs_a_minority(self) -> bool {
        use State::{
            ForeignOnAMinority, HealedAndLostElsewhere, LostOnAMinority, MinorityKilled, MinorityStopped,
        };
        let those =
            [ForeignOnAMinority, HealedAndLostElsewhere, LostOnAMinority, MinorityKilled, MinorityStopped];
        those.contains(&self)
    }
}

struct Scene {
    cluster: Cluster,
    /// The largest number of nodes that may fail.
    minority: usize,
}

impl Scene {
    async fn over(nodes: usize) -> Self {
        Scene { cluster: Cluster::start(nodes).await, minority: (nodes - 1) / 2 }
    }

    async fn plays(
        &mut self,
        row: &str,
        state: State,
        extensions: usize,
        (extension, outcome): (Extension, Outcome),
    ) {
        let mine = self.client().await;
        let guard = self.acquired(&mine, state).await;
        let others = self.comes_into(state, &mine, &guard).await;
        for ttl in &EXTENSIONS[..extensions] {
            assert_eq!(extended(row, &guard, *ttl).await, extension, "{row}");
        }
        let release = promptly(guard.release()).await;
        assert_eq!(harness::outcome(&release), outcome, "{row}: {release:?}");
        self.is_over(row, state, others).await;
    }

    /// Connects a new client for each row, so that no state is left from the previous one.
    async fn client(&self) -> Redlock {
        connected(awaiting_all(self.cluster.builder())).await
    }

    /// Acquires the lock on all nodes.
    async fn acquired(&self, mine: &Redlock, state: State) -> Guard {
        let ttl = if state.expires() { SHORT_TTL } else { LONG_TTL };
        let mutex = mine.mutex("job").ttl(ttl).renewal(Renewal::Never);
        let guard = promptly(mutex.acquire()).await.expect("free");
        let all = self.cluster.servers.len();
        until("an answer of every node", async || guard.acquire_report().granted() == all).await;
        guard
    }

    async fn comes_into(&mut self, state: State, mine: &Redlock, guard: &Guard) -> Option<Guard> {
        let (minority, majority) = (0..self.minority, 0..self.minority + 1);
        match state {
            State::Held => {}
            State::HeldAndExtended => promptly(guard.extend(LONG_TTL)).await.expect("held"),
            State::Expired => self.expires(guard).await,
            State::ExpiredAndTakenOver => {
                self.expires(guard).await;
                let others = promptly(self.client().await.mutex("job").acquire()).await.expect("free");
                let all = self.cluster.servers.len();
                until("an answer of every node", async || others.acquire_report().granted() == all).await;
                return Some(others);
            }
            State::LostOnAMinority => self.lose_on(minority).await,
            State::LostOnAMajority => self.lose_on(majority).await,
            State::HealedAndLostElsewhere => {
                self.lose_on(minority).await;
                promptly(guard.extend(LONG_TTL)).await.expect("a majority has the key");
                let all = self.cluster.servers.len();
                until("the key on all nodes again", async || self.cluster.ours().await.len() == all).await;
                // Until a majority has confirmed the lock again, the holder counts those keys as missing.
                promptly(guard.extend(LONG_TTL)).await.expect("all nodes have the key");
                self.lose_on(all - self.minority..all).await;
            }
            State::ForeignOnAMinority => self.cluster.take(minority, KEY).await,
            State::ForeignOnAMajority => self.cluster.take(majority, KEY).await,
            State::MinorityKilled => self.cluster.servers[minority].iter_mut().for_each(|it| it.kill()),
            State::MajorityKilled => self.cluster.servers[majority].iter_mut().for_each(|it| it.kill()),
            State::MinorityStopped => self.cluster.servers[minority].iter_mut().for_each(|it| it.pause()),
            State::MajorityStopped => self.cluster.servers[majority].iter_mut().for_each(|it| it.pause()),
            State::ReleasedByForce => {
                promptly(mine.mutex("job").force_release()).await.expect("all nodes answer");
                until("the end of the keys", async || self.cluster.keys().await.is_empty()).await;
            }
            State::ShutDown => {
                assert!(!promptly(mine.shutdown(Duration::ZERO)).await.is_empty());
            }
        }
        None
    }

    async fn expires(&self, guard: &Guard) {
        promptly(guard.lost()).await;
        until("the end of the validity", async || guard.remaining().is_zero()).await;
        until("the end of the keys", async || self.cluster.keys().await.is_empty()).await;
    }

    async fn lose_on(&self, nodes: std::ops::Range<usize>) {
        join_all(self.cluster.servers[nodes].iter().map(|server| server.delete(KEY))).await;
    }

    /// Checks that no key of the client is left on any node, even after paused nodes have continued. The keys of other clients
    /// must be unchanged.
    async fn is_over(&mut self, row: &str, state: State, others: Option<Guard>) {
        if let Some(others) = others {
            assert!(others.is_valid(), "{row}");
            assert_eq!(
                outcome(&promptly(others.release()).await),
                Released,
                "{row}: the lock of the other client is gone"
            );
        }
        let foreign = match state {
            State::ForeignOnAMinority => self.minority,
            State::ForeignOnAMajority => self.minority + 1,
            _ => 0,
        };
        let theirs =
            self.cluster.keys().await.into_iter().filter(|key| key.value.as_deref() == Some(FOREIGN));
        assert_eq!(theirs.count(), foreign, "{row}");
        for server in &mut self.cluster.servers {
            server.cont();
            if !server.is_running() {
                *server = Server::start().await;
            }
        }
        self.cluster.assert_nothing_left().await;
        self.cluster.delete(KEY).await;
    }
}

/// Extends the lock, and checks its validity.
async fn extended(row: &str, guard: &Guard, ttl: Duration) -> Extension {
    let was_valid = !guard.remaining().is_zero();
    let before = end_of(guard);
    let asked_at = Instant::now();
    let result = promptly(guard.extend(ttl)).await;
    let after = end_of(guard);
    match result {
        Ok(()) => {
            assert!(was_valid, "{row}: a lost lock was extended");
            // Minus the allowance for clock drift.
            let at_least = asked_at + ttl - ttl / 100 - Duration::from_millis(2);
            assert!(after.latest >= at_least, "{row}: {guard:?}");
            assert!(
                after.latest >= before.earliest,
                "{row}: the extension has shortened the lock: {guard:?}"
            );
            assert!(after.earliest <= Instant::now() + LONG_TTL, "{row}: {guard:?}");
            Longer
        }
        Err(ExtendError::NoQuorum(report)) => {
            assert!(guard.is_valid(), "{row}: {report:#}");
            let overlaps = after.earliest <= before.latest && after.latest >= before.earliest;
            assert!(overlaps, "{row}: a failed extension has changed the validity: {guard:?}");
            AsItWas
        }
        Err(ExtendError::Lost) => {
            assert!(!guard.is_valid() && guard.remaining().is_zero(), "{row}: {guard:?}");
            promptly(guard.lost()).await;
            Lost
        }
        Err(other) => panic!("{row}: {other}"),
    }
}

/// The earliest and latest possible end of the validity. The guard reads the clock at an unknown moment between two readings of
/// the test.
struct End {
    earliest: Instant,
    latest: Instant,
}

fn end_of(guard: &Guard) -> End {
    let begun = Instant::now();
    let remaining = guard.remaining();
    End { earliest: begun + remaining, latest: Instant::now() + remaining }
}

/// Guarantee: Automatic renewal
async fn extend_never_shortens_a_lock_and_respects_max_ttl(backend: Backend) {
    const MAX_TTL: Duration = secs(200);
    let nodes = backend.start(3).await;
    let redlock = connected(nodes.builder().ttl(LONG_TTL).max_ttl(MAX_TTL)).await;
    let assert_lasts = async |guard: &Guard, ttl: Duration| {
        assert!((ttl - PROMPT..ttl).contains(&guard.remaining()), "{ttl:?}: {guard:?}");
        // The ttl minus the drift allowance.
        backend.assert_eq_in_memory(guard.remaining(), ttl - ttl / 100 - ms(2));
        let Nodes::Redis(cluster) = &nodes else { return };
        for server in &cluster.servers {
            until("a key with this ttl", async || server.expiry(&guard.key()).await > Some(ttl - PROMPT))
                .await;
        }
    };
    for renewal in [Renewal::WhileHeld, Renewal::Never] {
        let guard = nodes.acquired_on_all(redlock.mutex("a").renewal(renewal)).await;
        for (ttl, lasts) in [(SHORT_TTL, LONG_TTL), (MAX_TTL, MAX_TTL)] {
            guard.extend(ttl).await.expect("a majority confirms");
            assert_lasts(&guard, lasts).await;
        }
        let too_long = guard.extend(HOUR).await;
        if renewal == Renewal::Never {
            let error = too_long.expect_err("above the max_ttl");
            assert!(matches!(error, ExtendError::Settings(_)), "{error}");
            assert!(
                error.to_string().starts_with("ttl is 3600s, but must be at most the max_ttl of 200s"),
                "{error}"
            );
        } else {
            too_long.expect("a lock that is renewed automatically gets the max_ttl");
            assert_lasts(&guard, MAX_TTL).await;
        }
        released(guard).await.expect("the lock was held");
        nodes.assert_nothing_left().await;
    }
}

async fn extend_without_a_majority_leaves_the_validity_unchanged(backend: Backend) {
    let mut nodes = backend.start(3).await;
    // A node that connects late would start a renewal.
    let builder = nodes.builder().ttl(LONG_TTL).max_ttl(LONG_TTL).renewal(Renewal::Never);
    let guard = nodes.acquired_on_all(connected(builder).await.mutex("a")).await;
    // So that a new validity would be longer.
    sleep(ms(10)).await;
    let before = guard.remaining();
    nodes.fail(0..2, Fault::Refused);

    let error = promptly(guard.extend(LONG_TTL)).await.expect_err("one node is no majority");
    assert!(matches!(error, ExtendError::NoQuorum(_)), "{error:#}");
    assert!(guard.is_valid() && (before - PROMPT..=before).contains(&guard.remaining()), "{guard:?}");
    backend.assert_eq_in_memory(guard.remaining(), before);
    assert!(matches!(released(guard).await, Err(ReleaseError::NotConfirmed(_))));
    nodes.recover(0..2, Fault::Refused).await;
    nodes.assert_nothing_left().await;
}

/// With several callers, one extension always waits for its turn, so there is no room for a renewal between them.
#[tokio::test(start_paused = true)]
async fn short_extensions_of_each_kind_keep_the_lock_renewed() {
    let kinds: [fn(&Redlock) -> AnyLock; 6] = [
        |redlock| redlock.mutex("a").into(),
        |redlock| redlock.fenced_mutex("a").into(),
        |redlock| redlock.mutex_all(["a", "b"]).into(),
        |redlock| redlock.semaphore("a", 2).into(),
        |redlock| redlock.rwlock("a").read().into(),
        |redlock| redlock.rwlock("a").write().into(),
    ];
    for kind in kinds {
        for (renewal, callers, pause, ttl) in [
            (Renewal::WhileHeld, 1, secs(1), ms(500)),
            (Renewal::WhileHeld, 3, Duration::ZERO, ms(500)),
            (Renewal::Every(secs(8)), 1, secs(7), secs(4)),
        ] {
            let nodes = memory_nodes(1);
            nodes.delay(0, ms(200));
            let guard = kind(&nodes.redlock()).renewal(renewal).await.expect("free");
            let extend = async |_caller| {
                for _ in 0..30 {
                    sleep(pause).await;
                    let is_held = guard.extend(ttl).await.is_ok() && !guard.is_lost();
                    assert!(is_held, "{renewal:?}, {callers} callers: {guard:?}");
                }
            };
            join_all((0..callers).map(extend)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_extensions_each_get_their_own_result() {
    let nodes = memory_nodes(1);
    let guard = acquired(nodes.redlock().mutex("a").ttl(secs(2)).renewal(Renewal::Never)).await;
    nodes.delay(0, ms(100));
    let mut first = Box::pin(guard.extend(secs(3)));
    assert!(futures::poll!(&mut first).is_pending());
    sleep(ms(200)).await;
    nodes.stall(0);
    assert!(guard.extend(secs(9)).await.is_err(), "no node has answered");
    promptly(first).await.expect("answered before the stall");
}

#[tokio::test(start_paused = true)]
async fn result_of_an_extension_wakes_only_its_caller() {
    const CALLERS: usize = 300;
    let nodes = memory_nodes(3);
    let guard = acquired(nodes.redlock().mutex("job")).await;
    (0..3).for_each(|node| nodes.delay(node, ms(1)));
    let calls = (0..CALLERS).map(|_| {
        let (mut call, mut polls) = (Box::pin(guard.extend(secs(10))), 0);
        tokio::spawn(std::future::poll_fn(move |context| {
            polls += 1;
            call.as_mut().poll(context).map(|result| result.map(|_| polls))
        }))
    });
    for polls in join_all(calls).await {
        let polls = polls.expect("no panic").expect("held");
        assert!(polls <= 4, "{polls}");
    }
}
