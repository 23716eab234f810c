//! Systems that lack some socket options, such as Wine and WSL 1.

use harness::{Server, over, preload, promptly};

use crate::common::{acquired, connected, only_test, released};

const NODE: &str = "REDLOCK_TEST_NODE";

const REFUSE_ALL_OPTIONS: &[u8] = b"
#include <errno.h>
int setsockopt(void) {
    errno = ENOPROTOOPT;
    return -1;
}
";

#[tokio::test]
async fn client_without_any_socket_option_gets_a_lock() {
    let server = Server::start().await;
    let library = preload::compile("socket_options", REFUSE_ALL_OPTIONS).expect("a C compiler");
    let mut child = tokio::process::Command::from(only_test(module_path!(), "helper_takes_a_lock"));
    child.envs(preload::variables(&library)).env(NODE, server.address());
    let output = promptly(child.output()).await.expect("started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert!(server.calls("set").await > 0);
}

#[tokio::test]
#[ignore = "a child process of another test"]
async fn helper_takes_a_lock() {
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.set_nodelay(true).expect_err("the library is loaded");
    let redlock = connected(over([std::env::var(NODE).expect("set by the parent")])).await;
    released(acquired(redlock.mutex("job")).await).await.expect("the lock was held");
}
