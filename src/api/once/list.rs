//! Finds the jobs that have a [record of their schedule](crate::protocol::schedule).

use super::name::{lock_name, parse_job_lock};
use crate::api::lock::list::Search;
use crate::api::redlock::Redlock;
use crate::error::InspectError;
use crate::node::ScanTarget;

/// Returns the names of these jobs, sorted.
pub async fn scheduled_jobs(redlock: &Redlock) -> Result<Vec<String>, InspectError> {
    let search = Search::new(&redlock.client, &redlock.namespace);
    let (endings, _) = search.scan(ScanTarget::Schedules, b"", usize::MAX).await?;
    // The name of a slot can end with a colon, too. That leaves a colon in the name of the job, which is
    // invalid.
    let job = |ending: &Vec<u8>| parse_job_lock(&lock_name(str::from_utf8(ending).ok()?.strip_suffix(':')?));
    let mut jobs: Vec<_> = endings.iter().filter_map(job).collect();
    jobs.sort();
    Ok(jobs)
}
