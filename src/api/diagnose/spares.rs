//! Warnings that no Sentinel or replica is spare: locks work, but the next failure can stop them.
//!
//! They appear only where the operator evidently wants a failover. Their absence proves little, because the
//! replies do not show, for example, the settings of a replica. So no message says how many failures a node
//! survives. As in `sentinels.rs`, the remedies are only in the manual.

use std::collections::BTreeSet;

use crate::node::facts::{SentinelFacts, SentinelOpinion, ServerInfo};

pub(super) const SENTINEL_ADVICE: &str = "if this lasts, a failover may not happen, and the next failure of a \
    Sentinel can stop all locks on this node: see deploy/runbook.md#warnings-about-sentinels";

pub(super) const REPLICA_ADVICE: &str = "this is normal for a moment after a failover or a restart. If it \
    lasts, a failure of the master stops all locks on this node: see deploy/runbook.md#warnings-about-sentinels";

/// A single Sentinel is for development.
pub(super) fn wants_failover(sentinels: &SentinelFacts) -> bool {
    group_size(sentinels) >= 2
}

fn group_size(sentinels: &SentinelFacts) -> usize {
    largest(sentinels, |opinion| opinion.group.size).max(sentinels.listed)
}

fn largest(sentinels: &SentinelFacts, value: impl Fn(&SentinelOpinion) -> usize) -> usize {
    sentinels.opinions.iter().map(value).max().unwrap_or(0)
}

/// Returns a warning if a failover would leave no master that accepts locks.
pub(super) fn of_replicas(master: &str, info: &ServerInfo) -> Option<String> {
    let cause = match info.replicas? {
        _ if info.other_role().is_some() => return None,
        0 => "has no replica",
        1 if info.needs_replica => "has only one replica, and min-replicas-to-write needs it",
        _ => return None,
    };
    Some(format!("no replica is spare: the master {master} {cause}"))
}

/// If no Sentinel is spare, returns a warning for each cause.
pub(super) fn of_sentinels(sentinels: &SentinelFacts) -> Vec<String> {
    // Separate groups are an error of their own, and their numbers cannot be combined.
    if !wants_failover(sentinels) || sentinels.separate_groups.is_some() || sentinels.opinions.is_empty() {
        return Vec::new();
    }
    let size = group_size(sentinels);
    let majority = size / 2 + 1;
    let needed = largest(sentinels, |opinion| opinion.group.quorum).max(majority);
    // The best view counts, because a Sentinel that has just started may not know the others yet.
    let alive = largest(sentinels, |opinion| opinion.group.size.saturating_sub(opinion.group.down.len()));
    let alive = alive.min(size.saturating_sub(sentinels.silent.len()));
    if alive > needed {
        return Vec::new();
    }

    let mut causes = Vec::new();
    if alive < size {
        causes.extend(not_answering(sentinels));
        causes.extend(considered_down(sentinels));
        causes.extend(not_acquainted(sentinels));
    }
    for SentinelOpinion { sentinel, group, .. } in &sentinels.opinions {
        if group.quorum > majority && group.quorum >= alive {
            causes.push(format!(
                "Sentinel {sentinel} has a quorum of {}, but a majority is {majority}",
                group.quorum
            ));
        }
    }
    // A shared id has a warning of its own.
    if size == 2 && sentinels.shared_ids.is_empty() {
        causes.push("there are only two Sentinels".to_owned());
    }
    let count = format!("{alive} of {size} available, {needed} needed");
    causes.iter().map(|cause| format!("no Sentinel is spare ({count}): {cause}")).collect()
}

fn not_answering(sentinels: &SentinelFacts) -> impl Iterator<Item = String> {
    sentinels
        .silent
        .iter()
        .map(|(sentinel, reason)| format!("Sentinel {sentinel} does not answer ({reason})"))
}

/// Names the Sentinels that others consider down, except for those that [`not_answering`] names.
fn considered_down(sentinels: &SentinelFacts) -> Vec<String> {
    let mut causes = Vec::new();
    for SentinelOpinion { sentinel, group, .. } in &sentinels.opinions {
        let (mut answering, mut gone) = (Vec::new(), Vec::new());
        for (id, address) in &group.down {
            match sentinels.opinions.iter().find(|other| other.id == *id) {
                Some(other) => answering.push(other.sentinel.as_str()),
                None => gone.push(address.as_str()),
            }
        }
        if !answering.is_empty() {
            let answering = answering.join(", ");
            causes.push(format!(
                "Sentinel {sentinel} considers peers down that answer this client: {answering}"
            ));
        }
        // A listed host name cannot be compared with an announced IP address, so the numbers decide first.
        if gone.len() > sentinels.silent.len() {
            gone.retain(|address| sentinels.silent.iter().all(|(listed, _)| listed != address));
            causes.push(format!("Sentinel {sentinel} still counts peers that are down: {}", gone.join(", ")));
        }
    }
    causes
}

/// Sentinels find each other through their master, so they stay strangers if it rejects them.
fn not_acquainted(sentinels: &SentinelFacts) -> Option<String> {
    let ids: BTreeSet<_> = sentinels.opinions.iter().map(|opinion| &opinion.id).collect();
    let addresses: Vec<_> = sentinels.opinions.iter().map(|opinion| opinion.sentinel.as_str()).collect();
    (largest(sentinels, |opinion| opinion.group.size) < ids.len())
        .then(|| format!("the Sentinels {} do not all know each other", addresses.join(", ")))
}
