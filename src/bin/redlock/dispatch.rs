//! Calls the code of each verb, with the client that it needs.

use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use futures::future::join_all;
use redlock_quorum::internal::{printable, start_client};
use redlock_quorum::{AcquireError, AnyLock, ConnectError, LockHandle, Once, RestartProtection, RunError};

use crate::child::{Ended, Variables};
use crate::connect::{TimeLimit, connect};
use crate::exit::{CommandError, EXIT_STOPPED};
use crate::json::{diagnosis_as_json, print_json};
use crate::launch::{IfUnreachable, ProgramOptions};
use crate::messages::{print, warn};
use crate::options::{Options, Verb};
use crate::values::is_unexpanded;
use crate::{list, operator, permits, status};

pub(crate) async fn execute(mut options: Options) -> Result<ExitCode, CommandError> {
    if let Verb::Status { name, escaped, .. } | Verb::Release { name, escaped, .. } = &mut options.verb {
        *name = name.take().or(escaped.take());
    }
    let mut builder = options.connection.builder()?;
    if matches!(options.verb, Verb::Status { .. } | Verb::List { .. }) {
        builder = builder.read_only();
    }
    // Without a name, `status` shows the findings itself.
    if !matches!(options.verb, Verb::Status { name: None, .. }) {
        for finding in builder.findings() {
            warn(format_args!("{}: {}", finding.what(), finding.advice()));
        }
    }
    // `release` acquires nothing, and a server that may have lost keys can still show and delete those that it has. During a wait for
    // its vote, a healthy successor could get the lock.
    if matches!(options.verb, Verb::Release { .. }) {
        builder = builder.restart_protection(RestartProtection::Off);
    }
    options.verb.check_names();
    let limit = options.verb.time_limit();
    let connected = match options.verb.program() {
        Some(program) => connect(&builder, limit, program.verbose).await,
        None if matches!(options.verb, Verb::Status { name: None, .. }) => {
            let (redlock, ready) = start_client(builder)?;
            // The status is most useful if the servers are down.
            let _ = ready.await;
            Ok(redlock)
        }
        None => builder.connect().await,
    };
    if let Err(error @ ConnectError::NoQuorum { .. }) = &connected
        && let Some(ended) = options.verb.run_without_lock(&format!("{error}")).await
    {
        return Ok(ended.exit_code());
    }
    let redlock = connected?;
    match &options.verb {
        Verb::Run { name, conflict_exit_code, kind, program, .. } => {
            if program.verbose {
                permits::explain(&redlock, name, kind.at_most).await;
            }
            let work = |lock: LockHandle| {
                let token = lock.fencing_token().map(|token| token.as_u64().to_string());
                program.run_locked(&redlock, lock, Variables { name: name.clone(), slot: None, token })
            };
            let run = run_with_lock(kind.lock(&redlock, name), limit.left(), work);
            let watch = program.sighting.watch(&redlock, name, kind, &program.has_started);
            match program.supervise(&redlock, limit, kind.fenced, watch, run).await {
                Ok(Some(ended)) => Ok(ended.exit_code()),
                Ok(None) | Err(RunError::Acquire(AcquireError::Held(_))) => {
                    let name = printable(name);
                    match kind.at_most {
                        None => warn(format_args!("not run, because another client holds the lock {name}")),
                        Some(_) => warn(format_args!("not run, because all permits of {name} are held")),
                    }
                    Ok(ExitCode::from(*conflict_exit_code))
                }
                Err(error) => options.verb.stopped_or_failed(error).await,
            }
        }
        Verb::Once { name, job: job_options, program } => {
            if program.verbose {
                job_options.explain_wait(&redlock, name).await;
            }
            let (job, lock) = (job_options.job(&redlock, name), job_options.lock_name(name));
            let work = async |lock| {
                program.run_locked(&redlock, lock, job_options.variables(name)).await.into_result()
            };
            let watch = join_all(
                job_options.conflicts(name).map(async |lock| program.sighting.look(&redlock, &lock).await),
            );
            match program.supervise(&redlock, limit, false, watch, job.clone().run(work)).await {
                Ok(outcome) => {
                    job_options.explain(&outcome, &job, &lock, &options.connection, program.verbose).await;
                    Ok(match outcome {
                        Once::Ran(Ok(ended) | Err(ended)) | Once::NotRecorded(Ok(ended) | Err(ended)) => {
                            ended.exit_code()
                        }
                        Once::Skipped(_) => ExitCode::SUCCESS,
                    })
                }
                Err(error) => options.verb.stopped_or_failed(error).await,
            }
        }
        Verb::List { prefix, limit, json } => {
            let prefix = prefix.as_deref().unwrap_or_default().as_bytes();
            list::list(&redlock, &options.connection, prefix, *limit, *json).await
        }
        Verb::Status { name: Some(name), at_most: Some(permits), json, .. } => {
            permits::status(&redlock.semaphore(name.as_bytes(), *permits), name.as_bytes(), *json).await
        }
        Verb::Status { name: None, json, .. } => {
            let diagnosis = redlock.diagnose().await;
            if *json {
                print_json(&diagnosis_as_json(&diagnosis));
            } else {
                print(format_args!("{diagnosis:#}"));
            }
            let is_healthy = diagnosis.voting() >= diagnosis.majority() && !diagnosis.has_split_sentinels();
            Ok(if is_healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
        }
        Verb::Status { name: Some(name), slot, json, .. } => {
            status::status(&redlock, &options.connection, name.as_bytes(), slot, *json).await
        }
        Verb::Release { name, yes, .. } => {
            operator::release(&redlock, &options.connection, name.as_deref().expect("required"), *yes).await
        }
        Verb::Bootstrap { yes } => operator::bootstrap(&redlock, *yes).await,
        Verb::Reconfigure { yes } => operator::reconfigure(&redlock, *yes).await,
    }
}

/// Returns `None` if another client holds the lock, and `wait` is zero.
async fn run_with_lock<F: Future<Output = Ended>>(
    lock: AnyLock,
    wait: Duration,
    work: impl FnOnce(LockHandle) -> F,
) -> Result<Option<Ended>, RunError> {
    let lock = lock.acquire_timeout(wait);
    if wait.is_zero() { lock.try_run(work).await } else { lock.run(work).await.map(Some) }
}

impl Verb {
    fn program(&self) -> Option<&ProgramOptions> {
        match self {
            Verb::Run { program, .. } | Verb::Once { program, .. } => Some(program),
            _ => None,
        }
    }

    fn time_limit(&self) -> TimeLimit {
        match self {
            Verb::Run { nonblock: true, .. } => TimeLimit::Once,
            Verb::Run { wait, program, .. } => TimeLimit::of(*wait, program.started),
            _ => TimeLimit::Never,
        }
    }

    /// Prints a warning if a name contains a variable or a command that no shell has replaced.
    fn check_names(&self) {
        if let Verb::Run { name, .. } | Verb::Once { name, .. } = self
            && is_unexpanded(name)
        {
            warn(format_args!("no shell has replaced the text {}: it is used as the name", printable(name)));
        }
        if let Verb::Once { job, .. } = self {
            job.check();
        }
    }

    async fn stopped_or_failed(&self, error: RunError) -> Result<ExitCode, CommandError> {
        match error {
            RunError::Lost => {
                if let Verb::Run { name, program, .. } | Verb::Once { name, program, .. } = self {
                    warn(format_args!(
                        "the lock of {} was lost{}",
                        printable(name),
                        program.effect_of_loss()
                    ));
                }
                Ok(ExitCode::from(EXIT_STOPPED))
            }
            RunError::Acquire(error @ AcquireError::NoQuorum(_)) => {
                if let Some(code) = self.recent_conflict() {
                    warn(format_args!(
                        "not run, because another client was seen with the lock, and may still hold it: {error}"
                    ));
                    return Ok(ExitCode::from(code));
                }
                let ended = self.run_without_lock(&format!("{error}")).await;
                ended.map(Ended::exit_code).ok_or_else(|| error.into())
            }
            error => Err(error.into()),
        }
    }

    /// Returns the conflict exit code, if the servers have shown a holder whose lock may still be valid.
    fn recent_conflict(&self) -> Option<u8> {
        let (program, code) = match self {
            Verb::Run { program, conflict_exit_code, .. } => (program, *conflict_exit_code),
            Verb::Once { program, job, .. } => (program, job.conflict_exit_code()),
            _ => return None,
        };
        program.sighting.may_be_valid().then_some(code)
    }

    /// Runs the program without a lock, if `--if-unreachable run` allows it.
    async fn run_without_lock(&self, error: &str) -> Option<Ended> {
        let program = self.program().filter(|program| program.if_unreachable == IfUnreachable::Run)?;
        let variables = match self {
            Verb::Run { name, .. } => Variables { name: name.clone(), ..Variables::default() },
            Verb::Once { name, job, .. } => job.variables(name),
            _ => return None,
        };
        warn(format_args!("runs the program without a lock: {error}"));
        Some(program.run(None, variables).await)
    }
}
