//! `redlock status NAME`: shows the holder of a lock, whether a job has run, and what else has this name.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use futures::future::join;
use redlock_quorum::Redlock;
use redlock_quorum::internal::{parse_slot_lock, slot_lock};

use crate::exit::CommandError;
use crate::gate::Gate;
use crate::json::{named_state_as_json, print_json};
use crate::messages::{print, shell_word};
use crate::related::{self, Candidate, Related};
use crate::settings::ConnectionOptions;
use crate::slots::{inspect, period_number};
use crate::values::{period, slot_name};
use crate::voters::ask_voters;

#[derive(Args)]
pub(crate) struct SlotQuestion {
    /// Show whether the job NAME has run in this period. Use the TIME of its 'redlock once'
    #[arg(long, value_name = "TIME", value_parser = period, requires = "lock", conflicts_with_all = ["slot", "at_most"])]
    every: Option<Duration>,
    /// Show whether the job NAME has run for this text
    #[arg(long, value_name = "TEXT", value_parser = slot_name, requires = "lock", conflicts_with = "at_most")]
    slot: Option<String>,
}

impl SlotQuestion {
    /// Returns the lock that the operator asks about, and what else to look for.
    fn locks(&self, name: &[u8]) -> Result<(Vec<u8>, Vec<Candidate>), CommandError> {
        let (text, period) = (std::str::from_utf8(name), self.every.map(period_number));
        let Some(slot) = period.map(|number| number.to_string()).or_else(|| self.slot.clone()) else {
            let job = text.ok().and_then(parse_slot_lock);
            let others = job.map_or_else(|| Candidate::all(name), |(job, _)| vec![Candidate::job(&job)]);
            return Ok((name.to_vec(), others));
        };
        let job = text.map_err(|_| CommandError("the name of a job must be UTF-8".to_owned()))?;
        let previous = period.map(|number| Candidate::previous_period(job, number));
        Ok((slot_lock(job, &slot).into(), previous.into_iter().chain([Candidate::job(job)]).collect()))
    }
}

pub(crate) async fn status(
    redlock: &Redlock,
    connection: &ConnectionOptions,
    name: &[u8],
    question: &SlotQuestion,
    as_json: bool,
) -> Result<ExitCode, CommandError> {
    let (lock, candidates) = question.locks(name)?;
    let (state, job) = ask_voters(async || inspect(redlock, &lock).await).await?;
    let (gate, related) = join(Gate::find(redlock, &lock), Related::find(redlock, candidates)).await;
    if as_json {
        let mut shown = named_state_as_json(&lock, &state, job.as_ref());
        shown["gate"] = gate.as_ref().map(Gate::as_json).into();
        shown["related"] = related.iter().map(Related::as_json).collect();
        print_json(&shown);
        return Ok(ExitCode::SUCCESS);
    }
    let is_free = state.value().is_none() && gate.is_none();
    match &job {
        Some(job) => {
            print(format_args!("{job}\nlock: {state:#}"));
            if job.is_done() {
                print(format_args!("To run it again: {}", connection.command("release", &shell_word(&lock))));
            }
        }
        None if is_free && related.is_empty() => {
            print(format_args!("{state:#}\n{}", related::hint(name, connection)));
        }
        // A first line `free` would seem to be about the job or the permits.
        None if is_free => print("no lock has exactly this name"),
        None => print(format_args!("{state:#}")),
    }
    gate.iter().for_each(print);
    related.iter().for_each(|related| print(related.in_words(connection)));
    Ok(ExitCode::SUCCESS)
}
