//! The recipes in `examples/recipes`, each under the fault that it is for. docs/recipes.md has their rules.
//!
//! The recipes with SQL statements need a database, so their tests are in `examples/fenced_store`.

mod elections;
#[cfg(unix)]
mod graceful_shutdown;
mod rate_limit;

use crate::repository::tidy::read;

#[test]
fn tested_recipes_are_the_displayed_code() {
    for name in ["mark", "migrate", "blocking_work"] {
        assert!(read("docs/recipes.md").contains(&read(format!("examples/recipes/{name}.rs"))), "{name}");
    }
}

#[cfg(feature = "cron")]
mod scheduled_job {
    use std::future::pending;
    use std::sync::{Arc, Mutex};

    use crate::common::HOUR;

    include!("../../../../examples/recipes/scheduled_job.rs");

    #[tokio::test(start_paused = true)]
    async fn each_hour_gets_one_report_although_its_first_run_hangs_and_its_second_fails() {
        let nodes = harness::memory_nodes(3);
        let attempts = Arc::new(Mutex::new(Vec::new()));
        for _ in 0..2 {
            let (redlock, attempts) = (nodes.redlock(), attempts.clone());
            let send = move |hour| {
                let mut attempts = attempts.lock().expect("no panic");
                let earlier = attempts.iter().filter(|other| **other == hour).count();
                attempts.push(hour);
                async move {
                    match earlier {
                        0 => pending().await,
                        1 => Err(std::io::Error::other("no mail server")),
                        _ => Ok(()),
                    }
                }
            };
            tokio::spawn(async move { send_reports(&redlock, send).await });
        }
        tokio::time::sleep(3 * HOUR).await;
        let attempts = attempts.lock().expect("no panic");
        // The last hour is incomplete.
        let counts: Vec<_> = attempts.chunk_by(|a, b| a == b).map(<[_]>::len).collect();
        assert!(counts.len() == 3 && counts[..2] == [3, 3], "{counts:?}");
    }
}

#[cfg(feature = "cron")]
mod hourly_job {
    use std::time::Duration;

    include!("../../../../examples/recipes/own_scheduler.rs");

    #[tokio::test(start_paused = true)]
    async fn job_runs_after_the_lock_of_a_dead_machine_expires() {
        let nodes = harness::memory_nodes(3);
        let redlock = nodes.redlock();
        nodes.hold("once:report", Duration::from_secs(10));
        every_hour(&redlock, async { Ok(()) }).await.expect("all nodes run");
        let keys = nodes.keys(0);
        assert!(keys.iter().any(|key| key.starts_with("redlock#done:report:")), "{keys:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_job_is_reported_and_repeated_by_another_machine() {
        let nodes = harness::memory_nodes(3);
        let (here, there) = (nodes.redlock(), nodes.redlock());
        let failed = every_hour(&here, async { Err("no mail server".into()) }).await;
        assert_eq!(failed.expect_err("the job has failed").to_string(), "no mail server");

        let mut is_sent = false;
        let send = async {
            is_sent = true;
            Ok(())
        };
        every_hour(&there, send).await.expect("the job succeeds");
        assert!(is_sent);
    }
}

mod nested_locks {
    use std::future::pending;

    use redlock_quorum::testing::{MemoryNodes, Partition};
    use tokio::time::sleep;

    use crate::common::{ms, secs};

    include!("../../../../examples/recipes/nested_locks.rs");

    /// Calls the recipe, which must succeed. Returns whether it has done the work.
    async fn imports(redlock: &Redlock) -> bool {
        let mut is_done = false;
        let work = async || {
            is_done = true;
            Ok(())
        };
        import(redlock, "monday", work).await.expect("the locks become free");
        is_done
    }

