//! Connecting from the settings of the crate `redis`.

use std::time::Duration;

use harness::{Server, over, promptly};
use redis::io::tcp::TcpSettings;
use redis::io::tcp::socket2::TcpKeepalive;
use redis::{Client, ConnectionAddr, ConnectionInfo, IntoConnectionInfo, RedisConnectionInfo};
use redlock_quorum::{ConnectError, NodeConfig, Redlock};

fn info(address: ConnectionAddr) -> ConnectionInfo {
    address.into_connection_info().expect("any address")
}

fn with_tls(insecure: bool) -> ConnectionInfo {
    info(ConnectionAddr::TcpTls { host: "localhost".to_owned(), port: 6380, insecure, tls_params: None })
}

#[tokio::test]
async fn client_keeps_its_address_login_and_database() {
    let server = Server::start().await;
    server.type_in::<()>("ACL SETUSER app on >p@ss,w%40rd/?# ~* &* +@all").await;
    server.type_in::<()>("ACL SETUSER default -set").await;
    let login = RedisConnectionInfo::default().set_username("app").set_password("p@ss,w%40rd/?#").set_db(2);
    let socket = server.directory().join("a b,c?%41#@.sock");
    std::os::unix::fs::symlink(server.socket(), &socket).expect("a writable directory");
    for address in [ConnectionAddr::Tcp("127.0.0.1".to_owned(), server.port()), ConnectionAddr::Unix(socket)]
    {
        let client = Client::open(info(address.clone()).set_redis_settings(login.clone())).expect("valid");
        let redlock = promptly(over([&client]).connect()).await.expect("the same login");
        assert_eq!(redlock.diagnose().await.nodes()[0].address(), address.to_string());
        let guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
        let mut connection = harness::patient_connection(&client).await.expect("reachable");
        let exists = redis::cmd("EXISTS").arg("redlock:job").query_async::<bool>(&mut connection).await;
        assert!(exists.expect("a reply"), "not in database 2");
        guard.release().await.expect("held");
    }
}

#[test]
fn tls_and_ipv6_become_the_same_address() {
    let ipv6 = info(ConnectionAddr::Tcp("::1".to_owned(), 7000));
    for (info, address) in [(with_tls(false), "rediss://localhost:6380"), (ipv6, "redis://[::1]:7000")] {
        assert_eq!(
            format!("{:?}", NodeConfig::from(info)),
            format!("{:?}", NodeConfig::new(address).database(0))
        );
    }
}

/// Without a runtime, so that a missing check does not connect.
#[test]
fn setting_that_cannot_be_carried_over_is_refused_by_name() {
    let tcp = |settings| info(ConnectionAddr::Tcp("localhost".to_owned(), 6379)).set_tcp_settings(settings);
    for (info, name) in [
        (with_tls(true), "insecure"),
        (tcp(TcpSettings::default().set_keepalive(TcpKeepalive::new())), "keepalive"),
        (tcp(TcpSettings::default().set_linger_time(Duration::ZERO)), "linger_time"),
        #[cfg(target_os = "linux")]
        (tcp(TcpSettings::default().set_user_timeout(Duration::ZERO)), "user_timeout"),
        (info(ConnectionAddr::Unix("redis.sock".into())), "addr"),
        (info(ConnectionAddr::Tcp(":secret@localhost".to_owned(), 6379)), "host"),
    ] {
        let builder = Redlock::builder().nodes(info);
        let shown = format!("{builder:?}");
        let Err(ConnectError::Settings(error)) = builder.connect_lazy() else { panic!("{name} is accepted") };
        assert_eq!(error.field(), name);
        assert!(!format!("{shown} {error}").contains("secret"), "{shown} {error}");
    }
}
