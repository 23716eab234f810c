//! Logins: wrong passwords, and passwords from callbacks and files. Where an error names a remedy, the test follows it.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures::future::join_all;
use harness::proxy::Proxy;
use harness::sentinels::{MASTER, Sentinel};
use harness::{Cluster, LONG_TTL, PROMPT, Server, over, promptly, until};
use redlock_quorum::{NodeConfig, Redlock, RedlockBuilder};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use crate::common::{acquired, released};
use crate::servers::managed::only_master;

async fn gets_a_lock(builder: RedlockBuilder) -> Redlock {
    let redlock = promptly(builder.connect()).await.expect("the login is right");
    promptly(redlock.mutex("job").run(async |_| ())).await.expect("free");
    redlock
}

async fn refusal(builder: RedlockBuilder) -> String {
    promptly(builder.connect()).await.expect_err("refused").to_string()
}

fn login(password: &str) -> Result<(String, String), String> {
    Ok(("locks".to_owned(), password.to_owned()))
}

/// Waits until the client has noticed that its connection was closed, and has a new one.
async fn survives_a_reconnect(redlock: &Redlock, server: &Server) {
    server.type_in::<()>("CLIENT KILL USER locks").await;
    until("a lock on a new connection", async || redlock.mutex("job").run(async |_| ()).await.is_ok()).await;
}

#[tokio::test]
async fn slow_callback_is_called_once_per_attempt_in_a_cluster() {
    const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
    let server = only_master("CLUSTER", &[]).await;
    let calls = Arc::new(AtomicU32::new(0));
    let counter = calls.clone();
    let node = NodeConfig::new(format!("redis+cluster://{}", server.address())).credentials(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        async {
            // The search for the master may take only half of the timeout.
            sleep(CONNECT_TIMEOUT * 11 / 20).await;
            login("secret")
        }
    });
    promptly(over([node]).connect_timeout(CONNECT_TIMEOUT).connect())
        .await
        .expect("the callback is fast enough");
    assert_eq!(calls.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn callback_that_hangs_is_named() {
    let server = Server::start().await;
    let node = NodeConfig::new(server.address()).credentials(pending::<Result<_, String>>);
    let error = refusal(over([node]).connect_timeout(Duration::from_millis(50))).await;
    assert!(error.contains("timed out while waiting for the credentials callback"), "{error}");
    assert!(error.contains("a longer connect_timeout than 50ms"), "{error}");

    let node = NodeConfig::new(server.address()).credentials(pending::<Result<_, String>>);
    let redlock = over([node]).connect_lazy().expect("valid settings");
    let error = promptly(redlock.mutex("job").try_acquire()).await.expect_err("no login").to_string();
    assert!(error.contains("waiting for the credentials callback"), "{error}");
}

fn with_slow_callback(address: String) -> NodeConfig {
    NodeConfig::new(address).credentials(|| async {
        sleep(Duration::from_millis(1_500)).await;
        login("secret")
    })
}

#[tokio::test]
async fn slow_callback_connects_and_reconnects() {
    let (server, member, master) =
        tokio::join!(Server::start(), only_master("CLUSTER", &[]), Server::start());
    let sentinel = Sentinel::start(&master, 1, PROMPT, |_, _| Vec::new()).await;
    let watched = format!("redis+sentinel://{}/{MASTER}?sentinel_password=guard", sentinel.address());
    until("the Sentinel has run for 2 s", async || over([&*watched]).connect().await.is_ok()).await;
    let cluster = format!("redis+cluster://{}", member.address());
    let deployments = [(server.address(), &server), (cluster, &member), (watched, &master)];
    join_all(deployments.map(async |(address, server)| {
        survives_a_reconnect(&gets_a_lock(over([with_slow_callback(address)])).await, server).await;
    }))
    .await;
}

/// The probe needs a login, too. Without it, the silent connection would be closed only after the loss of the lock.
#[tokio::test]
async fn holder_with_a_slow_callback_replaces_a_half_open_connection() {
    let server = Server::start().await;
    let proxy = Proxy::before(server.port()).await;
    let redlock = gets_a_lock(over([with_slow_callback(proxy.address())])).await;
    let ttl = Duration::from_secs(10);
    let guard = acquired(redlock.mutex("job").ttl(ttl)).await;
    proxy.lose_bytes_of_open_connections();
    until("an extension", async || guard.is_lost() || guard.extend(ttl).await.is_ok()).await;
    assert!(!guard.is_lost());
}

#[tokio::test]
async fn callback_that_hangs_once_does_not_fail_the_first_attempt() {
    let server = Server::start().await;
    let calls = AtomicU32::new(0);
    let node = NodeConfig::new(server.address()).credentials(move || {
        let hangs = calls.fetch_add(1, Ordering::Relaxed) == 0;
        async move { if hangs { pending().await } else { login("secret") } }
    });
    gets_a_lock(over([node])).await;
}

/// A holder starts an attempt or a probe each second. If each had its own retries, they would flood the identity service.
#[tokio::test]
async fn holder_runs_at_most_two_calls_of_a_hanging_callback() {
    let faults: [fn(&Proxy); 2] = [Proxy::reset, Proxy::lose_bytes_of_open_connections];
    join_all(faults.map(async |fault| {
        let server = Server::start().await;
        let proxy = Proxy::before(server.port()).await;
        let hangs = Arc::new(AtomicBool::new(false));
        let (sender, mut hanging_calls) = mpsc::unbounded_channel();
        let must_hang = hangs.clone();
        let node = NodeConfig::new(proxy.address()).credentials(move || {
            let (call, end) = oneshot::channel::<()>();
            if must_hang.load(Ordering::Relaxed) {
                let _ = sender.send(call);
            }
            async {
                let _ = end.await;
                login("secret")
            }
        });
        let guard = acquired(gets_a_lock(over([node])).await.mutex("job")).await;
        // For one second, a probe would reuse the login of the connection.
        sleep(Duration::from_secs(1)).await;
        hangs.store(true, Ordering::Relaxed);
        fault(&proxy);
        guard.extend(LONG_TTL).await.expect_err("no connection works");
        let mut calls = Vec::new();
        for _ in 0..5 {
            calls.push(promptly(hanging_calls.recv()).await.expect("the client exists"));
        }
        assert!(!calls[0].is_closed(), "the oldest call was cancelled");
        assert!(calls[1..4].iter().all(oneshot::Sender::is_closed), "several retries run at once");
        hangs.store(false, Ordering::Relaxed);
        until("an extension", async || guard.extend(LONG_TTL).await.is_ok()).await;
    }))
    .await;
}

#[tokio::test]
async fn panic_in_the_callback_is_one_failed_connect() {
    let server = Server::start().await;
    let calls = Arc::new(AtomicU32::new(0));
    let counter = calls.clone();
    let node = NodeConfig::new(server.address()).credentials(move || {
        let call = counter.fetch_add(1, Ordering::Relaxed);
        assert_ne!(call, 1, "an intended panic before the future exists");
        async move {
            assert_ne!(call, 2, "an intended panic in the future");
            login("secret")
        }
    });
    survives_a_reconnect(&gets_a_lock(over([node])).await, &server).await;
    assert!(calls.load(Ordering::Relaxed) >= 4);
}

/// tokio reads files and resolves host names in this pool.
#[test]
fn full_blocking_pool_does_not_delay_a_reconnect() {
    let runtime = tokio::runtime::Builder::new_current_thread().max_blocking_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let server = Server::start().await;
        let file = server.directory().join("password");
        std::fs::write(&file, "secret").expect("a writable directory");
        let address = format!("redis://locks@localhost:{}", server.port());
        let redlock = gets_a_lock(over([address]).password_file(file)).await;
        let (_ends_the_work, end) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || end.recv());
        survives_a_reconnect(&redlock, &server).await;
    });
}

