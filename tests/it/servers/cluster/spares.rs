//! The warning that the master of a single vote has no replica.

use harness::cluster::RedisCluster;
use harness::until;

use super::{DOWN_AFTER, connect};
use crate::servers::sentinel::warnings;

#[tokio::test]
async fn extra_lengthy_missing_replica_is_named_only_beside_others_with_one_vote() {
    let mut cluster = RedisCluster::start(3, DOWN_AFTER * 3).await;
    // A member lists a replica only after it has replicated something.
    for master in &cluster.masters {
        master.type_in::<()>("CONFIG SET repl-ping-replica-period 1").await;
    }
    let one = connect(&cluster.address()).await;
    warnings(&one, []).await;

    // The only vote is on the first master, and so is one of three.
    cluster.replicas[0].kill();
    warnings(&one, [&format!("the master {} has no replica", cluster.masters[0].address())]).await;

    cluster.masters[0].delete("{redlock}#votes").await;
    let three = connect(&format!("{}?votes=3", cluster.address())).await;
    until("three votes", async || three.diagnose().await.voting() == 3).await;
    let diagnosis = three.diagnose().await.to_string();
    assert!(!diagnosis.contains("spare"), "{diagnosis}");

    for replica in &mut cluster.replicas[1..] {
        replica.kill();
    }
    warnings(&one, []).await;
}
