//! The option `--at-most N`: shows who holds the permits.

use std::process::ExitCode;

use redlock_quorum::internal::{permit_lock, printable};
use redlock_quorum::{Redlock, Semaphore};

use crate::exit::CommandError;
use crate::gate::Gate;
use crate::json::{named_state_as_json, print_json};
use crate::messages::{print, warn};
use crate::voters::ask_voters;

/// Prints who holds a lock, or its permits.
pub(crate) async fn explain(redlock: &Redlock, name: &str, at_most: Option<usize>) {
    let states = match at_most {
        None => redlock.mutex(name).inspect().await.map(|state| vec![state]),
        Some(permits) => redlock.semaphore(name, permits).inspect().await,
    };
    let gate = if at_most.is_none() { Gate::find(redlock, name.as_bytes()).await } else { None };
    let name = printable(name);
    states.unwrap_or_default().iter().for_each(|state| warn(format_args!("{name}: {state}")));
    gate.iter().for_each(|gate| warn(format_args!("{name}: {gate}")));
}

pub(crate) async fn status(
    semaphore: &Semaphore,
    name: &[u8],
    as_json: bool,
) -> Result<ExitCode, CommandError> {
    let permits = ask_voters(async || semaphore.inspect().await).await?;
    if as_json {
        let state = |(permit, number)| named_state_as_json(&permit_lock(name, number), permit, None);
        print_json(&permits.iter().zip(1..).map(state).collect());
    } else {
        let held = permits.iter().filter(|permit| permit.by_majority()).count();
        print(format_args!("{held} of {} permits are held", permits.len()));
        permits.iter().for_each(print);
    }
    Ok(ExitCode::SUCCESS)
}
