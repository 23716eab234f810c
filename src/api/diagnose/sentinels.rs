//! Warnings about Sentinels with which locks work, but a failover may not.
//!
//! Advice gives the consequence, and leads to the manual. It has no remedy, because editing or resetting a
//! Sentinel can lose data without the checks that the manual lists.

use crate::node::facts::SentinelFacts;

pub(super) const SEPARATE_GROUPS_ADVICE: &str = "clients that use different masters can hold the same lock: see deploy/runbook.md#warnings-about-sentinels";

pub(super) const SHARED_ID_ADVICE: &str = "unless these addresses lead to one Sentinel, a failover may lack votes: see deploy/runbook.md#warnings-about-sentinels";

const OTHER_ADDRESS_ADVICE: &str = "this is normal during a failover. If it lasts, clients cannot count this \
    Sentinel towards a majority: see deploy/runbook.md#warnings-about-sentinels";

const MASTER_DOWN_ADVICE: &str = "this is normal for a moment after an outage, or during a failover. If it \
    lasts, a failover may not happen when the master fails: see deploy/runbook.md#warnings-about-sentinels";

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
