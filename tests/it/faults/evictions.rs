//! Locks and jobs on a server that evicts. The ledger keeps what the server evicts, or shows that it is gone.

use std::time::{Duration, SystemTime};

use futures::future::{join, join_all};
use harness::age::NAMESPACE;
use harness::{PROMPT, SHORT_TTL, Server, promptly, until};
use redlock_quorum::{
    AcquireError, ConnectError, NodeConfig, Once, OnceJob, Redlock, RestartProtection, RunError, Skipped,
};

use super::witness::{
    LEDGER, assert_granted_only_after, assert_no_kind_is_granted, builder, try_each_kind, unrenewed_lock,
    voting_client,
};
use crate::common::{HOUR, all_vote, connected, secs};

async fn server_with(policy: &str) -> Server {
    let server = Server::start_with(&["--maxmemory-policy", policy]).await;
    server.age(NAMESPACE, SHORT_TTL).await;
    server
}

/// Makes the server evict all that its policy allows.
async fn evict_all(server: &Server) {
    let evicted = async || server.info("stats", "evicted_keys").await;
    let before = evicted().await;
    server.type_in::<()>("SET cache page EX 3600").await;
    server.type_in::<()>("CONFIG SET maxmemory 1").await;
    let is_empty = async || server.keys().await.is_empty();
    until("the evictions", async || evicted().await != before && is_empty().await).await;
    server.type_in::<()>("CONFIG SET maxmemory 100mb").await;
}

/// The same, until the ledgers are gone, too.
async fn evict_ledgers(server: &Server) {
    server.type_in::<()>("CONFIG SET maxmemory 1").await;
    until("an empty server", async || server.all_keys().await.is_empty()).await;
    server.type_in::<()>("CONFIG SET maxmemory 100mb").await;
}

async fn field(server: &Server, namespace: &str, name: &str) -> Option<String> {
    server.type_in(&format!("HGET {namespace}#held {name}")).await
}

async fn shadows(server: &Server, namespace: &str) -> usize {
    let fields: Vec<String> = server.type_in(&format!("HKEYS {namespace}#held")).await;
    fields.iter().filter(|field| field.starts_with('=')).count()
}

/// Leaves a ledger that is not clean, and has this age.
async fn store_unclean(server: &Server, age: Duration) {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("after 1970") - age;
    server.type_in::<()>(&format!("HSET {LEDGER} clean 0 since {}", since.as_micros())).await;
}

async fn run(job: &OnceJob) -> Result<Once<()>, RunError> {
    promptly(job.clone().acquire_timeout(PROMPT).run(async |_| ())).await
}

async fn assert_unknown(job: &OnceJob) -> SystemTime {
    let error = run(job).await.expect_err("it may have run");
    let RunError::Acquire(AcquireError::RunUnknown { unknown_until: Some(until), .. }) = error else {
        panic!("{error}");
    };
    let remedies = ["bootstrap", "run again", "volatile-*", "--if-unknown run"];
    assert!(remedies.iter().all(|part| error.to_string().contains(part)), "{error}");
    until
}

fn user(server: &Server) -> NodeConfig {
    NodeConfig::new(server.address()).username("narrow").password("secret")
}

