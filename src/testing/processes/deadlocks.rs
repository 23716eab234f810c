//! Finds cycles of waits.
//!
//! A process that holds one lock and waits for another may do so in independent futures. So a hold
//! is *linked* to a wait only with [`Evidence`] that its release needs the end of that wait. A cycle of
//! certain links fails as soon as it has lasted too long. The owner of a guard is unknown, so a cycle with
//! guards is judged by its end: if a holder ends it, it was no deadlock.

use std::collections::BTreeMap;
use std::time::Duration;

use super::locks::{Call, CallId, Changes, Hold, Locks, Millis};
use crate::node::backend::Mode;

const DEFAULT_MAX: Millis = 10_000;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Evidence {
    /// The task that waits has received the guard.
    Possible,
    /// It did so before the call, and seems to do one thing at a time. Or the work of the guard waits.
    Likely,
    /// The work of `run` waits, or the call has a part of its set.
    Certain,
}

pub(super) struct Deadlocks {
    pub(super) max: Millis,
    /// The report of a cycle that is a deadlock unless the guard belongs to another future.
    pub(super) suspicion: Option<String>,
    /// By [`Evidence`]: the waits in cycles whose links have at least this much.
    cycles: [Cycle; 3],
    /// By process, at the last check. A paused process is a part of no cycle.
    active: Vec<bool>,
}

type Cycle = BTreeMap<CallId, Member>;

struct Member {
    since: Millis,
    /// The calls whose holds are linked to this wait.
    keeps: Vec<CallId>,
    /// It waits for a hold that is linked to the wait of another task.
    is_mutual: bool,
    /// The wait began as soon as its task had received one of these holds. For a permit, that is usual.
    follows_at_once: bool,
    /// A candidate waits for as long as the leader lives. A task that waits for its own permits has usually
    /// passed them to workers.
    may_be_endless: bool,
    text: String,
}

impl Default for Deadlocks {
    fn default() -> Self {
        Deadlocks { max: DEFAULT_MAX, suspicion: None, cycles: Default::default(), active: Vec::new() }
    }
}

impl Deadlocks {
    /// Returns a line for the timeline if a likely cycle has formed, and a report if one is a deadlock.
    pub(super) fn check(
        &mut self,
        locks: &mut Locks,
        now: Millis,
        active: Vec<bool>,
    ) -> (Option<String>, Option<String>) {
        let (mut note, mut timed_out) = (None, None);
        if let Some(changes) = locks.changes.take().or_else(|| (active != self.active).then(Changes::default))
        {
            self.active = active;
            timed_out = self.judge_timeouts(&changes, now);
            note = self.update_cycles(locks, now);
        }
        (note, timed_out.or_else(|| self.report(Evidence::Certain, now, |_, _| true)))
    }

    fn update_cycles(&mut self, locks: &Locks, now: Millis) -> Option<String> {
        let (mut note, mut may_exist) = (None, true);
        for evidence in [Evidence::Possible, Evidence::Likely, Evidence::Certain] {
            let mut cycle =
                if may_exist { find_cycle(locks, evidence, now, &self.active) } else { Cycle::new() };
            may_exist = !cycle.is_empty();
            let before = &mut self.cycles[evidence as usize];
            if evidence == Evidence::Likely && cycle.keys().any(|id| !before.contains_key(id)) {
                let texts: Vec<_> = cycle.values().map(|member| &*member.text).collect();
                note = Some(format!("cycle of waits: {}", texts.join("; ")));
            }
            cycle
                .iter_mut()
                .for_each(|(id, member)| member.since = before.get(id).map_or(now, |old| old.since));
            *before = cycle;
        }
        note
    }

    /// Returns a report if a wait in a cycle of guards has given up, and two signs suggest that nothing else
    /// could have ended the cycle.
    fn judge_timeouts(&mut self, changes: &Changes, now: Millis) -> Option<String> {
        let with_signs = |evidence, needed| {
            self.report(evidence, now, |id, member| {
                let releases = member.keeps.iter().any(|hold| changes.released.contains(hold));
                let signs =
                    [evidence == Evidence::Likely, member.is_mutual, member.follows_at_once, releases];
                changes.given_up.contains(id) && signs.into_iter().filter(|sign| *sign).count() >= needed
            })
        };
        let deadlock = with_signs(Evidence::Likely, 2).or_else(|| with_signs(Evidence::Possible, 2));
        let suspicion = with_signs(Evidence::Likely, 1);
        self.suspicion = self.suspicion.take().or(suspicion);
        deadlock
    }

