//! The ACL permissions that deploy/runbook.md gives to Sentinels and replicas.

use futures::future::join_all;
use harness::sentinels::{MASTER, Sentinel, Watched};
use harness::{Server, soon, until_within};

use super::{FAILOVER, connect};
use crate::repository::tidy::read;

/// Returns the first code span after these words that grants a command.
fn documented_permissions(after: &str) -> String {
    let page = read("deploy/runbook.md");
    let (_, rest) = page.split_once(after).expect("these words in the page");
    let mut code_spans = rest.split('`').skip(1).step_by(2);
    code_spans.find(|span| span.contains('+')).expect("a list of permissions").to_owned()
}

async fn restricted_server() -> Server {
    let server = Server::start_with(&["--masteruser", "replica", "--masterauth", "secret"]).await;
    for (user, words) in [("sentinel", "the Sentinels need one"), ("replica", "a `masteruser` that has")] {
        let permissions = documented_permissions(words);
        server.type_in::<()>(&format!("ACL SETUSER {user} on >secret {permissions}")).await;
    }
    // Otherwise, a Sentinel whose login fails would have all permissions.
    server.type_in::<()>("ACL SETUSER default off").await;
    server
}

#[tokio::test]
async fn documented_permissions_suffice_for_a_failover() {
    let (master, replica) = tokio::join!(restricted_server(), restricted_server());
    replica.follow(&master).await;
    let settings = [
        format!("sentinel monitor {MASTER} 127.0.0.1 {} 2", master.port()),
        format!("sentinel auth-user {MASTER} sentinel"),
        format!("sentinel auth-pass {MASTER} secret"),
        format!("sentinel down-after-milliseconds {MASTER} 5000"),
        // By default, the Sentinels repeat an election without a winner only after six minutes.
        format!("sentinel failover-timeout {MASTER} 10000"),
    ];
    let sentinels = join_all((0..3).map(|_| Sentinel::start_with(&settings, |_, _| Vec::new()))).await;
    let mut watched = Watched { master, replica, sentinels };
    watched.is_known().await;
    let redlock = connect(watched.address()).await;

    watched.master.kill();
    // Do not poll the replica itself: a Sentinel closes the connections of a server that it promotes.
    let replica = watched.replica.address();
    let is_promoted = async || redlock.diagnose().await.nodes()[0].master() == Some(&*replica);
    until_within(FAILOVER * 2, "the replica is promoted", is_promoted).await;
    let _guard = soon(FAILOVER, redlock.mutex("job").acquire()).await.expect("the new master grants it");
}