/// Guarantee: One holder
#[tokio::test]
async fn each_kind_of_lock_outlasts_the_eviction_of_its_keys() {
    let server = server_with("volatile-lru").await;
    let (holder, rival) =
        (voting_client(builder(server.address())).await, connected(builder(server.address())).await);
    let guards = [
        holder.mutex("mutex").acquire().await,
        holder.mutex_all(["a", "b"]).acquire().await,
        holder.semaphore("permits", 2).acquire().await,
        holder.semaphore("permits", 2).acquire().await,
        holder.rwlock("read").write().acquire().await,
        holder.rwlock("write").read().acquire().await,
        holder.namespace("other").mutex("mutex").acquire().await,
    ]
    .map(|guard| guard.expect("free"));
    let fenced = holder.fenced_mutex("fenced").acquire().await.expect("free");
    let leadership = promptly(holder.election("leader").candidate("first").campaign()).await.expect("alone");
    promptly(leadership.proclaim("ready")).await.expect("the leader");
    let listed = rival.locks("", 100).await.expect("the server runs").locks().len();

    evict_all(&server).await;
    let errors = promptly(try_each_kind(&rival)).await;
    assert!(errors.iter().all(|error| matches!(error, Some(AcquireError::Held(_)))), "{errors:#?}");
    let leader = rival.election("leader").leader().await.expect("the server runs").expect("a leader");
    assert_eq!((leader.candidate(), leader.term()), ("first", leadership.term()));
    assert_eq!(rival.locks("", 100).await.expect("the server runs").locks().len(), listed);
    drop(rival.mutex("free").try_acquire().await.expect("an eviction causes no wait"));

    until("a renewal sets the key", async || server.value("redlock:mutex").await.is_some()).await;
    evict_all(&server).await;
    for guard in guards {
        promptly(guard.release()).await.expect("held");
    }
    let token = fenced.fencing_token();
    promptly(fenced.release()).await.expect("held");
    promptly(leadership.resign()).await.expect("the leader");
    assert!(rival.fenced_mutex("fenced").try_acquire().await.expect("released").fencing_token() > token);
    drop(rival.mutex("mutex").try_acquire().await.expect("released"));
}

/// Guarantee: One holder
#[tokio::test]
async fn writer_waits_for_a_reader_that_was_evicted_before_another_one_left() {
    let server = Server::start_for(SHORT_TTL).await;
    let (ours, theirs) =
        (voting_client(builder(server.address())).await, connected(builder(server.address())).await);
    let _first = ours.rwlock("a").read().acquire().await.expect("free");
    server.evict("redlock#readers:a").await;
    promptly(theirs.rwlock("a").read().acquire().await.expect("shared").release()).await.expect("held");
    let error = theirs.rwlock("a").write().try_acquire().await.expect_err("a reader holds it");
    assert!(error.is_held(), "{error}");
}

#[tokio::test]
async fn force_release_and_forget_free_what_del_does_not() {
    let server = Server::start_for(SHORT_TTL).await;
    let (holder, operator) =
        (voting_client(builder(server.address())).await, connected(builder(server.address())).await);
    let job = operator.once("report").slot("v1", Duration::MAX);
    assert_eq!(run(&job).await.expect("free"), Once::Ran(()));
    let guard = holder.mutex("a").acquire().await.expect("free");
    server.type_in::<()>("DEL redlock:a redlock#done:report:v1").await;
    assert!(operator.mutex("a").try_acquire().await.expect_err("it has a shadow").is_held());
    assert!(job.inspect().await.expect("the server runs").is_done());

    operator.mutex("a").force_release().await.expect("the server runs");
    promptly(guard.lost()).await;
    job.forget().await.expect("the server runs");
    assert_eq!(run(&job).await.expect("free"), Once::Ran(()));
}

/// Guarantee: Restart protection
#[tokio::test]
async fn evicted_ledger_gives_no_lock_until_the_lost_ones_have_ended() {
    let server = server_with("allkeys-lru").await;
    let (holder, rival) =
        (voting_client(builder(server.address())).await, connected(builder(server.address())).await);
    let (_guard, valid_until) = unrenewed_lock(&holder).await;
    evict_ledgers(&server).await;
    assert_no_kind_is_granted(&rival, "ledger").await;
    assert_granted_only_after(&rival, valid_until).await;
}

