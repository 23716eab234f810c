//! A check before a deployment. It rejects settings with findings, such as a list whose database applies to only one server.

use redlock_quorum::Redlock;

fn may_deploy(nodes: &str) -> bool {
    Redlock::builder().nodes(nodes).findings().is_empty()
}

#[test]
fn only_a_list_with_full_addresses_is_deployed() {
    assert!(may_deploy("redis://a/2,redis://b/2,redis://c/2"));
    assert!(!may_deploy("redis://a,b,c/2"));
    assert!(!may_deploy("rediss://a,b,c"));
}