#[tokio::test]
async fn own_password_of_a_node_wins_over_the_file_of_the_client() {
    let (server, member) = tokio::join!(Server::start(), only_master("CLUSTER", &[]));
    let (right, wrong) = (server.directory().join("right"), server.directory().join("wrong"));
    std::fs::write(&right, "secret").and(std::fs::write(&wrong, "other")).expect("a writable directory");
    let (tcp, socket) = (server.address(), server.socket().display().to_string());
    for node in [
        NodeConfig::new(format!("redis://locks:secret@{tcp}")),
        NodeConfig::new(format!("redis+unix://{socket}?user=locks&pass=secret")),
        NodeConfig::new(format!("redis+cluster://locks:secret@{}", member.address())),
        NodeConfig::new(&tcp).username("locks").password("secret"),
        NodeConfig::new(format!("redis://locks:outdated@{tcp}")).password_file(&right),
    ] {
        gets_a_lock(over([node]).password_file(&wrong)).await;
    }
    for address in [format!("redis://locks:@{tcp}"), format!("redis+unix://{socket}?user=locks&pass=")] {
        gets_a_lock(over([address]).password_file(&right)).await;
    }
    let error = refusal(over([format!("redis://locks:outdated@{tcp}")]).password_file(&right)).await;
    assert!(error.contains("the password_file is not used, because the address"), "{error}");
}