/// The witness survives, so only the ledger of the lock can tell.
/// Guarantee: Restart protection
#[tokio::test]
async fn evicted_ledger_of_another_namespace_gives_no_lock_until_the_lost_ones_have_ended() {
    let server = server_with("volatile-lru").await;
    server.age("tenant", SHORT_TTL).await;
    let client = async || voting_client(builder(server.address())).await;
    let (holder, rival) = (client().await, client().await);
    let tenant = rival.namespace("tenant");
    drop(promptly(tenant.fenced_mutex("fenced").wait_forever().acquire()).await.expect("free"));
    evict_all(&server).await;
    let (_guard, valid_until) = unrenewed_lock(&holder.namespace("tenant")).await;
    server.type_in::<()>("CONFIG SET maxmemory-policy allkeys-lru").await;
    server.type_in::<()>("DEL tenant#held tenant:job").await;

    let diagnosis = tenant.diagnose().await;
    assert!(diagnosis.voting() == 0 && diagnosis.to_string().contains("not clean"), "{diagnosis}");
    assert_no_kind_is_granted(&tenant, "may have evicted").await;
    let fenced = tenant.fenced_mutex("fenced").try_acquire().await.expect_err("the same wait");
    assert!(fenced.to_string().contains("may have evicted"), "{fenced}");
    drop(rival.mutex("own").try_acquire().await.expect("this ledger is intact"));
    tenant.namespace("other").bootstrap().await.expect("the server runs");
    drop(rival.namespace("other").mutex("a").try_acquire().await.expect("declared clean"));
    assert_granted_only_after(&tenant, valid_until).await;
}

#[tokio::test]
async fn new_ledger_is_clean_unless_its_policy_can_have_evicted_one() {
    let scenario = async |(policy, has_evicted, verdict): (&str, bool, &str)| {
        let server = server_with("volatile-lru").await;
        if has_evicted {
            evict_all(&server).await;
        }
        server.type_in::<()>(&format!("CONFIG SET maxmemory-policy {policy}")).await;
        let redlock = voting_client(builder(server.address())).await;
        let attempt = redlock.namespace("tenant").mutex("a").try_acquire().await;
        assert_eq!(attempt.is_ok(), verdict == "1", "{policy}: {attempt:?}");
        let _newcomer = builder(server.address()).namespace("own").connect_lazy().expect("valid settings");
        for namespace in ["tenant", "own"] {
            until("a verdict", async || field(&server, namespace, "clean").await.is_some()).await;
            assert_eq!(field(&server, namespace, "clean").await.as_deref(), Some(verdict), "{policy}");
        }
    };
    let cases = [
        ("volatile-ttl", true, "1"),
        ("noeviction", true, "1"),
        ("allkeys-lfu", false, "1"),
        ("allkeys-lfu", true, "0"),
    ];
    join_all(cases.map(scenario)).await;
}

#[tokio::test]
async fn clients_without_protection_or_info_trust_a_ledger_and_store_no_verdict() {
    let server = server_with("allkeys-lru").await;
    evict_ledgers(&server).await;
    server.type_in::<()>("ACL SETUSER narrow on >secret ~* &* +@all -info").await;
    for builder in
        [builder(server.address()).restart_protection(RestartProtection::Off), builder(user(&server))]
    {
        let job = connected(builder).await.once("report").slot("v1", Duration::MAX);
        assert_eq!(run(&job).await.expect("free"), Once::Ran(()));
        server.evict("redlock#done:report:v1").await;
        assert_eq!(run(&job).await.expect("free"), Once::Skipped(Skipped::Done));
        job.forget().await.expect("the server runs");
        assert_eq!(field(&server, NAMESPACE, "clean").await, None);
    }
}

#[tokio::test]
async fn evicted_record_repeats_no_job_also_after_a_restart() {
    let mut server = server_with("volatile-lru").await;
    let redlock = voting_client(builder(server.address())).await;
    let jobs =
        [redlock.once("a").slot("v1", Duration::MAX), redlock.once("b").slot("v1", HOUR).at_most_once()];
    for job in &jobs {
        assert_eq!(run(job).await.expect("free"), Once::Ran(()));
    }
    evict_all(&server).await;
    server.type_in::<()>("SAVE").await;
    server.restart_with_its_data(&[]).await;
    all_vote(&redlock).await;
    for job in &jobs {
        assert_eq!(run(job).await.expect("free"), Once::Skipped(Skipped::Done));
    }
    assert_eq!(run(&redlock.once("a").slot("v2", Duration::MAX)).await.expect("free"), Once::Ran(()));
}

