//! Connects to the lock servers, and explains why they do not give a lock.

use std::cell::RefCell;
use std::future::pending;
use std::io::IsTerminal;
use std::pin::pin;
use std::time::{Duration, Instant};

use futures::future::join;
use redlock_quorum::internal::start_client;
use redlock_quorum::{
    ConnectError, Diagnosis, InspectError, NodeDiagnosis, NodeReport, Redlock, RedlockBuilder, Report,
    Severity,
};
use tokio::time::{sleep, timeout, timeout_at};

use crate::ProgramOptions;
use crate::messages::warn;

/// A server that is being restarted answers again after some seconds. Schedules do not start the program again so soon.
pub(crate) const CONNECT_FOR: Duration = Duration::from_secs(10);

/// Longer than `connect` waits for new servers. Cron sends a mail for each message.
const CONNECT_SILENTLY_FOR: Duration = Duration::from_secs(4);

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_millis(250);

/// Even with a shorter time limit, one attempt can take this long. Without it, nothing is known about the servers.
const FIRST_ATTEMPT: Duration = Duration::from_secs(1);

/// How long this command waits for a lock. This includes the time to connect.
#[derive(Clone, Copy)]
pub(crate) enum TimeLimit {
    /// Only one attempt.
    Once,
    Until(Instant),
    Never,
}

impl TimeLimit {
    /// The time limit of a command that was started at this time.
    pub(crate) fn of(wait: Option<Duration>, started: Instant) -> Self {
        match wait {
            Some(Duration::ZERO) => TimeLimit::Once,
            Some(wait) => started.checked_add(wait).map_or(TimeLimit::Never, TimeLimit::Until),
            None => TimeLimit::Never,
        }
    }

    /// Returns how long a request for a lock can still wait. Zero means that it must not wait.
    pub(crate) fn left(self) -> Duration {
        match self {
            TimeLimit::Once => Duration::ZERO,
            // A request needs some time to find out who has the lock.
            TimeLimit::Until(end) => end.saturating_duration_since(Instant::now()).max(PAUSE),
            TimeLimit::Never => Duration::MAX,
        }
    }
}

/// Connects to the servers. If too few answer, tries again for a while.
pub(crate) async fn connect(
    builder: &RedlockBuilder,
    limit: TimeLimit,
    verbose: bool,
) -> Result<Redlock, ConnectError> {
    let now = Instant::now();
    let end = match limit {
        TimeLimit::Once => return attempt(builder, verbose).await,
        TimeLimit::Never => return try_until(now + CONNECT_FOR, builder, verbose).await,
        TimeLimit::Until(end) => end,
    };
    let attempts = try_until(end.min(now + CONNECT_FOR), builder, verbose);
    match timeout_at(end.max(now + FIRST_ATTEMPT).into(), attempts).await {
        Ok(result) => result,
        // The servers are slow, or cannot vote yet. The request for the lock finds out the reason.
        Err(_) => builder.clone().connect_lazy(),
    }
}

async fn try_until(end: Instant, builder: &RedlockBuilder, verbose: bool) -> Result<Redlock, ConnectError> {
    let tells_at_once = verbose || std::io::stderr().is_terminal();
    let last_error = RefCell::new(None);
    let tell = |error: &ConnectError| {
        let left = end.saturating_duration_since(Instant::now());
        warn(format_args!("{error}; tries again for {left:.0?}"));
    };
    let attempts = async {
        loop {
            match attempt(builder, verbose).await {
                Err(error @ ConnectError::NoQuorum { .. }) if Instant::now() + PAUSE < end => {
                    if tells_at_once && last_error.borrow().is_none() {
                        tell(&error);
                    }
                    last_error.replace(Some(error));
                    sleep(PAUSE).await;
                }
                result => return result,
            }
        }
    };
    let mut attempts = pin!(attempts);
    if let Ok(result) = timeout(CONNECT_SILENTLY_FOR, &mut attempts).await {
        return result;
    }
    match &*last_error.borrow() {
        Some(_) if tells_at_once => {}
        Some(error) => tell(error),
        None => warn("still connects, because too few servers have replied or can vote"),
    }
    attempts.await
}

/// Also waits until new servers can vote. With `verbose`, explains this wait.
async fn attempt(builder: &RedlockBuilder, verbose: bool) -> Result<Redlock, ConnectError> {
    let (redlock, ready) = start_client(builder.clone())?;
    let explain = async {
        sleep(PAUSE).await;
        let diagnosis = redlock.diagnose().await;
        if time_to_quorum(&diagnosis).is_some() {
            explain_missing_quorum(&diagnosis);
        }
        pending().await
    };
    tokio::select! {
        biased;
        result = ready => result?,
        never = explain, if verbose => never,
    }
    Ok(redlock)
}

/// Asks the servers. If too few can vote yet, says so, waits for them, and asks once more. Without `INFO`, each new client finds them so.
pub(crate) async fn ask_voters<T>(ask: impl AsyncFn() -> Result<T, InspectError>) -> Result<T, InspectError> {
    let result = ask().await;
    let Err(InspectError::NoQuorum(report)) = &result else { return result };
    let Some(wait) = time_to_enough_votes(report) else { return result };
    warn(format_args!("waits {wait:.1?}, because too few servers can vote yet: {report}"));
    // The other servers were connected a moment later, and should be in the answer, too.
    sleep(wait + PAUSE).await;
    ask().await
}