#[tokio::test]
async fn wrong_password_file_is_named_with_a_remedy_that_works() {
    let server = Server::start().await;
    let file = server.directory().join("password");
    let builder = over([format!("redis://locks@{}", server.address())]).password_file(&file);
    for (content, remedy) in [
        (&b""[..], "is empty: write the password into it"),
        (b"\n", "is empty: write the password into it"),
        (b"\xff\xfes\0e\0c\0r\0e\0t\0", "save it as UTF-8"),
        (b" secret\n", "whitespace before the password"),
        (b"secret\n# since May\n", "several lines"),
        (b"old-secret", "check the user name, and the password_file"),
    ] {
        std::fs::write(&file, content).expect("a writable directory");
        let error = refusal(builder.clone()).await;
        assert!(error.contains(remedy) && error.contains(&*file.to_string_lossy()), "{error}");
        assert!(
            !error.contains("address") && !error.contains("redis://") && !error.contains("secret"),
            "{error}"
        );
        std::fs::write(&file, "secret\r\n").expect("a writable directory");
        gets_a_lock(builder.clone()).await;
    }
}

#[tokio::test]
async fn password_file_works_as_editors_save_it() {
    let server = Server::start_with(&["--requirepass", "se cret"]).await;
    let file = server.directory().join("password");
    for content in ["\u{feff}se cret\r\n", "se cret\n\n", "se cret \t\n", "se cret\r\n  \r\n"] {
        std::fs::write(&file, content).expect("a writable directory");
        gets_a_lock(over([server.address()]).password_file(&file)).await;
    }
}

#[tokio::test]
async fn empty_password_file_logs_in_a_user_without_a_password() {
    let server = Server::start().await;
    let file = server.directory().join("password");
    std::fs::write(&file, "").expect("a writable directory");
    gets_a_lock(over([server.address()]).password_file(file)).await;
}

#[tokio::test]
async fn sentinel_password_is_read_from_a_file_at_each_connect() {
    let master = Server::start().await;
    let sentinel = Sentinel::start(&master, 1, PROMPT, |_, _| Vec::new()).await;
    let address = format!("redis+sentinel://locks@{}/{MASTER}", sentinel.address());
    let (of_master, of_sentinel) = (master.directory().join("master"), master.directory().join("sentinel"));
    let save = |file, password| std::fs::write(file, password).expect("a writable directory");
    save(&of_master, "secret");
    let builder = |node: NodeConfig| over([node]).password_file(&of_master);
    let node = NodeConfig::new(&address);

    let error = refusal(builder(node.clone())).await;
    let remedy = "(set sentinel_password or sentinel_password_file, or REDLOCK_SENTINEL_PASSWORD_FILE if";
    assert!(error.contains("a password is required") && error.contains(remedy), "{error}");
    let with_file = builder(node.clone()).sentinel_password_file(&of_sentinel);
    save(&of_sentinel, "");
    let error = refusal(with_file.clone()).await;
    assert!(error.contains("the sentinel_password_file") && error.contains("is empty"), "{error}");

    // A new Sentinel names its master only after two seconds.
    let own =
        builder(format!("{address}?sentinel_password=guard").into()).sentinel_password_file(&of_sentinel);
    until("the node's own password is used", async || own.clone().connect().await.is_ok()).await;
    save(&of_sentinel, "guard\n");
    let outdated = builder(format!("{address}?sentinel_password=old").into());
    let error = refusal(outdated.sentinel_password_file(&of_sentinel)).await;
    assert!(error.contains("the sentinel_password_file is not used"), "{error}");
    gets_a_lock(builder(node.sentinel_password_file(&of_sentinel))).await;
    let redlock = gets_a_lock(with_file).await;

    save(&of_sentinel, "new");
    sentinel.type_in::<()>("ACL SETUSER default resetpass >new").await.expect("the old password");
    survives_a_reconnect(&redlock, &master).await;
}

#[tokio::test]
async fn wrong_password_is_reported_but_not_shown() {
    const WRONG: &str = "hunter2";
    let cluster = Cluster::start(3).await;
    for server in &cluster.servers {
        server.type_in::<()>("CONFIG SET requirepass right").await;
    }
    let beside = cluster.addresses().into_iter().map(|address| NodeConfig::new(address).password(WRONG));
    let within = cluster.addresses().into_iter().map(|address| format!("redis://:{WRONG}@{address}"));
    let within = within.map(NodeConfig::new);
    for nodes in [beside.collect::<Vec<_>>(), within.collect()] {
        let error = promptly(Redlock::builder().nodes(nodes).connect()).await.expect_err("refused");
        for text in [format!("{error}"), format!("{error:#}"), format!("{error:?}")] {
            assert!(!text.contains(WRONG), "{text}");
            assert!(text.to_lowercase().contains("pass") || text.contains("uthentication"), "{text}");
        }
    }
    let right = cluster.addresses().into_iter().map(|address| NodeConfig::new(address).password("right"));
    let redlock = promptly(over(right).connect()).await.expect("the right password");
    released(acquired(redlock.mutex("job")).await).await.expect("the lock was held");
}
