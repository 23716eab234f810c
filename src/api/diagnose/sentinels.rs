//! Warnings about Sentinels with which locks work, but a failover may not.

use crate::node::facts::SentinelFacts;

/// A copy that keeps `known-sentinel` can count itself twice, so that clients need a larger majority.
pub(super) const SHARED_ID_ADVICE: &str = "if these addresses lead to one Sentinel, list only one of them. \
    If sentinel.conf was copied, a failover may lack votes: stop one copy at a time, remove the lines \
    `sentinel myid` and `sentinel known-sentinel` from its file, and start it again";

const OTHER_ADDRESS_ADVICE: &str = "this is normal during a failover. If it lasts, clients cannot count this \
    Sentinel towards a majority: stop it, write the majority's address in its line `sentinel monitor`, and start \
    it again";

const MASTER_DOWN_ADVICE: &str = "this is normal for a moment after an outage, or during a failover. If it \
    lasts, a failover may not happen when the master fails: check this Sentinel's auth-pass, auth-user and \
    tls-replication, and its network path to the master";

/// Returns a warning and advice for each Sentinel that disagrees about the `master`, which a majority has
/// confirmed.
pub(super) fn dissent(
    sentinels: &SentinelFacts,
    master: &str,
    master_answers: bool,
) -> Vec<(String, &'static str)> {
    let mut warnings = Vec::new();
    for opinion in &sentinels.opinions {
        let sentinel = &opinion.sentinel;
        let names_master = opinion.master == master;
        if names_master && opinion.is_master_down && master_answers {
            let what = format!(
                "Sentinel {sentinel} currently considers the master {master} down, although it answers this client"
            );
            warnings.push((what, MASTER_DOWN_ADVICE));
        }
        // Separate groups are an error of their own, which shows these addresses.
        if !names_master && sentinels.separate_groups.is_none() {
            let named = &opinion.master;
            let what = format!(
                "Sentinel {sentinel} currently names {named} as the master, but the majority names {master}"
            );
            warnings.push((what, OTHER_ADDRESS_ADVICE));
        }
    }
    warnings
}
