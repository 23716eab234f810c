//! The first things that new users try, with real servers. Except for some timeouts, all settings have their defaults.

use std::collections::BTreeSet;
use std::error::Error;
use std::process::Stdio;
use std::time::Duration;

use futures::future::join_all;
use harness::{DEFAULT_TTL, SILENT, Server, UnlessHeld, promptly, renewed, until};
use redlock_quorum::{
    LeaderChange, LockHandle, NodeConfig, Nodes, Redlock, RedlockBuilder, ReleaseError, Renewal, Tried,
};

use crate::common::only_test;

async fn connect(server: &Server) -> Redlock {
    over([server.address()]).connect().await.expect("the server is up")
}

/// Unlike `harness::over`, this changes no setting.
fn over(addresses: impl IntoIterator<Item = String>) -> RedlockBuilder {
    let nodes: Vec<String> = addresses.into_iter().collect();
    Redlock::builder().nodes(nodes)
}

async fn connects(nodes: impl Into<Nodes>) {
    promptly(Redlock::connect(nodes)).await.expect("the server is up");
}

/// Returns why no client can connect.
async fn refused(nodes: impl Into<Nodes>) -> String {
    promptly(Redlock::connect(nodes)).await.expect_err("refused").to_string()
}

#[tokio::test]
async fn connect_takes_one_address_or_several() {
    let servers = join_all((0..3).map(|_| Server::start())).await;
    let addresses: Vec<String> = servers.iter().map(Server::address).collect();
    let [one, two, three] = &addresses[..] else { unreachable!("three servers") };
    connects(&**one).await;
    connects(format!("redis://{one}")).await;
    connects(format!("redis://{one}, redis://{two},{three}")).await;
    connects([one.as_str(), two, three]).await;
    connects(addresses.clone()).await;
    connects(&addresses).await;
    connects(NodeConfig::new(one)).await;
    connects([NodeConfig::new(one), NodeConfig::new(two)]).await;
}

#[tokio::test]
async fn run_takes_closures_async_closures_and_functions() {
    async fn charge(_lock: LockHandle) -> u32 {
        1
    }
    let server = Server::start().await;
    let redlock = connect(&server).await;
    let task = tokio::spawn(async move {
        let (mutex, order) = (redlock.mutex("job"), "order 42".to_owned());
        let one = mutex.run(charge).await?;
        let two = mutex.run(|_lock| async move { 2 }).await?;
        let three = mutex.run(async |_lock| order.len()).await?;
        let four = mutex.try_run(async |lock| lock.is_valid()).await?;
        Ok::<_, redlock_quorum::RunError>((one, two, three, four))
    });
    assert_eq!(task.await.expect("no panic").expect("acquired"), (1, 2, 8, Tried::Ran(true)));
}

const SERVER: &str = "REDLOCK_TEST_FIRST_CONTACT";

#[test]
#[ignore = "a child process of the next test"]
fn helper_program_drops_its_guard_and_ends() {
    let server = std::env::var(SERVER).expect("set by the parent");
    let (runtime, address) = server.split_once(' ').expect("a runtime and an address");
    let mut builder = match runtime {
        "current_thread" => tokio::runtime::Builder::new_current_thread(),
        _ => tokio::runtime::Builder::new_multi_thread(),
    };
    builder.enable_all().build().expect("a runtime").block_on(async {
        let redlock = over([address.to_owned()]).connect().await.expect("the server is up");
        let guard = redlock.mutex("job").acquire().await.expect("free");
        let in_a_task = redlock.mutex("task").acquire().await.expect("free");
        let (started, has_started) = tokio::sync::oneshot::channel();
        tokio::spawn(async move {
            let _guard = in_a_task;
            let _ = started.send(());
            std::future::pending::<()>().await;
        });
        has_started.await.expect("the task runs");
        drop(guard);
    });
}

/// Guarantee: Complete roll-back
#[tokio::test]
async fn guard_dropped_at_the_end_of_main_is_released() {
    let server = Server::start().await;
    for round in 0..40 {
        let runtime = ["current_thread", "multi_thread"][round % 2];
        server.type_in::<()>("CONFIG RESETSTAT").await;
        let mut program = only_test(module_path!(), "helper_program_drops_its_guard_and_ends");
        program.env(SERVER, format!("{runtime} {}", server.address())).stdout(Stdio::null());
        let ended = tokio::task::spawn_blocking(move || program.status()).await;
        assert!(ended.expect("no panic").expect("it runs").success());
        assert!(server.calls("set").await >= 2, "the program has not taken its locks");
        let is_free =
            async || server.value("redlock:job").await.or(server.value("redlock:task").await).is_none();
        until("the keys are gone", is_free).await;
        assert_eq!(server.info("stats", "expired_keys").await, "0", "{runtime}, round {round}: not released");
    }
}

#[tokio::test]
async fn release_returns_a_result_with_the_reason() -> Result<(), Box<dyn Error>> {
    let mut server = Server::start().await;
    let redlock = connect(&server).await;
    redlock.mutex("job").acquire().await?.release().await?;

    let guard = redlock.mutex("job").acquire().await?;
    server.delete("redlock:job").await;
    assert!(matches!(guard.release().await, Err(ReleaseError::Expired(_))));

    let guard = redlock.mutex("job").acquire().await?;
    server.set("redlock:job", "another").await;
    assert!(matches!(guard.release().await, Err(ReleaseError::TakenOver(_))));
    server.delete("redlock:job").await;

    let guard = redlock.mutex("job").acquire().await?;
    server.kill();
    assert!(matches!(guard.release().await, Err(ReleaseError::NotConfirmed(_))));
    Ok(())
}