#[tokio::test]
async fn skip_gives_the_record_of_an_older_client_a_shadow_and_inspect_does_not() {
    let server = server_with("volatile-lru").await;
    let redlock = voting_client(builder(server.address())).await;
    let job = redlock.once("report").slot("v1", HOUR);
    server.type_in::<()>("SET redlock#done:report:v1 done EX 3600").await;
    assert!(job.inspect().await.expect("the server runs").is_done());
    assert_eq!(shadows(&server, NAMESPACE).await, 0);
    for _ in 0..2 {
        assert_eq!(run(&job).await.expect("free"), Once::Skipped(Skipped::Done));
        evict_all(&server).await;
    }
}

/// Guarantee: Restart protection
#[tokio::test]
async fn lengthy_evicted_ledger_refuses_jobs_until_bootstrap() {
    let mut server = server_with("allkeys-lru").await;
    let redlock = voting_client(builder(server.address())).await;
    let job = redlock.once("report").slot("v1", HOUR);
    assert_eq!(run(&job).await.expect("free"), Once::Ran(()));
    evict_ledgers(&server).await;

    let observer = connected(builder(server.address()).read_only()).await;
    let status = observer.once("report").slot("v1", HOUR).inspect().await.expect("the server runs");
    assert!(status.unknown_until().is_some() && status.to_string().starts_with("unknown"), "{status}");
    let left = assert_unknown(&job).await.duration_since(SystemTime::now()).expect("a later time");
    assert!(left > HOUR - PROMPT && left < HOUR, "{left:?}");

    // The new process has evicted nothing, and never will.
    server.type_in::<()>("SAVE").await;
    server.restart_with_its_data(&["--maxmemory-policy", "noeviction"]).await;
    // The wait of each client begins when it connects again.
    join(all_vote(&redlock), all_vote(&observer)).await;
    assert_unknown(&job).await;
    let diagnosis = observer.diagnose().await;
    assert!(diagnosis.voting() == 1 && diagnosis.to_string().contains("not clean"), "{diagnosis}");

    redlock.bootstrap().await.expect("the server runs");
    assert_eq!(run(&job).await.expect("declared clean"), Once::Ran(()));
    assert_eq!(observer.diagnose().await.findings(), []);
}

#[tokio::test]
async fn missing_record_counts_if_the_ledger_is_older_than_it_could_be() {
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    // The present period has the number 1, and began an hour ago.
    let start = SystemTime::now() - HOUR;
    let period = start.duration_since(SystemTime::UNIX_EPOCH).expect("after 1970");
    let (periodic, named) = (redlock.once("a").every(period), redlock.once("b").slot("v1", 2 * HOUR));

    store_unclean(&server, HOUR + secs(30)).await;
    let until = assert_unknown(&periodic).await;
    let error = until.duration_since(start + period - secs(1)).expect("the next period");
    assert!(error < secs(2), "{error:?}");
    store_unclean(&server, start.elapsed().expect("earlier") + secs(61)).await;
    assert_eq!(run(&periodic).await.expect("the ledger is older"), Once::Ran(()));
    assert_unknown(&named).await;
    store_unclean(&server, 2 * HOUR + secs(1)).await;
    assert_eq!(run(&named).await.expect("the ledger is older"), Once::Ran(()));

    let version = redlock.once("c").slot("v1", Duration::MAX);
    let (error, status) = (run(&version).await.expect_err("no ledger is older"), version.inspect().await);
    assert!(
        matches!(error, RunError::Acquire(AcquireError::RunUnknown { unknown_until: None, .. })),
        "{error}"
    );
    assert!(
        error.to_string().contains("only bootstrap ends this") && !error.to_string().contains("UTC"),
        "{error}"
    );
    assert!(status.is_ok_and(|status| status.is_unknown() && status.unknown_until().is_none()));

    store_unclean(&server, HOUR).await;
    assert_eq!(run(&named).await.expect("one record is enough"), Once::Skipped(Skipped::Done));
}

