//! Finds the lock servers: in a file, or in the environment.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use redlock_quorum::internal::{
    NODES_VARIABLE, check_nodes, misspelled_variables, printable, renewal, renewed_ttl, setting_names,
    uses_memory,
};
use redlock_quorum::{RedlockBuilder, Renewal};

use crate::exit::CommandError;
use crate::messages::{shell_word, warn};
use crate::values::duration;

/// Used if neither `--config` nor `REDLOCK_NODES` is set.
const DEFAULT_FILE: &str = "/etc/redlock.toml";

/// The limit for a settings file, in bytes.
const MAX_FILE: usize = 1024 * 1024;

#[derive(Args)]
pub(crate) struct ConnectionOptions {
    /// Read the settings from this file. Default: the variables REDLOCK_* if REDLOCK_NODES is set, otherwise
    /// /etc/redlock.toml
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// How long the lock stays if this machine dies: 10s by default. For more than 10s, first raise max_ttl
    /// on all machines, with the steps in docs/operations.md
    #[arg(long, value_name = "TIME", value_parser = duration, global = true)]
    ttl: Option<Duration>,
}

impl ConnectionOptions {
    /// Returns a command line for the same servers, for a message. `word` is quoted, or empty.
    pub(crate) fn command(&self, verb: &str, word: &str) -> String {
        let config =
            self.config.as_ref().map(|file| std::path::absolute(file).unwrap_or_else(|_| file.clone()));
        let option = |file: PathBuf| format!(" --config {}", shell_word(file.as_os_str().as_encoded_bytes()));
        let config = config.map(option).unwrap_or_default();
        format!("{}{config}", format!("redlock {verb} {word}").trim_end())
    }

    /// Reads the settings, and warns of probable mistakes in them.
    pub(crate) fn builder(&self) -> Result<RedlockBuilder, CommandError> {
        let builder = self.builder_without_findings()?;
        for finding in builder.findings() {
            warn(format_args!("{}: {}", finding.what(), finding.advice()));
        }
        Ok(builder)
    }

    /// For a caller that prints the findings itself.
    pub(crate) fn builder_without_findings(&self) -> Result<RedlockBuilder, CommandError> {
        let default = Path::new(DEFAULT_FILE);
        if self.config.is_some() {
            warn_of_variables("--config is used");
        } else if std::env::var_os(NODES_VARIABLE).is_none() {
            warn_of_variables("REDLOCK_NODES is not set");
        }
        let builder = match &self.config {
            Some(file) => read(file)?,
            None if std::env::var_os(NODES_VARIABLE).is_some() => RedlockBuilder::from_env()?,
            None if default.exists() => read(default)?,
            None => {
                let advice =
                    "write nodes = [\"redis://10.0.0.1\"] to /etc/redlock.toml, or set REDLOCK_NODES";
                return Err(CommandError(format!("no Redis server is configured: {advice}")));
            }
        };
        if uses_memory(&builder) {
            let reason = "it covers only one process, so the command would exclude no other one. Use the address of a Redis server";
            return Err(CommandError(format!("the command cannot use memory://: {reason}")));
        }
        let builder = match self.ttl {
            Some(ttl) => builder.ttl(ttl),
            None => builder,
        };
        Ok(with_timely_renewal(builder))
    }
}

/// The command sends TERM when about a third of the ttl is left, long before a service sees a loss. So with
/// shared settings, a renewal that is rarer than the default could stop a healthy program.
fn with_timely_renewal(builder: RedlockBuilder) -> RedlockBuilder {
    match renewal(&builder) {
        Renewal::Every(interval) if interval <= renewed_ttl(&builder) / 3 => builder,
        _ => builder.renewal(Renewal::default()),
    }
}

fn read(file: &Path) -> Result<RedlockBuilder, CommandError> {
    let name = printable(&file.to_string_lossy());
    let text = read_text(file).map_err(|error| CommandError(format!("{name} cannot be read: {error}")))?;
    if let Err(error) = toml::from_str::<toml::Table>(&text) {
        return Err(CommandError(format!("{name}, {}", explain(&error, &text))));
    }
    let builder =
        toml::from_str(&text).map_err(|error| CommandError(format!("{name}: {}", error.message())))?;
    // A connect would find the same mistakes, but cannot name the file. `memory://` gets its own error.
    if !uses_memory(&builder) {
        check_nodes(&builder).map_err(|error| CommandError(format!("{name}: {error}")))?;
    }
    Ok(builder)
}

fn read_text(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE {
        return Err(io::Error::other(format!("it is too large, and must be at most {MAX_FILE} bytes")));
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("save it as UTF-8"))
}

/// Names the line and the setting that the parser does not understand. Does not show the line, because it may
/// contain a password.
fn explain(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
    let line = before.matches('\n').count();
    let problem = format!("line {}: {}", line + 1, error.message());
    let is_name = |name: &str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    match text.lines().nth(line).unwrap_or_default().split_once('=') {
        Some((name, _)) if is_name(name.trim()) => format!("{problem} ({})", name.trim()),
        _ => format!("{problem}. The file must be in the TOML format, as in nodes = [\"redis://10.0.0.1\"]"),
    }
}

/// If the settings come from a file, the variables have no effect.
fn warn_of_variables(reason: &str) {
    for (name, meant) in misspelled_variables() {
        warn(format_args!("the variable {name} has no effect: the setting is {meant}"));
    }
    let names = setting_names().map(|(_, variable)| variable);
    for name in names.filter(|name| std::env::var_os(name).is_some()) {
        warn(format_args!("the variable {name} has no effect, because {reason}"));
    }
}