    /// Returns a report if the history ends in a deadlock.
    pub(super) fn unresolved(&self, now: Millis) -> Option<String> {
        self.report(Evidence::Likely, now, |_, member| !member.may_be_endless)
    }

    fn report(
        &self,
        evidence: Evidence,
        now: Millis,
        is_proof: impl Fn(&CallId, &Member) -> bool,
    ) -> Option<String> {
        let cycle = &self.cycles[evidence as usize];
        let (_, proof) =
            cycle.iter().find(|(id, member)| now - member.since > self.max && is_proof(id, member))?;
        let members: String = cycle.values().map(|member| format!("\n  {}", member.text)).collect();
        Some(format!(
            "deadlock: only a timeout can end this cycle of waits, which began at {:?}{members}\n  \
             Take locks in one order or with mutex_all, and none twice. If your program breaks deadlocks with a timeout above {:?}, call \
             simulation.max_deadlock.",
            Duration::from_millis(proof.since),
            Duration::from_millis(self.max),
        ))
    }
}

fn link(hold: &Hold, call: &Call) -> Option<Evidence> {
    let id = hold.request.id;
    let is_inside = call.inside.contains(&id);
    if hold.is_gate || call.waits_for.is_none() {
        None
    } else if id == call.request.id || is_inside && hold.has_work {
        Some(Evidence::Certain)
    } else if hold.has_work || hold.guard_work > 0 && !is_inside {
        None
    } else if is_inside {
        Some(Evidence::Likely)
    } else if hold.request.task != call.request.task {
        None
    } else {
        Some(if call.follows.contains(&id) { Evidence::Likely } else { Evidence::Possible })
    }
}

/// Removes waits until each remaining one is blocked by the others, and blocks one of them.
fn find_cycle(locks: &Locks, evidence: Evidence, now: Millis, active: &[bool]) -> Cycle {
    let kept_by = |call: &Call| -> Vec<&Hold> {
        locks.holds.iter().filter(|hold| link(hold, call) >= Some(evidence)).collect()
    };
    let calls = locks.calls.values().filter(|call| call.waits_for.is_some() && active[call.request.task.0]);
    let mut waits: Vec<_> = calls.map(|call| (call, kept_by(call))).collect();
    // Most waits keep nothing. Such a wait matters only as a writer in the way of another one.
    let keepers: Vec<&Call> =
        waits.iter().filter(|(_, kept)| !kept.is_empty()).map(|(call, _)| *call).collect();
    waits.retain(|(call, kept)| !kept.is_empty() || keepers.iter().any(|keeper| keeper.is_behind(call)));
    loop {
        let is_kept =
            |hold: &Hold| waits.iter().any(|(_, kept)| kept.iter().any(|other| std::ptr::eq(*other, hold)));
        let stuck: Vec<_> = locks.holds.iter().filter(|hold| is_kept(hold)).collect();
        let is_blocked = |call: &Call| {
            stuck.iter().filter(|hold| call.conflicts_with(hold)).count() >= call.request.permits.unwrap_or(1)
                || waits.iter().any(|(other, _)| call.is_behind(other))
        };
        let remaining = waits.iter().filter(|(call, kept)| {
            is_blocked(call)
                && waits.iter().any(|(other, _)| {
                    other.is_behind(call) || kept.iter().any(|hold| other.conflicts_with(hold))
                })
        });
        let remaining: Vec<_> = remaining.cloned().collect();
        if remaining.len() == waits.len() {
            break;
        }
        waits = remaining;
    }
    let member = |(call, kept): &(&Call, Vec<&Hold>)| {
        let holds: Vec<_> = kept.iter().map(|hold| hold.describe()).collect();
        let holds =
            if holds.is_empty() { String::new() } else { format!("holds {}, and ", holds.join(" and ")) };
        let mut others = waits.iter().filter(|(other, _)| other.request.task != call.request.task);
        let is_mutual = others
            .any(|(other, kept)| call.is_behind(other) || kept.iter().any(|hold| call.conflicts_with(hold)));
        let obstacle = locks.obstacle(call).unwrap_or_default();
        let member = Member {
            since: now,
            keeps: kept.iter().map(|hold| hold.request.id).collect(),
            is_mutual,
            follows_at_once: call.request.permits.is_none()
                && kept.iter().any(|hold| call.follows_at_once.contains(&hold.request.id)),
            may_be_endless: call.request.mode == Mode::Lead || (call.request.permits.is_some() && !is_mutual),
            text: format!("{} {holds}waits for {}{obstacle}", call.request.process, call.describe()),
        };
        (call.request.id, member)
    };
    waits.iter().map(member).collect()
}