/// Guarantee: No skip for a dead holder
#[tokio::test]
async fn evicted_ledger_is_no_release_by_the_dead_holder_of_a_job() {
    let server = server_with("volatile-lru").await;
    let redlock = voting_client(builder(server.address())).await;
    evict_all(&server).await;
    server.type_in::<()>("CONFIG SET maxmemory-policy allkeys-lru").await;
    server.age("tenant", SHORT_TTL).await;
    server.type_in::<()>("SET tenant:once:report:1 dead PX 60000").await;
    let job = redlock.namespace("tenant").once("report").slot("1", HOUR);
    let before = server.calls("pttl").await;
    let evict = async {
        until("the job polls the lock", async || server.calls("pttl").await > before + 12).await;
        server.type_in::<()>("DEL tenant#held tenant:once:report:1").await;
    };
    let (outcome, ()) = tokio::join!(run(&job), evict);
    assert!(matches!(outcome, Err(RunError::Acquire(AcquireError::RunUnknown { .. }))), "{outcome:?}");
}

/// Redis 7.0 and Valkey drop a script with two writes from the log.
#[tokio::test]
async fn record_survives_a_restart_although_the_user_default_has_no_permissions() {
    let settings = ["--appendonly", "yes", "--user", "default", "off"];
    let mut server = Server::start_with(&settings).await;
    server.type_in::<()>("ACL SETUSER narrow on >secret ~* &* +@all").await;
    let redlock = connected(builder(user(&server))).await;
    assert_eq!(run(&redlock.once("report").slot("v1", Duration::MAX)).await.expect("free"), Once::Ran(()));
    server.restart_with_its_data(&[]).await;
    assert!(server.value("redlock#done:report:v1").await.is_some());
}

#[tokio::test]
async fn lengthy_idle_client_sweeps_its_own_ledger_and_those_that_it_has_written() {
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    let namespaces = [NAMESPACE, "first", "second"];
    for namespace in namespaces {
        let guard = redlock.namespace(namespace).mutex("a").acquire().await.expect("free");
        promptly(guard.release()).await.expect("held");
        server
            .ask::<()>(redis::cmd("HSET").arg(format!("{namespace}#held")).arg(&["=dead", "1000 dead"]))
            .await;
    }
    server.type_in::<()>("SCRIPT FLUSH").await;
    server.type_in::<()>("CONFIG SET maxmemory 1").await;
    for namespace in namespaces {
        until("a sweep", async || shadows(&server, namespace).await == 0).await;
    }
    assert_eq!(redlock.diagnose().await.nodes()[0].ready_in(), None);
}

#[tokio::test]
async fn spaced_locks_read_no_full_info() {
    const LOCKS: u64 = 50;
    let server = Server::start_for(SHORT_TTL).await;
    let redlock = voting_client(builder(server.address())).await;
    let sent =
        async || server.info("stats", "total_net_output_bytes").await.parse::<u64>().expect("a number");
    let (before, mut pace) = (sent().await, tokio::time::interval(Duration::from_millis(20)));
    for _ in 0..LOCKS {
        pace.tick().await;
        promptly(redlock.mutex("a").run(async |_| ())).await.expect("free");
    }
    let bytes = (sent().await - before) / LOCKS;
    assert!(bytes <= 1_500, "{bytes} bytes for each lock");
}

