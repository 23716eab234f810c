//! The names of the locks and records of a job. They are part of the data format, so they cannot change.

const LOCK_PREFIX: &str = "once:";

/// A colon separates the job from the slot, so the name of the job must not contain one.
pub(crate) fn escaped(job: &str) -> String {
    job.replace('%', "%25").replace(':', "%3A")
}

pub(crate) fn with_slot(job: &str, slot: &str) -> String {
    format!("{}:{slot}", escaped(job))
}

/// `name` comes from [`with_slot`], or from [`escaped`] for the lock that all slots share.
pub(crate) fn lock_name(name: &str) -> String {
    format!("{LOCK_PREFIX}{name}")
}

/// Returns the job whose slots share this lock.
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
pub fn parse_job_lock(lock: &str) -> Option<String> {
    unescaped(lock.strip_prefix(LOCK_PREFIX)?)
}

/// Returns the job and the slot that have this lock.
#[cfg_attr(not(feature = "cli"), allow(unreachable_pub))]
pub fn parse_slot_lock(lock: &str) -> Option<(String, &str)> {
    let (job, slot) = lock.strip_prefix(LOCK_PREFIX)?.split_once(':')?;
    if slot.is_empty() {
        return None;
    }
    Some((unescaped(job)?, slot))
}

fn unescaped(name: &str) -> Option<String> {
    let job = name.replace("%3A", ":").replace("%25", "%");
    // `once:50%` is an ordinary lock: that of the job `50%` is `once:50%25`.
    (escaped(&job) == name).then_some(job)
}
