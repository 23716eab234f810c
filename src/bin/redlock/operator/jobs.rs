//! `redlock jobs`: shows whether the periodic jobs have run.

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use clap::Args;
use futures::stream::{self, StreamExt, TryStreamExt};
use redlock_quorum::internal::{in_utc, printable, scheduled_jobs};
use redlock_quorum::{
    InspectError, JobHealth, JobHistory, Period, PeriodState, PeriodStatus, Redlock, RedlockBuilder,
};
use serde_json::{Value, json};

use crate::exit::CommandError;
use crate::json::{in_words, print_json};
use crate::messages::{print_table, shell_word, warn};
use crate::settings::ConnectionOptions;
use crate::slots::seconds_since_1970;
use crate::values::{duration, job_name};
use crate::voters::{ask_voters, connect};

pub(crate) const DEFAULT_GRACE: Duration = Duration::from_secs(3_600);

/// How many jobs are read at once. Each takes 21 commands.
const BATCH: usize = 16;

#[derive(Args)]
pub(crate) struct JobsOptions {
    /// Show only these jobs
    #[arg(value_name = "NAME", value_parser = job_name)]
    names: Vec<String>,
    /// How long after its scheduled time a job must be done, but at most ten periods. With --every, that time
    /// is the start of the period: for 1d, midnight [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    grace: Option<Duration>,
    /// Exit with 1 if a job is overdue or not found, or if that cannot be decided, and say why on the
    /// standard error. Needs names, because a job that nobody starts leaves the list
    #[arg(long)]
    check: bool,
    /// Print JSON, for other programs
    #[arg(long)]
    json: bool,
}

pub(crate) async fn jobs(
    options: &JobsOptions,
    connection: &ConnectionOptions,
) -> Result<ExitCode, CommandError> {
    if options.check && options.names.is_empty() {
        return Err(CommandError(
            "--check needs the names of the jobs, because a job that nobody starts leaves the list"
                .to_owned(),
        ));
    }
    let jobs = match read(options, connection.builder()?.read_only()).await {
        Err(CommandError(error)) if options.check => {
            let unread = |name: &String| ShownJob {
                name: name.clone(),
                history: None,
                health: Some(JobHealth::Unknown(error.clone())),
            };
            options.names.iter().map(unread).collect()
        }
        jobs => jobs?,
    };
    if options.json {
        print_json(&json!({ "jobs": jobs.iter().map(ShownJob::as_json).collect::<Vec<_>>() }));
    } else {
        print_jobs(&jobs);
    }
    if jobs.is_empty() && !options.json {
        warn("no job with --cron or --every has stored its schedule in this namespace");
    }
    // Without `--check`, the table says enough about a job that is overdue.
    for job in &jobs {
        if let Some(problem) =
            job.problem().filter(|_| options.check || !matches!(job.health, Some(JobHealth::Overdue(_))))
        {
            warn(problem);
        }
    }
    let has_failed = options.check && jobs.iter().any(|job| job.problem().is_some());
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}

async fn read(options: &JobsOptions, builder: RedlockBuilder) -> Result<Vec<ShownJob>, CommandError> {
    let redlock = connect(builder).await?;
    Ok(ask_voters(async || histories(&redlock, options).await).await?)
}

async fn histories(redlock: &Redlock, options: &JobsOptions) -> Result<Vec<ShownJob>, InspectError> {
    let is_search = options.names.is_empty();
    let names = if is_search { scheduled_jobs(redlock).await? } else { options.names.clone() };
    let read = async |name: String| {
        let history = redlock.once(&name).history().await?;
        Ok::<_, InspectError>(ShownJob::new(name, history, options.grace.unwrap_or(DEFAULT_GRACE)))
    };
    let mut jobs: Vec<ShownJob> = stream::iter(names).map(read).buffered(BATCH).try_collect().await?;
    // A record can expire after the scan.
    jobs.retain(|job| !is_search || job.history.is_some());
    Ok(jobs)
}

pub(crate) fn print_jobs(jobs: &[ShownJob]) {
    print_table(["JOB", "SCHEDULE", "LAST DONE", "LAST 10", "NEXT", ""], jobs.iter().map(ShownJob::row));
}

pub(crate) struct ShownJob {
    name: String,
    history: Option<JobHistory>,
    /// `None` if the servers have no schedule for this name.
    health: Option<JobHealth>,
}

impl ShownJob {
    pub(crate) fn new(name: String, history: Option<JobHistory>, grace: Duration) -> Self {
        let health = history.as_ref().map(|history| history.health(grace));
        ShownJob { name, history, health }
    }