async fn assert_names_the_ledger(redlock: &Redlock, rules: &str) {
    let error = promptly(redlock.mutex("job").acquire()).await.expect_err("no ledger");
    assert!(matches!(error, AcquireError::Refused(_)), "{rules}: {error}");
    assert!(error.to_string().contains("~NAMESPACE#* +hmget +hset +hdel +hscan"), "{rules}: {error}");
}

#[tokio::test]
async fn denied_ledger_fails_the_connect_and_leaves_no_key() {
    let scenario = async |rules: &str| {
        let server = Server::start_unused(&[]).await;
        server.type_in::<()>(&format!("ACL SETUSER narrow on >secret ~* &* +@all {rules}")).await;
        let error = promptly(builder(user(&server)).connect()).await.expect_err("no ledger");
        assert!(matches!(error, ConnectError::Unfit { .. }), "{rules}: {error}");
        assert!(error.to_string().contains("+hscan") && error.to_string().contains(LEDGER), "{error}");

        let redlock = builder(user(&server)).connect_lazy().expect("valid settings");
        assert_names_the_ledger(&redlock, rules).await;
        assert_eq!(redlock.diagnose().await.voting(), 0, "{rules}");
        assert_eq!(server.keys().await, [""; 0], "{rules}");
    };
    join_all(["-hmget", "-hset", "-hdel", "-hscan", "resetkeys ~redlock:*"].map(scenario)).await;
}

#[tokio::test]
async fn denied_ledger_of_another_namespace_works_after_its_repair() {
    let server = Server::start_for(SHORT_TTL).await;
    server.type_in::<()>("ACL SETUSER narrow on >secret ~redlock* ~shop:* &* +@all").await;
    let shop = connected(builder(user(&server))).await.namespace("shop");
    assert_names_the_ledger(&shop, "~shop:*").await;
    let diagnosis = shop.diagnose().await;
    assert!(diagnosis.voting() == 0 && format!("{diagnosis:#}").contains("~NAMESPACE#*"), "{diagnosis:#}");
    server.type_in::<()>("ACL SETUSER narrow ~shop#*").await;
    drop(shop.mutex("job").try_acquire().await.expect("free"));
}

#[tokio::test]
async fn plain_locks_and_jobs_outlast_an_eviction_without_time() {
    let server = server_with("volatile-lru").await;
    server.type_in::<()>("ACL SETUSER narrow on >secret ~* &* +@all -time").await;
    let (holder, rival) = (connected(builder(user(&server))).await, connected(builder(user(&server))).await);
    let guard = holder.mutex("a").try_acquire().await.expect("the witness is old");
    let job = rival.once("report").slot("v1", HOUR);
    assert_eq!(run(&job).await.expect("free"), Once::Ran(()));
    evict_all(&server).await;
    assert!(rival.mutex("a").try_acquire().await.expect_err("it has a shadow").is_held());
    assert_eq!(run(&job).await.expect("free"), Once::Skipped(Skipped::Done));
    promptly(guard.release()).await.expect("held");
    assert_eq!(rival.diagnose().await.voting(), 1);

    server.type_in::<()>("FLUSHDB").await;
    assert!(matches!(rival.mutex("a").try_acquire().await, Err(AcquireError::NotReady { .. })));
}

/// A client that only reads stores no verdict. So it must say what keeps the doubt through a change of the policy.
#[tokio::test]
async fn advice_of_a_health_check_keeps_an_evicted_job_refused() {
    let server = server_with("allkeys-lru").await;
    evict_ledgers(&server).await;
    let observer = connected(builder(server.address()).read_only()).await;
    let advises = async || format!("{:#}", observer.diagnose().await).contains("take a lock");
    assert!(advises().await);

    let redlock = connected(builder(server.address())).await;
    promptly(redlock.mutex("check").run(async |_| ())).await.expect("free");
    assert!(!advises().await);
    server.type_in::<()>("CONFIG SET maxmemory-policy volatile-lru").await;
    assert_unknown(&redlock.once("report").slot("v1", HOUR)).await;
}
