//! Calls the code of each verb, with the client that it needs.

use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;

use redlock_quorum::RestartProtection;
use redlock_quorum::internal::slot_lock;

use crate::exit::CommandError;
use crate::locked::{once, run};
use crate::operator::{change, jobs, list, status};
use crate::options::{Options, Verb};
use crate::slots::job_name;
use crate::voters::connect;

pub(crate) async fn execute(options: Options) -> Result<ExitCode, CommandError> {
    let Options { connection, verb } = options;
    match verb {
        Verb::Run(options) => run::run(&options, &connection).await,
        Verb::Once(options) => once::once(&options, &connection).await,
        Verb::Jobs(options) => jobs::jobs(&options, &connection).await,
        Verb::List { prefix, limit, json } => {
            let redlock = connect(connection.builder()?.read_only()).await?;
            let prefix = prefix.unwrap_or_default();
            list::list(&redlock, &connection, prefix.as_bytes(), limit, json).await
        }
        Verb::Status { name, escaped, at_most, slot, json } => {
            let Some(name) = name.or(escaped) else {
                let builder = connection.builder_without_findings()?.read_only();
                return status::of_servers(builder, json).await;
            };
            let redlock = connect(connection.builder()?.read_only()).await?;
            match at_most {
                Some(permits) => status::of_semaphore(&redlock, name.as_bytes(), permits, json).await,
                None => status::of_lock(&redlock, &connection, name.as_bytes(), &slot, json).await,
            }
        }
        Verb::Release { name, escaped, slot, yes } => {
            let mut name = name.or(escaped).expect("the parser requires one of them");
            if let Some(slot) = slot {
                name = slot_lock(job_name(name.as_bytes())?, &slot).into();
            }
            // `release` acquires nothing, and a server that may have lost keys can still show and delete
            // those that it has. During a wait for its vote, a healthy successor could get the lock.
            let redlock = connection.builder()?.restart_protection(RestartProtection::Off).connect().await?;
            change::release(&redlock, &connection, &name, yes).await
        }
        Verb::Bootstrap { yes } => {
            // `connect` would wait out what this verb is meant to skip.
            let redlock = connection.builder()?.restart_protection(RestartProtection::Off).connect().await?;
            change::bootstrap(&redlock, yes).await
        }
        Verb::Reconfigure { yes } => {
            let redlock = connect(connection.builder()?).await?;
            change::reconfigure(&redlock, yes).await
        }
    }
}