#[tokio::test]
async fn observer_reports_no_leader_and_continues() -> Result<(), Box<dyn Error>> {
    let server = Server::start_for(DEFAULT_TTL).await;
    let (redlock, other) = (connect(&server).await, connect(&server).await);
    let mut observer = other.election("scheduler").observe()?;
    assert_eq!(promptly(observer.changed()).await, LeaderChange::NoLeader);
    let leadership = redlock.election("scheduler").candidate("host-7").campaign().await?;
    let LeaderChange::Leader(leader) = promptly(observer.changed()).await else { panic!("no leader") };
    assert_eq!(leader.candidate(), "host-7");
    drop(leadership);
    assert_eq!(promptly(observer.changed()).await, LeaderChange::NoLeader);
    Ok(())
}

#[tokio::test]
async fn ttl_above_max_ttl_works_and_is_renewed() -> Result<(), Box<dyn Error>> {
    let server = Server::start().await;
    let redlock = connect(&server).await;
    let minutes = redlock.mutex("job").ttl(Duration::from_secs(300));
    let guard = minutes.acquire().await?;
    assert!(guard.remaining() <= Duration::from_secs(10), "{guard:?}");
    renewed(&guard).await;

    let refused = minutes.renewal(Renewal::Never).acquire().await.expect_err("it would end after 10 s");
    assert!(refused.to_string().contains("set max_ttl in all clients"), "{refused}");
    Ok(())
}

#[tokio::test]
async fn errors_are_readable_in_every_form() {
    let server = Server::start().await;
    let redlock = connect(&server).await;
    server.type_in::<()>("ACL SETUSER default -set").await;
    let refused = redlock.mutex("job").try_acquire().await.expect_err("SET is forbidden");
    for text in [refused.to_string(), format!("{refused:?}"), format!("{refused:#}")] {
        assert!(text.contains("NOPERM") && !text.contains("Answer") && !text.contains("Quorum {"), "{text}");
    }

    let unreachable = Redlock::connect("127.0.0.1:1").await.expect_err("no server");
    let invalid = redlock.mutex("").acquire().await.expect_err("no name");
    for error in [&unreachable as &dyn Error, &invalid, &refused] {
        let mut texts = BTreeSet::new();
        let mut next = Some(error);
        while let Some(error) = next {
            assert!(texts.insert(error.to_string()), "the text is repeated: {error}");
            next = error.source();
        }
    }
}

#[tokio::test]
async fn login_errors_say_what_to_do() {
    let server = Server::start_with(&["--requirepass", "p@ss,word"]).await;
    let address = server.address();
    let missing = refused(&*address).await;
    let remedy = "a password is required (put it in the address, or set password_file,";
    assert!(missing.contains(remedy), "{missing}");
    let wrong = refused(format!("redis://:secret@{address}")).await;
    assert!(wrong.contains("wrong user name or password") && wrong.contains("write @ as %40"), "{wrong}");

    let unescaped = format!("redis://:p@ss,word@{address}");
    let refused = refused(unescaped).await;
    assert!(refused.contains("%2C") && !refused.contains("word@"), "{refused}");
    connects(format!("redis://:p%40ss%2Cword@{address}")).await;
    connects(NodeConfig::new(address).password("p@ss,word")).await;
}

/// Guarantee: Restart protection
#[tokio::test]
async fn lengthy_each_first_try_works_on_new_servers() -> Result<(), Box<dyn Error>> {
    for nodes in [1, 3] {
        let servers = join_all((0..nodes).map(|_| Server::start_new(&[]))).await;
        let builder = over(servers.iter().map(Server::address));
        let used = async {
            let redlock = builder.connect().await?;
            let guard = redlock.mutex("job").try_acquire().await.unless_held()?;
            assert!(guard.is_some_and(|guard| guard.is_valid()));
            assert!(redlock.fenced_mutex("fenced").try_acquire().await?.is_valid());
            assert!(redlock.election("leader").try_campaign().await?.is_leader());
            Ok::<_, Box<dyn Error>>(())
        };
        promptly(used).await?;
    }
    Ok(())
}

/// All servers restart while a lock is held. The holder sets its keys again, or learns about the loss before another client gets
/// the lock.
/// Guarantee: Restart protection
#[tokio::test]
async fn restart_of_all_nodes_leaves_one_holder() -> Result<(), Box<dyn Error>> {
    let cases = [(1, true), (1, false), (3, true), (3, false)];
    let histories = join_all(cases.map(async |(nodes, has_notifications)| {
        let arguments = if has_notifications { &[][..] } else { &SILENT };
        let mut servers = join_all((0..nodes).map(|_| Server::start_with(arguments))).await;
        let addresses: Vec<String> = servers.iter().map(Server::address).collect();
        let builder = over(addresses);
        let (redlock, other) = (builder.clone().connect().await?, builder.connect().await?);
        let guard = redlock.mutex("job").acquire().await?;
        join_all(servers.iter_mut().map(Server::restart_empty)).await;
        // Restarted together, the servers can vote again after 2 s.
        let mutex = other.mutex("job").acquire_timeout(Duration::from_secs(4));
        // A single server has lost the lock for certain. Three servers may have it again, or the holder knows about the loss.
        let one_holder = async {
            loop {
                let rival = mutex.acquire().await;
                let is_held = guard.is_valid();
                assert!(!(rival.is_ok() && is_held), "{nodes} nodes: two holders");
                if rival.is_ok() || (is_held && nodes > 1) {
                    return;
                }
            }
        };
        promptly(one_holder).await;
        Ok::<_, Box<dyn Error>>(())
    }));
    histories.await.into_iter().collect()
}