/// Returns `None` if waiting is not enough.
fn time_to_enough_votes(report: &Report) -> Option<Duration> {
    let voting = report.nodes().len() - report.unknown();
    let mut ready_in: Vec<_> = report.nodes().iter().filter_map(NodeReport::ready_in).collect();
    ready_in.sort_unstable();
    ready_in.get(report.majority().checked_sub(voting + 1)?).copied()
}

/// How long a command waits for a lock before it tells problems of the servers, and how often it looks again.
const SILENT_FOR: Duration = Duration::from_secs(3);

/// Waits for the result of `run`. Prints which servers can never vote, and why no lock is available while the program has not started.
/// With `verbose`, also prints at once why no lock is available yet.
pub(crate) async fn explain<T>(
    redlock: &Redlock,
    program: &ProgramOptions,
    limit: TimeLimit,
    is_fenced: bool,
    run: impl Future<Output = T>,
) -> T {
    let later = async {
        let mut told = String::new();
        // The time to connect counts, but the first attempt needs a moment.
        sleep(SILENT_FOR.saturating_sub(program.started.elapsed()).max(PAUSE)).await;
        while !program.has_started.get() {
            let why = why_it_waits(&redlock.diagnose().await, is_fenced);
            if let Some(why) = why.filter(|why| *why != told && !program.has_started.get()) {
                warn(format_args!("still waits, because {why}"));
                told = why;
            }
            sleep(SILENT_FOR).await;
        }
        pending::<()>().await;
    };
    let start = async {
        let explained = explain_start(redlock, program.verbose);
        match limit {
            // A server that hangs must not delay the end of the command.
            TimeLimit::Until(_) => _ = timeout(limit.left(), explained).await,
            TimeLimit::Once | TimeLimit::Never => explained.await,
        }
    };
    tokio::select! {
        biased;
        (result, ()) = join(run, start) => result,
        () = later => unreachable!("it waits forever"),
    }
}

/// Returns `None` unless the servers are the reason.
fn why_it_waits(diagnosis: &Diagnosis, is_fenced: bool) -> Option<String> {
    match diagnosis.voting_for_elections().filter(|_| is_fenced) {
        Some(voting) if voting < diagnosis.majority() => {
            let reason =
                |node: &NodeDiagnosis| Some(format!("{}: {}", node.address(), node.election_trouble()?));
            let reasons: Vec<_> = diagnosis.nodes().iter().filter_map(reason).collect();
            Some(format!("too few servers can vote for fenced locks: {}", reasons.join("; ")))
        }
        None if diagnosis.voting() < diagnosis.majority() => {
            Some(format!("too few servers can vote: {}", reasons(diagnosis)))
        }
        _ => None,
    }
}

async fn explain_start(redlock: &Redlock, verbose: bool) {
    let diagnosis = redlock.diagnose().await;
    let missing = missing(&diagnosis);
    for finding in diagnosis.findings().iter().filter(|finding| finding.severity() == Severity::Error) {
        if let Some(node) = missing.iter().find(|node| finding.node() == Some(node.address())) {
            warn(format_args!("{}: {}: {}", node.address(), finding.what(), finding.advice()));
        }
    }
    if verbose && diagnosis.voting() < diagnosis.majority() {
        explain_missing_quorum(&diagnosis);
    }
}

/// Returns `None` if a quorum can vote, or if waiting is not enough.
fn time_to_quorum(diagnosis: &Diagnosis) -> Option<Duration> {
    let mut ready_in: Vec<_> = diagnosis.nodes().iter().filter_map(NodeDiagnosis::ready_in).collect();
    ready_in.sort_unstable();
    ready_in.get(diagnosis.majority().checked_sub(diagnosis.voting() + 1)?).copied()
}

fn explain_missing_quorum(diagnosis: &Diagnosis) {
    let time = time_to_quorum(diagnosis).map(|time| format!(" for the next {time:.1?}")).unwrap_or_default();
    let reasons = reasons(diagnosis);
    warn(format_args!("no lock is available{time}, because too few servers can vote: {reasons}"));
}

fn missing(diagnosis: &Diagnosis) -> Vec<&NodeDiagnosis> {
    diagnosis.nodes().iter().filter(|node| !node.can_vote()).collect()
}

/// Returns why each of the other servers cannot vote.
fn reasons(diagnosis: &Diagnosis) -> String {
    let missing = missing(diagnosis);
    let reasons = missing.iter().map(|node| {
        let reason = node.waits_because().or(node.trouble()).unwrap_or("may have lost locks");
        format!("{} {reason}", node.address())
    });
    reasons.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The server was down for a while after the start.
    #[test]
    fn time_to_connect_is_a_part_of_the_time_limit() {
        let started =
            Instant::now().checked_sub(Duration::from_secs(6)).expect("the machine runs for longer");
        let left = TimeLimit::of(Some(Duration::from_secs(8)), started).left();
        assert!(left <= Duration::from_secs(2), "{left:?}");
        assert_eq!(TimeLimit::of(Some(Duration::from_secs(5)), started).left(), PAUSE);
        assert_eq!(TimeLimit::of(Some(Duration::ZERO), started).left(), Duration::ZERO);
        assert_eq!(TimeLimit::of(Some(Duration::MAX), started).left(), Duration::MAX);
    }
}
