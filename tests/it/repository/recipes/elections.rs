//! The recipes for a service that already has an election.

mod follow {
    use harness::memory_nodes;
    use redlock_quorum::testing::Partition;

    include!("../../../../examples/recipes/find_leader.rs");

    #[tokio::test(start_paused = true)]
    async fn follower_finds_the_successor_of_a_partitioned_leader() {
        let nodes = memory_nodes(1);
        let follower = scheduler(&nodes.redlock(), "c:80");
        let found = async || address_of_leader(&follower).await.expect("the node runs");
        assert_eq!(found().await, None);

        let first = nodes.redlock();
        let _former = scheduler(&first, "a:80").campaign().await.expect("elected");
        assert_eq!(found().await.as_deref(), Some("a:80"));

        nodes.partition(&first, [0], Partition::CommandsLost);
        let _next = scheduler(&nodes.redlock(), "b:80").campaign().await.expect("elected");
        assert_eq!(found().await.as_deref(), Some("b:80"));
    }
}

mod tick {
    use std::sync::{Arc, Mutex};

    use harness::memory_nodes;
    use harness::promptly;
    use redlock_quorum::AcquireError;
    use redlock_quorum::testing::{MemoryNodes, Partition};
    use tokio::sync::Notify;
    use tokio::task::JoinHandle;
    use tokio::time::{Instant, sleep};

    use crate::common::{MINUTE, connected, secs};

    include!("../../../../examples/recipes/do_i_lead.rs");

    /// Records the term of each tick, and fails a tick that overlaps another.
    #[derive(Default)]
    struct Store {
        terms: Mutex<Vec<FencingToken>>,
        in_use: tokio::sync::Mutex<()>,
        tick_begins: Notify,
    }

    impl Store {
        async fn tick(&self, term: FencingToken) {
            let _in_use = self.in_use.try_lock().expect("one tick at a time");
            self.terms.lock().expect("no panic").push(term);
            self.tick_begins.notify_waiters();
            sleep(secs(3)).await;
        }

        fn assert_increasing_terms(&self, count: usize) {
            let mut terms = self.terms.lock().expect("no panic").clone();
            terms.dedup();
            assert!(terms.is_sorted() && terms.len() == count, "{terms:?}");
        }
    }

    struct Replica {
        redlock: Redlock,
        stop: CancellationToken,
        task: JoinHandle<()>,
    }

    impl Replica {
        async fn start(nodes: &MemoryNodes, store: &Arc<Store>) -> Self {
            let redlock = nodes.redlock();
            let stop = CancellationToken::new();
            let service = async |redlock, stop, store: Arc<Store>| {
                tick_while_leading(&redlock, &stop, |term| store.tick(term)).await.expect("no refusal");
            };
            let task = tokio::spawn(service(redlock.clone(), stop.clone(), store.clone()));
            sleep(MINUTE).await;
            Replica { redlock, stop, task }
        }

        async fn stop(self) {
            self.stop.cancel();
            self.task.await.expect("no panic");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn partitioned_leader_ends_its_ticks_before_the_next_one_begins() {
        for seed in 0..10 {
            let nodes = MemoryNodes::like_production(1, seed);
            let store = Arc::default();
            let first = Replica::start(&nodes, &store).await;
            let second = Replica::start(&nodes, &store).await;
            sleep(Duration::from_millis(400 * seed)).await;
            for leader in [&first, &second] {
                nodes.partition(&leader.redlock, [0], Partition::CommandsLost);
                sleep(MINUTE).await;
                nodes.reconnect(&leader.redlock);
            }
            second.stop().await;
            first.stop().await;
            store.assert_increasing_terms(3);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn stopped_leader_finishes_its_tick_and_then_resigns() {
        let nodes = memory_nodes(3);
        let store = Arc::default();
        let leader = Replica::start(&nodes, &store).await;
        let follower = Replica::start(&nodes, &store).await;
        store.tick_begins.notified().await;
        let start = Instant::now();
        tokio::join!(leader.stop(), promptly(store.tick_begins.notified()));
        assert!((secs(3)..=secs(4)).contains(&start.elapsed()), "{:?}", start.elapsed());
        follower.stop().await;
        store.assert_increasing_terms(2);
        nodes.assert_nothing_left();
    }

    #[tokio::test(start_paused = true)]
    async fn refused_campaign_returns_its_error() {
        let redlock = connected(memory_nodes(1).builder().read_only()).await;
        let result = promptly(tick_while_leading(&redlock, &CancellationToken::new(), async |_| ())).await;
        assert!(matches!(result.expect_err("refused").downcast_ref(), Some(AcquireError::Refused(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn leader_whose_tick_panics_resigns() {
        let nodes = memory_nodes(1);
        let redlock = nodes.redlock();
        let service = async move {
            tick_while_leading(&redlock, &CancellationToken::new(), async |_| panic!("a bug")).await
        };
        tokio::spawn(service).await.expect_err("a panic");
        let _next = promptly(nodes.redlock().election("scheduler").campaign()).await.expect("elected");
    }
}

mod replace {
    use harness::{Server, promptly, until};
    use redlock_quorum::Redlock;
    use tokio::time::{Instant, timeout};

    include!("../../../../examples/recipes/replace_election.rs");

    const OLD_TTL: Duration = Duration::from_secs(6);

    async fn old_replica_wins(server: &Server) -> bool {
        server.type_in::<Option<String>>("SET app:leader old-1 NX PX 6000").await.is_some()
    }

    /// Stops the old leader this long after the new replica has started. Returns how long nobody leads.
    async fn gap(overlap_in_seconds: u64) -> Duration {
        let server = Server::start().await;
        // The old replicas have used this server for longer than `max_ttl`.
        let uptime = async || server.info("server", "uptime_in_seconds").await.parse().expect("seconds");
        until("an old server", async || {
            Duration::from_secs(uptime().await) > OLD_TTL + Duration::from_secs(1)
        })
        .await;
        assert!(old_replica_wins(&server).await);
        let election =
            election(Redlock::builder().nodes(server.address()), OLD_TTL).await.expect("reachable");
        let mut campaign = tokio::spawn(election.campaign());
        for _ in 0..overlap_in_seconds {
            assert!(server.type_in::<bool>("PEXPIRE app:leader 6000").await);
            timeout(Duration::from_secs(1), &mut campaign).await.expect_err("the old replica leads");
        }
        if overlap_in_seconds > OLD_TTL.as_secs() {
            assert!(election.leader().await.expect("reachable").is_none(), "an old leader is not shown");
        }
        server.delete("app:leader").await;
        let resigned = Instant::now();
        let _leadership = promptly(campaign).await.expect("no panic").expect("elected");
        assert!(!old_replica_wins(&server).await);
        resigned.elapsed()
    }

    #[tokio::test]
    async fn extra_lengthy_old_replica_that_stays_for_max_ttl_avoids_the_gap() {
        let (early, as_advised) = tokio::join!(gap(0), gap(OLD_TTL.as_secs() + 2));
        assert!(as_advised < OLD_TTL / 2 && early > OLD_TTL / 2, "{as_advised:?}, {early:?}");
    }
}