    /// Returns why `--check` fails.
    pub(crate) fn problem(&self) -> Option<String> {
        let name = printable(&self.name);
        Some(match &self.health {
            None => format!(
                "the job {name} was not found: check its name and namespace. It may not have been started with --cron \
                 or --every for over a week, or since the servers have lost their data"
            ),
            Some(JobHealth::Ok) => return None,
            Some(JobHealth::Overdue(due)) => {
                format!("the job {name} is overdue: {}", lateness(self.history.as_ref()?, *due))
            }
            Some(JobHealth::Unknown(reason)) => {
                format!("it is unknown whether the job {name} has run: {reason}")
            }
        })
    }

    fn state(&self) -> &'static str {
        match self.health {
            None => "not_found",
            Some(JobHealth::Ok) => "ok",
            Some(JobHealth::Overdue(_)) => "overdue",
            Some(JobHealth::Unknown(_)) => "unknown",
        }
    }

    fn row(&self) -> [String; 6] {
        let schedule = self.history.as_ref().map(|history| printable(history.schedule()));
        let readable = self.history.as_ref().filter(|history| !history.periods().is_empty());
        let [schedule, last_done, marks, next] = [
            schedule,
            readable.map(|history| last_done(history).unwrap_or_else(|| "not in the last 10".to_owned())),
            readable.map(|history| history.periods().iter().map(|period| names_of(period).0).collect()),
            readable.and_then(|history| Some(shown_time(history, history.next_time()?))),
        ]
        .map(Option::unwrap_or_default);
        let state =
            if self.health == Some(JobHealth::Ok) { String::new() } else { self.state().replace('_', " ") };
        [shell_word(self.name.as_bytes()), schedule, last_done, marks, next, state]
    }

    pub(crate) fn as_json(&self) -> Value {
        let history = self.history.as_ref();
        let last = history.and_then(JobHistory::last_done).map(PeriodStatus::status);
        let periods = history.iter().flat_map(|history| history.periods()).map(|period| {
            let status = period.status();
            json!({
                "scheduled": in_words(Some(period.period().start())),
                "state": names_of(period).1,
                "done_since": in_words(status.done_since()),
                "done_by": status.done_by(),
                "unknown_until": in_words(status.unknown_until()),
                "lock": status.lock_name(),
                "holder": status.lock().holder(),
            })
        });
        json!({
            "name": self.name,
            "state": self.state(),
            "problem": self.problem(),
            "schedule": history.map(JobHistory::schedule),
            "last_done": in_words(last.and_then(|status| status.done_since())),
            "last_done_by": last.and_then(|status| status.done_by()),
            "next": in_words(history.and_then(JobHistory::next_time)),
            "periods": periods.collect::<Vec<_>>(),
        })
    }
}

/// Says what is known about a job that is overdue.
fn lateness(history: &JobHistory, due: Period) -> String {
    let mut text =
        format!("its run for {} is not done, and --grace is over", shown_time(history, due.start()));
    if let Some(last) = last_done(history) {
        text += &format!(". Its last success was {last}");
    }
    // The oldest, because the later ones may wait for it.
    if let Some(running) = history.periods().iter().find(|period| period.state() == PeriodState::Running) {
        let holder = printable(running.status().lock().holder().unwrap_or_default());
        text +=
            &format!(". {holder} still has the lock for {}", shown_time(history, running.period().start()));
    }
    text
}

/// Returns the mark of a period in the table, and its state in JSON.
fn names_of(period: &PeriodStatus) -> (char, &'static str) {
    match period.state() {
        PeriodState::Done => ('+', "done"),
        PeriodState::Running => ('>', "running"),
        PeriodState::NoRecord => ('-', "no_record"),
        PeriodState::Unknown => ('?', "unknown"),
    }
}

fn last_done(history: &JobHistory) -> Option<String> {
    let last = history.last_done()?;
    // A record of the first data format has neither a time nor a name.
    let time = shown_time(history, last.status().done_since().unwrap_or(last.period().start()));
    Some(match last.status().done_by() {
        Some(holder) => format!("{time} by {}", printable(holder)),
        None => time,
    })
}

/// Shows seconds only if the schedule has some.
fn shown_time(history: &JobHistory, time: SystemTime) -> String {
    let text = in_utc(seconds_since_1970(time));
    let is_full_minute =
        |period: &PeriodStatus| seconds_since_1970(period.period().start()).is_multiple_of(60);
    match text.rsplit_once(':') {
        Some((minute, _)) if history.periods().iter().all(is_full_minute) => format!("{minute} UTC"),
        _ => text,
    }
}
