//! What `run` and `once` share: the wait for the lock, the start of the program, and the end without a lock.

use std::cell::{Cell, OnceCell};
use std::ffi::OsString;
use std::future::pending;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use futures::future::join;
use redlock_quorum::{LockHandle, LossCause, Redlock};
use tokio::time::{sleep, timeout};

use crate::child::{self, Ended, Limits, Program, Variables};
use crate::connect::TimeLimit;
use crate::messages::warn;
use crate::sighting::Sighting;
use crate::signals;
use crate::values::duration;
use crate::voters::{PAUSE, explain_start, why_it_waits};

#[derive(Args)]
pub(crate) struct ProgramOptions {
    /// Send TERM to the program after this time, for example 1h. It then has the time of --grace to end
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) max_time: Option<Duration>,
    /// How long the program may continue after the signal TERM or INT. Then it is killed
    #[arg(long, value_name = "TIME", value_parser = duration, default_value = "30s")]
    pub(crate) grace: Duration,
    /// What to do if too few servers answer: fail, or run the program without a lock. Decided at the end of the wait. It does not run beside a holder that was just seen
    #[arg(long, value_name = "ACTION", value_enum, default_value_t = IfUnreachable::Fail)]
    pub(crate) if_unreachable: IfUnreachable,
    /// Print who holds the lock, how long the wait was, and why the program does not run
    #[arg(short, long)]
    pub(crate) verbose: bool,
    #[arg(skip = Instant::now())]
    pub(crate) started: Instant,
    /// Whether the wait for the lock is over.
    #[arg(skip)]
    pub(crate) has_started: Cell<bool>,
    #[arg(skip)]
    pub(crate) sighting: Sighting,
    #[arg(skip)]
    pub(crate) lock: OnceCell<LockHandle>,
    /// The program and its arguments
    #[arg(last = true, required = true, value_name = "PROGRAM")]
    pub(crate) program: Vec<OsString>,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum IfUnreachable {
    Fail,
    Run,
}

impl ProgramOptions {
    /// Awaits a call that acquires a lock and runs the program. Meanwhile, explains the wait and handles signals. `watch` updates the
    /// sighting, and runs only if the program may start without a lock.
    pub(crate) async fn supervise<T>(
        &self,
        redlock: &Redlock,
        limit: TimeLimit,
        is_fenced: bool,
        watch: impl Future,
        run: impl Future<Output = T>,
    ) -> T {
        let watch = async {
            if self.if_unreachable == IfUnreachable::Run {
                watch.await;
            }
            pending().await
        };
        let run = async {
            tokio::select! {
                biased;
                never = watch => never,
                result = run => result,
            }
        };
        signals::release_on_signal(redlock, &self.has_started, explain(redlock, self, limit, is_fenced, run))
            .await
    }

    pub(crate) async fn run_locked(
        &self,
        redlock: &Redlock,
        lock: LockHandle,
        variables: Variables,
    ) -> Ended {
        let lock = self.lock.get_or_init(|| lock);
        let ended = self.run(Some(lock), variables).await;
        if matches!(ended, Ended::Lost) {
            // Requests of the program can still be in flight. Unlike a release, this leaves the keys to expire.
            redlock.shutdown(Duration::ZERO).await;
        }
        ended
    }

    pub(crate) fn effect_of_loss(&self) -> String {
        let cause = match self.lock.get().and_then(LockHandle::loss_cause) {
            None => return " before the program started".to_owned(),
            Some(LossCause::KeysGone) => {
                "it was deleted, for example by 'redlock release', or the servers have lost their data"
                    .to_owned()
            }
            // `run_locked` ends a lock in this way shortly before it expires.
            Some(LossCause::Shutdown) => LossCause::Expired.to_string(),
            Some(cause) => cause.to_string(),
        };
        format!(", so the program was stopped if it still ran: {cause}")
    }

    pub(crate) async fn run(&self, lock: Option<&LockHandle>, variables: Variables) -> Ended {
        self.has_started.set(true);
        if self.verbose && lock.is_some() {
            warn(format_args!("got the lock after {:.1?}", self.started.elapsed()));
        }
        let limits = Limits { max_time: self.max_time, grace: self.grace };
        child::run(&Program { words: &self.program, variables }, lock, limits).await
    }
}

/// How long a command waits for a lock before it tells problems of the servers, and how often it looks again.
const SILENT_FOR: Duration = Duration::from_secs(3);

/// Waits for the result of `run`. Prints which servers can never vote, and why no lock is available while the program has not started.
/// With `verbose`, also prints at once why no lock is available yet.
async fn explain<T>(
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