    /// The first machine gets the ledger late, so that lock outlasts the lock of its job.
    #[tokio::test(start_paused = true)]
    async fn work_is_done_after_a_crash_or_a_short_shutdown() {
        for crashes in [true, false] {
            let nodes = MemoryNodes::like_production(3, 1);
            let (first, second) = (nodes.redlock(), nodes.redlock());
            nodes.hold("ledger", secs(1));
            let stop = async {
                sleep(ms(2_500)).await;
                if crashes {
                    nodes.partition(&first, 0..3, Partition::CommandsLost);
                } else {
                    assert_eq!(first.shutdown(ms(100)).await.len(), 2);
                }
                imports(&second).await
            };
            let (stopped, is_done) = tokio::join!(import(&first, "monday", async || pending().await), stop);
            assert!(stopped.is_err() && is_done, "crashes: {crashes}");
            assert!(!imports(&second).await, "the job is recorded");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn leader_runs_the_import_in_a_spawned_task() {
        let redlock = harness::memory_nodes(3).redlock();
        let lead = async move {
            let election = redlock.election("importer");
            election.run(async |_leader| import(&redlock, "monday", async || Ok(())).await).await
        };
        tokio::spawn(lead).await.expect("no panic").expect("elected").expect("imported");
    }

    #[tokio::test(start_paused = true)]
    async fn failed_work_is_reported_and_not_recorded() {
        let redlock = harness::memory_nodes(3).redlock();
        let failed = import(&redlock, "monday", async || Err("no database".into())).await;
        assert_eq!(failed.expect_err("the work has failed").to_string(), "no database");
        assert!(imports(&redlock).await);
    }

    #[tokio::test(start_paused = true)]
    async fn timeout_of_the_inner_lock_is_reported_and_not_recorded() {
        let redlock = harness::memory_nodes(3).redlock();
        let guard = redlock.mutex("ledger").await.expect("free");
        import(&redlock, "monday", async || Ok(())).await.expect_err("the ledger is held");
        drop(guard);
        assert!(imports(&redlock).await);
    }
}

mod mark {
    use redlock_quorum::AcquireError;

    use tokio::time::sleep;

    include!("../../../../examples/recipes/mark.rs");

    #[tokio::test(start_paused = true)]
    async fn one_caller_is_first_in_each_hour_although_a_node_loses_the_mark() {
        let nodes = harness::memory_nodes(3);
        let (here, there) = (nodes.redlock(), nodes.redlock());
        let is_first = async |redlock| is_first_in_an_hour(redlock, "42").await.expect("a quorum");
        for _hour in 0..2 {
            let (first, second) = tokio::join!(is_first(&here), is_first(&there));
            assert_ne!(first, second);
            nodes.restart_empty(0);
            sleep(Duration::from_secs(3_000)).await;
            assert!(!is_first(&there).await);
            sleep(Duration::from_secs(601)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn lock_of_a_dead_caller_is_not_taken_for_the_mark() {
        let nodes = harness::memory_nodes(3);
        let redlock = nodes.redlock();
        nodes.hold("once:seen:42", Duration::from_secs(10));
        let result = is_first_in_an_hour(&redlock, "42").await;
        assert!(matches!(result, Err(RunError::Acquire(AcquireError::Held(_)))), "{result:?}");
        sleep(Duration::from_secs(10)).await;
        assert!(is_first_in_an_hour(&redlock, "42").await.expect("the lock has expired"));
    }
}

mod payment {
    use std::cell::Cell;

    use redlock_quorum::testing::Partition;
    use tokio::time::{sleep, timeout};

    use crate::common::{MINUTE, secs};

    include!("../../../../examples/recipes/idempotent_request.rs");

    thread_local! {
        static CHARGES: Cell<u32> = const { Cell::new(0) };
    }

    /// The bank takes the money immediately, and replies after more than one `ttl`.
    async fn charge(_request_key: String) -> Result<(), String> {
        CHARGES.set(CHARGES.get() + 1);
        sleep(secs(15)).await;
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn request_repeated_after_a_dropped_handler_charges_once() {
        let nodes = harness::memory_nodes(3);
        let (here, there) = (nodes.redlock(), nodes.redlock());
        let request = async |redlock| pay(redlock, "key".to_owned()).await.ok();
        timeout(secs(1), request(&here)).await.expect_err("the browser gives up");
        assert_eq!(CHARGES.get(), 1);
        assert_eq!(request(&there).await, None, "the charge outlasts the timeout");
        sleep(secs(6)).await;
        let answers = tokio::join!(request(&here), request(&there));
        assert_eq!(answers, (Some("already paid"), Some("already paid")));
        assert_eq!(CHARGES.get(), 1);
        sleep(secs(3600)).await;
        assert_eq!(nodes.keys(0), [""; 0], "the record costs no memory after its hour");
    }

    #[tokio::test(start_paused = true)]
    async fn request_abandoned_in_an_outage_is_not_charged_later() {
        let nodes = harness::memory_nodes(1);
        let redlock = nodes.redlock();
        nodes.stop(0);
        timeout(secs(1), pay(&redlock, "key".to_owned())).await.expect_err("the browser gives up");
        sleep(secs(10)).await;
        nodes.start(0);
        sleep(MINUTE).await;
        assert_eq!(CHARGES.get(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn charge_that_loses_its_lock_is_reported_as_paid() {
        let nodes = harness::memory_nodes(1);
        let redlock = nodes.redlock();
        let outage = async {
            sleep(secs(1)).await;
            nodes.partition(&redlock, [0], Partition::CommandsLost);
        };
        let (answer, ()) = tokio::join!(pay(&redlock, "key".to_owned()), outage);
        assert_eq!(answer.expect("the charge has succeeded"), "paid");
    }
}

mod migration {
    use std::cell::RefCell;

    use redlock_quorum::RunError;
    use redlock_quorum::testing::Partition;
    use tokio::time::sleep;

    use crate::common::{MINUTE, secs};

    include!("../../../../examples/recipes/migrate.rs");

    /// The versions that were committed. Each takes longer than the default `acquire_timeout`.
    #[derive(Default)]
    struct Database(RefCell<Vec<usize>>);

    impl Database {
        async fn apply_missing_versions(&self) -> Result<(), Error> {
            let first_missing = self.0.borrow().len();
            for version in first_missing..3 {
                sleep(MINUTE).await;
                self.0.borrow_mut().push(version);
            }
            Ok(())
        }
    }

    #[tokio::test(start_paused = true)]
    async fn replicas_migrate_once_and_again_for_a_recreated_database() {
        let nodes = harness::memory_nodes(3);
        for database in [Database::default(), Database::default()] {
            let start_replica = async || {
                migrate(&nodes.redlock(), database.apply_missing_versions()).await.expect("all nodes run");
                assert_eq!(*database.0.borrow(), [0, 1, 2]);
            };
            tokio::join!(start_replica(), start_replica(), start_replica());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn partitioned_replica_fails_and_the_next_one_continues() {
        let (nodes, database) = (harness::memory_nodes(3), Database::default());
        let (here, there) = (nodes.redlock(), nodes.redlock());
        let take_over = async {
            sleep(secs(90)).await;
            nodes.partition(&here, 0..3, Partition::CommandsLost);
            migrate(&there, database.apply_missing_versions()).await
        };
        let (first, second) = tokio::join!(migrate(&here, database.apply_missing_versions()), take_over);
        assert!(first.is_err_and(|error| matches!(error.downcast_ref(), Some(RunError::Lost(_)))));
        second.expect("the lock has expired");
        assert_eq!(*database.0.borrow(), [0, 1, 2]);
    }
}

mod blocking_work {
    use redlock_quorum::RunError;

    use tokio::sync::{mpsc, oneshot};
    use tokio::task::JoinHandle;

    use harness::promptly;

    include!("../../../../examples/recipes/blocking_work.rs");

    /// Has one item for each page. The thread blocks until the item is dropped.
    type Pages = mpsc::Receiver<oneshot::Sender<()>>;

    fn start_export(redlock: Redlock) -> (JoinHandle<Result<(), Error>>, Pages) {
        let (begun, pages) = mpsc::channel(1);
        let write_page = move |_| {
            let (page, written) = oneshot::channel();
            let _ = begun.blocking_send(page);
            let _ = written.blocking_recv();
        };
        (tokio::spawn(async move { export(&redlock, write_page).await }), pages)
    }

    #[tokio::test]
    async fn thread_of_a_dropped_caller_keeps_the_lock() {
        let nodes = harness::memory_nodes(3);
        let (caller, mut pages) = start_export(nodes.redlock());
        let mut page = promptly(pages.recv()).await;
        caller.abort();
        assert!(caller.await.is_err_and(|error| error.is_cancelled()));
        let rival = nodes.redlock().mutex("export");
        for _ in 0..3 {
            assert!(
                rival.try_acquire().await.is_err_and(|error| error.is_held()),
                "free while the thread runs"
            );
            drop(page.expect("the thread continues"));
            page = promptly(pages.recv()).await;
        }
        drop(promptly(rival.acquire()).await.expect("the thread has released the lock"));
    }

    #[tokio::test]
    async fn thread_that_loses_its_lock_writes_no_further_page() {
        let nodes = harness::memory_nodes(3);
        let redlock = nodes.redlock();
        let (caller, mut pages) = start_export(redlock.clone());
        let page = promptly(pages.recv()).await.expect("the first page");
        // Ends the hold, and returns when the guard is no longer valid.
        promptly(redlock.shutdown(Duration::ZERO)).await;
        drop(page);
        assert!(promptly(pages.recv()).await.is_none(), "a page without the lock");
        assert!(
            caller
                .await
                .expect("no panic")
                .is_err_and(|error| matches!(error.downcast_ref(), Some(RunError::Lost(_))))
        );
    }
}

#[cfg(feature = "blocking")]
mod blocking_program {
    use std::cell::RefCell;

    use redlock_quorum::ValidityError;

    use harness::{Cluster, promptly, until};

    include!("../../../../examples/recipes/blocking_program.rs");

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn import_that_loses_its_lock_reads_no_further_page() {
        let cluster = Cluster::start(1).await;
        let (builder, operator) = (cluster.builder(), cluster.redlock().await);
        let runtime = tokio::runtime::Handle::current();
        let program = tokio::task::spawn_blocking(move || {
            let redlock = builder.connect_blocking().expect("the node runs");
            let pages = RefCell::new(Vec::new());
            let result = import(&redlock, |page| {
                pages.borrow_mut().push(page);
                if page == 1 {
                    runtime.block_on(operator.mutex("import").force_release()).expect("the node runs");
                    // Another caller of this client gets its turn only after the guard has become invalid.
                    let is_free = async || redlock.mutex("import").try_acquire().is_ok();
                    runtime.block_on(until("the loss", is_free));
                }
            });
            (pages.into_inner(), result.is_err_and(|error| error.is::<ValidityError>()))
        });
        assert_eq!(promptly(program).await.expect("no panic"), (vec![0, 1], true));
    }
}

mod leader {
    use std::cell::RefCell;

    use redlock_quorum::testing::Partition;
    use tokio::time::{Instant, sleep};

    include!("../../../../examples/recipes/lead.rs");

    const MINUTE: Duration = Duration::from_secs(60);

    thread_local! {
        static TERMS: RefCell<Vec<FencingToken>> = const { RefCell::new(Vec::new()) };
    }

    async fn schedule(term: FencingToken) -> Result<(), String> {
        TERMS.with_borrow_mut(|terms| terms.push(term));
        Err("the database is down".to_owned())
    }

    /// The terms in which work was done during the next minute.
    async fn terms() -> Vec<FencingToken> {
        TERMS.take();
        sleep(MINUTE).await;
        let mut terms = TERMS.take();
        terms.dedup();
        terms
    }

    #[tokio::test(start_paused = true)]
    async fn leader_outlasts_errors_and_a_partition_and_ends_at_the_shutdown() {
        let nodes = harness::memory_nodes(3);
        let start = |redlock: Redlock| tokio::spawn(async move { lead(&redlock).await });
        let (leader, follower) = (nodes.redlock(), nodes.redlock());
        let leading = start(leader.clone());
        let [first] = terms().await[..] else { panic!("an error has ended the term") };

        nodes.partition(&leader, 0..3, Partition::CommandsLost);
        sleep(Duration::from_secs(7)).await;
        assert_eq!(terms().await, [], "work without the lease");
        nodes.reconnect(&leader);
        assert!(matches!(terms().await[..], [second] if second > first));

        let following = start(follower.clone());
        sleep(Duration::from_millis(10)).await;
        let begin = Instant::now();
        for (redlock, task) in [(follower, following), (leader, leading)] {
            assert_eq!(redlock.shutdown(MINUTE).await, [""; 0]);
            task.await.expect("no panic").expect("a shutdown is no error");
        }
        assert_eq!(begin.elapsed(), Duration::ZERO);
        nodes.assert_nothing_left();
    }
}

mod sharding {
    use redlock_quorum::testing::MemoryNodes;

    include!("../../../../examples/recipes/shard.rs");

    #[tokio::test(start_paused = true)]
    async fn clients_agree_on_the_group_even_while_one_is_down() {
        let groups = [3, 3, 3].map(harness::memory_nodes);
        let connect = || groups.each_ref().map(MemoryNodes::redlock);
        let (ours, theirs) = (connect(), connect());
        let names: Vec<_> = (0..300).map(|number| format!("cart/{number}")).collect();
        let guards = futures::future::try_join_all(names.iter().map(|name| mutex(&ours, name).acquire()));
        let _guards = guards.await.expect("free");
        assert!(groups.iter().all(|group| (80..120).contains(&group.keys(0).len())), "not balanced");

        let unreachable = groups[0].keys(0);
        (0..3).for_each(|node| groups[0].stop(node));
        for name in names {
            match mutex(&theirs, &name).try_acquire().await {
                Ok(_) => panic!("{name} has two holders"),
                Err(error) if error.is_held() => {}
                Err(error) => assert!(unreachable.contains(&format!("redlock:{name}")), "{error}"),
            }
        }
    }

    /// Another hash would move the locks of users who copy the recipe again.
    #[tokio::test(start_paused = true)]
    async fn group_follows_the_published_values_of_fnv_1a() {
        let groups = [1; 7].map(harness::memory_nodes);
        let clients = groups.each_ref().map(MemoryNodes::redlock);
        for (name, hash) in [("a", 0xe40c_292c_usize), ("foobar", 0xbf9c_f968)] {
            let _guard = mutex(&clients, name).acquire().await.expect("free");
            assert_eq!(groups[hash % 7].keys(0), [format!("redlock:{name}")]);
        }
    }
}

mod limit {
    use redlock_quorum::RunError;

    use tokio::time::Instant;

    include!("../../../../examples/recipes/limit_time.rs");

    #[tokio::test(start_paused = true)]
    async fn hung_work_stops_a_second_before_the_next_holder() {
        let nodes = harness::memory_nodes(3);
        let start = Instant::now();
        let result = report_lock(&nodes.redlock()).run(|_| std::future::pending::<()>()).await;
        assert!(matches!(result, Err(RunError::Lost(_))), "{result:?}");
        assert_eq!(start.elapsed(), Duration::from_secs(30));
        let _next = report_lock(&nodes.redlock()).acquire().await.expect("free after the margin");
        assert!((30_989..31_100).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    }
}

mod long_ttl {
    use redlock_quorum::testing::{MemoryNodes, Partition};
    use redlock_quorum::{AcquireError, Finished, Redlock, RunError};
    use tokio::time::{Instant, sleep};

    include!("../../../../examples/recipes/long_ttl.rs");

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    async fn connect(builder: RedlockBuilder) -> Redlock {
        builder.connect().await.expect("the node runs")
    }

    /// Whether a lock with `ttl(60 s)` survives an outage. One result for each second in which the outage can begin.
    async fn survives(settings: fn(RedlockBuilder) -> RedlockBuilder, outage: Duration) -> Vec<bool> {
        let mut results = Vec::new();
        for begin in 0..25 {
            let nodes = MemoryNodes::like_production(1, begin.into());
            let redlock = connect(settings(nodes.builder())).await;
            let guard = redlock.mutex("report").ttl(MINUTE).acquire().await.expect("free");
            sleep(begin * SECOND).await;
            nodes.partition(&redlock, [0], Partition::CommandsLost);
            sleep(outage).await;
            nodes.reconnect(&redlock);
            sleep(2 * MINUTE).await;
            results.push(!guard.is_lost());
        }
        results
    }

    #[tokio::test(start_paused = true)]
    async fn outage_that_a_lock_survives_depends_on_max_ttl() {
        assert_eq!(survives(|default| default, 4 * SECOND).await, [true; 25]);
        assert_eq!(survives(|default| default, 10 * SECOND).await, [false; 25]);
        assert_eq!(survives(with_long_ttl, 30 * SECOND).await, [true; 25]);
    }

    #[tokio::test(start_paused = true)]
    async fn outage_stops_run_and_lets_run_to_end_overlap() {
        let nodes = MemoryNodes::like_production(1, 0);
        let (holder, rival) = (nodes.redlock(), nodes.redlock());
        let stopped = tokio::spawn(holder.mutex("a").ttl(MINUTE).run(|_| sleep(MINUTE)));
        let continued = tokio::spawn(holder.mutex("b").ttl(MINUTE).run_to_end(|_| sleep(MINUTE)));
        sleep(SECOND).await;
        nodes.partition(&holder, [0], Partition::CommandsLost);
        let _both = rival.mutex_all(["a", "b"]).acquire().await.expect("expired after 10 s");
        assert!(stopped.is_finished() && !continued.is_finished());
        assert!(matches!(stopped.await, Ok(Err(RunError::Lost(_)))));
        assert!(matches!(continued.await, Ok(Ok(Finished::Lost(())))));
    }

    #[tokio::test(start_paused = true)]
    async fn new_client_after_an_empty_restart_waits_for_the_holder() {
        let nodes = MemoryNodes::like_production(1, 0);
        let holder = connect(with_long_ttl(nodes.builder())).await;
        let guard = holder.mutex("report").acquire().await.expect("free");
        nodes.partition(&holder, [0], Partition::CommandsLost);
        nodes.restart_empty(0);
        let rival = connect(with_long_ttl(nodes.builder())).await;
        let _next = rival.mutex("report").wait_forever().acquire().await.expect("the node runs");
        assert!(guard.remaining().is_zero(), "two holders");
    }

    #[tokio::test(start_paused = true)]
    async fn dead_holder_and_restart_each_cost_a_minute() {
        let nodes = MemoryNodes::like_production(1, 0);
        let holder = connect(with_long_ttl(nodes.builder())).await;
        let rival = connect(with_long_ttl(nodes.builder())).await.mutex("report");
        let _guard = holder.mutex("report").acquire().await.expect("free");
        nodes.partition(&holder, [0], Partition::CommandsLost);
        let begin = Instant::now();
        let guard = rival.clone().wait_forever().acquire().await.expect("expired");
        assert_eq!(begin.elapsed().as_secs(), 60);

        nodes.restart_empty(0);
        let begin = Instant::now();
        guard.lost().await;
        drop(guard);
        sleep(SECOND).await;
        assert!(matches!(rival.try_acquire().await, Err(AcquireError::NotReady { .. })));
        let _guard = rival.acquire().await.expect("the default timeout waits for a restarted node");
        assert!((60..62).contains(&begin.elapsed().as_secs()), "{:?}", begin.elapsed());
    }
}

mod quick_answer {
    use redlock_quorum::AcquireError;
    use redlock_quorum::testing::MemoryNodes;
    use tokio::time::{Instant, sleep};

    use harness::{PROMPT, Server, over, promptly, until};

    include!("../../../../examples/recipes/quick_errors.rs");

    const TIMEOUT: Duration = Duration::from_millis(250);

    async fn must_not_run() {
        panic!("work without the lock");
    }

    #[tokio::test(start_paused = true)]
    async fn requests_fail_in_time_in_each_kind_of_outage() {
        for fault in
            [MemoryNodes::stop, MemoryNodes::stall, MemoryNodes::drop_replies, MemoryNodes::restart_empty]
        {
            let nodes = MemoryNodes::like_production(1, 0);
            let redlock = connect(nodes.builder()).expect("valid settings");
            handle(&redlock, async {}).await.expect("the node runs");
            sleep(TIMEOUT).await;
            fault(&nodes, 0);
            let requests = (0..20).map(async |number| {
                sleep(number * TIMEOUT / 5).await;
                let begin = Instant::now();
                let result = handle(&redlock, must_not_run()).await;
                let is_outage = matches!(
                    result,
                    Err(RunError::Acquire(AcquireError::NoQuorum(_) | AcquireError::NotReady { .. }))
                );
                assert!(is_outage && begin.elapsed() <= TIMEOUT, "{result:?} after {:?}", begin.elapsed());
            });
            futures::future::join_all(requests).await;
            nodes.heal();
            sleep(Duration::from_secs(30)).await;
            handle(&redlock, async {}).await.expect("the node is back");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn hang_during_the_work_delays_only_run_and_tries() {
        let nodes = MemoryNodes::like_production(1, 0);
        let redlock = connect(nodes.builder()).expect("valid settings");
        let begin = Instant::now();
        handle(&redlock, async { nodes.stall(0) }).await.expect("the lock was held");
        assert_eq!(begin.elapsed(), Duration::ZERO);

        nodes.heal();
        redlock.mutex("run").run(async |_| nodes.stall(0)).await.expect("the lock was held");
        assert_eq!(begin.elapsed().as_secs(), 2);

        nodes.heal();
        sleep(TIMEOUT).await;
        nodes.stall(0);
        let begin = Instant::now();
        assert!(!redlock.mutex("try").try_acquire().await.expect_err("the node hangs").is_held());
        assert_eq!(begin.elapsed().as_secs(), 2);
    }

    /// All other timeouts are longer than `PROMPT`, so only that of the recipe can end the request.
    #[tokio::test]
    async fn service_starts_and_answers_while_its_server_hangs() {
        let mut server = Server::start().await;
        let node = redlock_quorum::NodeConfig::new(server.address()).username("locks").password("secret");
        let builder = over([node]).max_ttl(20 * PROMPT).ttl(20 * PROMPT);
        server.pause();
        let redlock = connect(builder.node_timeout(2 * PROMPT).connect_timeout(2 * PROMPT)).expect("lazy");
        let result = promptly(handle(&redlock, must_not_run())).await;
        assert!(matches!(result, Err(RunError::Acquire(AcquireError::NoQuorum(_)))), "{result:?}");
        server.cont();
        until("a request succeeds", async || handle(&redlock, async {}).await.is_ok()).await;
    }
}

mod claim {
    use std::time::Duration;

    use redlock_quorum::testing::{MemoryNodes, Partition};
    use tokio::sync::oneshot;
    use tokio::time::{Instant, sleep};

    include!("../../../../examples/recipes/keep_claim.rs");

    const SECOND: Duration = Duration::from_secs(1);
    const MINUTE: Duration = Duration::from_secs(60);

    /// The export runs until the sender is dropped. The sender is closed when the export has been stopped.
    async fn request(redlock: &Redlock) -> (&'static str, oneshot::Sender<()>) {
        let (export, ended) = oneshot::channel();
        (start_export(redlock, async { _ = ended.await }).await.expect("the node runs"), export)
    }

    #[tokio::test(start_paused = true)]
    async fn claim_of_a_task_lasts_until_its_end_or_a_loss() {
        let nodes = MemoryNodes::like_production(1, 0);
        let (here, there) = (nodes.redlock(), nodes.redlock());
        let (_, export) = request(&here).await;
        sleep(MINUTE).await;
        assert_eq!([request(&here).await.0, request(&there).await.0], ["already running"; 2]);
        drop(export);
        sleep(SECOND).await;

        let (answer, export) = request(&here).await;
        assert_eq!(answer, "started");
        nodes.partition(&here, [0], Partition::CommandsLost);
        let _next = there.mutex("export").acquire().await.expect("expired");
        assert!(export.is_closed(), "two exports run");
    }

    #[tokio::test(start_paused = true)]
    async fn timed_claim_outlives_its_client_but_has_no_owner() {
        let nodes = MemoryNodes::like_production(1, 0);
        let mutex = |redlock: &Redlock| redlock.mutex("export").hold_at_least(10 * SECOND);
        let (server, worker, rival) = (nodes.redlock(), nodes.redlock(), nodes.redlock());
        let begin = Instant::now();
        drop(mutex(&server).try_acquire().await.expect("free"));
        assert_eq!(server.shutdown(SECOND).await, [""; 0]);
        drop(mutex(&rival).acquire().await.expect("the claim is not renewed"));
        assert_eq!(begin.elapsed().as_secs(), 10);

        // The worker of the first claim is late, and ends the second one.
        sleep(SECOND).await;
        assert!(mutex(&worker).try_acquire().await.is_err_and(|error| error.is_held()));
        mutex(&worker).force_release().await.expect("the node runs");
        assert!(mutex(&rival).try_acquire().await.is_ok());
    }
}

mod fenced_redis {
    use redis::{Cmd, Pipeline, RedisError, RedisFuture, Value};
    use tokio::sync::{mpsc, oneshot};
    use tokio::task::JoinHandle;

    use harness::{Cluster, Server, promptly};

    include!("../../../../examples/recipes/fenced_redis.rs");

    type Request = (Cmd, oneshot::Sender<redis::RedisResult<Value>>);

    /// Passes each command to the test, which decides when it reaches the server.
    struct Connection(mpsc::UnboundedSender<Request>);

    impl ConnectionLike for Connection {
        fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
            let (sender, reply) = oneshot::channel();
            self.0.send((command.clone(), sender)).expect("the test runs");
            Box::pin(async { reply.await.expect("the test replies") })
        }

        fn req_packed_commands<'a>(
            &'a mut self,
            _: &'a Pipeline,
            _: usize,
            _: usize,
        ) -> RedisFuture<'a, Vec<Value>> {
            unreachable!("the recipe sends no pipeline")
        }

        fn get_db(&self) -> i64 {
            0
        }
    }

    /// A holder that is paused before each command.
    struct Holder {
        task: JoinHandle<Result<(), Error>>,
        requests: mpsc::UnboundedReceiver<Request>,
        next: Option<Request>,
    }

    impl Holder {
        /// Takes the lock away from an earlier holder.
        async fn start(cluster: &Cluster, amount: i64) -> Self {
            cluster.delete("redlock:account").await;
            let (redlock, (sender, mut requests)) = (cluster.redlock().await, mpsc::unbounded_channel());
            let task =
                tokio::spawn(
                    async move { withdraw(&redlock, &mut Connection(sender), "account", amount).await },
                );
            let next = promptly(requests.recv()).await;
            Holder { task, requests, next }
        }

        async fn step(&mut self, server: &Server) {
            if let Some((command, reply)) = self.next.take() {
                reply.send(server.try_ask(&command).await).expect("the holder waits");
                self.next = promptly(self.requests.recv()).await;
            }
        }

        async fn has_withdrawn(self) -> bool {
            let result = promptly(self.task).await.expect("no panic");
            let is_stale = |error: &Error| error.downcast_ref().and_then(RedisError::code) == Some("STALE");
            result.inspect_err(|error| assert!(is_stale(error), "{error}")).is_ok()
        }
    }

    /// Of 100 cents, a former holder (0) withdraws 10, and the next holder (1) withdraws 1. Their commands arrive in each possible order.
    #[tokio::test]
    async fn paused_holder_causes_no_lost_update() {
        let cluster = Cluster::start(1).await;
        let server = &cluster.servers[0];
        for order in [[0, 0, 1, 1], [0, 1, 0, 1], [0, 1, 1, 0], [1, 0, 0, 1], [1, 0, 1, 0], [1, 1, 0, 0]] {
            server.type_in::<()>("HSET account cents 100").await;
            let mut holders = [Holder::start(&cluster, 10).await, Holder::start(&cluster, 1).await];
            for holder in order {
                holders[holder].step(server).await;
            }
            let ([former, next], is_in_time) = (holders, order == [0, 0, 1, 1]);
            assert_eq!(
                (former.has_withdrawn().await, next.has_withdrawn().await),
                (is_in_time, true),
                "{order:?}"
            );
            let cents: i64 = server.type_in("HGET account cents").await;
            assert_eq!(cents, if is_in_time { 89 } else { 99 }, "{order:?}");
        }
    }

    #[tokio::test]
    async fn new_account_begins_at_zero() {
        let cluster = Cluster::start(1).await;
        let (server, mut holder) = (&cluster.servers[0], Holder::start(&cluster, 10).await);
        holder.step(server).await;
        holder.step(server).await;
        assert!(holder.has_withdrawn().await);
        assert_eq!(server.type_in::<i64>("HGET account cents").await, -10);
    }

    #[tokio::test]
    async fn write_after_a_restart_that_lost_the_claim_is_rejected() {
        let mut cluster = Cluster::start(1).await;
        cluster.servers[0].type_in::<()>("HSET account cents 100").await;
        cluster.servers[0].type_in::<()>("SAVE").await;
        let mut holder = Holder::start(&cluster, 10).await;
        let server = &mut cluster.servers[0];
        holder.step(server).await;
        server.restart_with_its_data(&[]).await;
        holder.step(server).await;
        assert!(!holder.has_withdrawn().await);
        assert_eq!(server.type_in::<i64>("HGET account cents").await, 100);
    }
}

mod cancellation_token {
    use std::time::Duration;

    use redlock_quorum::testing::{MemoryNodes, Partition};
    use tokio::sync::watch;
    use tokio::task::JoinHandle;
    use tokio::time::{advance, sleep, timeout};

    include!("../../../../examples/recipes/cancellation_token.rs");

    const STEP: Duration = Duration::from_millis(100);
    const MINUTE: Duration = Duration::from_secs(60);

    #[derive(Clone, Copy, Debug, Default, PartialEq)]
    struct Progress {
        steps: u32,
        has_cleaned_up: bool,
    }

    /// Returns after a minute of work.
    async fn start(redlock: Redlock) -> (JoinHandle<Result<(), RunError>>, watch::Receiver<Progress>) {
        let (sender, progress) = watch::channel(Progress::default());
        let work = async move |token: CancellationToken| {
            while !token.is_cancelled() {
                sender.send_modify(|progress| progress.steps += 1);
                sleep(STEP).await;
            }
            sleep(STEP).await;
            sender.send_modify(|progress| progress.has_cleaned_up = true);
        };
        let task = tokio::spawn(async move { import(&redlock, work).await });
        sleep(MINUTE + STEP / 2).await;
        assert!(!task.is_finished(), "cancelled without a loss");
        (task, progress)
    }

    #[tokio::test(start_paused = true)]
    async fn partitioned_holder_cleans_up_before_the_next_one_starts() {
        let nodes = MemoryNodes::like_production(1, 0);
        let holder = nodes.redlock();
        let (task, progress) = start(holder.clone()).await;
        nodes.partition(&holder, [0], Partition::CommandsLost);
        let next = import(&nodes.redlock(), async |_| assert!(progress.borrow().has_cleaned_up)).await;
        next.expect("expired");
        assert!(matches!(task.await, Ok(Err(RunError::Lost(_)))));
    }

    /// Repeated, because a `select!` without `biased` chooses at random.
    #[tokio::test(start_paused = true)]
    async fn paused_holder_takes_no_further_step() {
        for seed in 0..20 {
            let (task, progress) = start(MemoryNodes::like_production(1, seed).redlock()).await;
            let steps = progress.borrow().steps;
            advance(MINUTE).await;
            assert!(matches!(timeout(MINUTE, task).await, Ok(Ok(Err(RunError::Lost(_))))));
            assert_eq!(*progress.borrow(), Progress { steps, has_cleaned_up: true });
        }
    }

    #[tokio::test(start_paused = true)]
    async fn dropped_caller_cancels_the_token() {
        let (redlock, mut kept) = (harness::memory_nodes(1).redlock(), None);
        let work = async |token| {
            kept = Some(token);
            std::future::pending::<()>().await;
        };
        timeout(MINUTE, import(&redlock, work)).await.expect_err("the work never ends");
        assert!(kept.expect("the work has started").is_cancelled());
    }
}
