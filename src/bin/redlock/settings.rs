//! Finds the lock servers: in a file, or in the environment.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use redlock_quorum::RedlockBuilder;
use redlock_quorum::internal::{
    MAX_PERMITS, MIN_SLOT_TIME, NODES_VARIABLE, RECORD_OF_NAMED_SLOT, check_name, misspelled_variables,
    parse_duration, setting_names, uses_memory,
};

use crate::CommandError;
use crate::messages::{shell_word, warn};

/// Used if neither `--config` nor `REDLOCK_NODES` is set.
const DEFAULT_FILE: &str = "/etc/redlock.toml";

/// The limit for a settings file, in bytes.
const MAX_FILE: usize = 1024 * 1024;

#[derive(Args)]
pub(crate) struct ConnectionOptions {
    /// Read the settings from this file. Default: the variables REDLOCK_* if REDLOCK_NODES is set, otherwise /etc/redlock.toml
    #[arg(long, value_name = "FILE", global = true)]
    config: Option<PathBuf>,
    /// How long the lock stays if this machine dies: 10s by default. For more than 10s, first raise max_ttl on all machines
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

    pub(crate) fn builder(&self) -> Result<RedlockBuilder, CommandError> {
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
        Ok(match self.ttl {
            Some(ttl) => builder.ttl(ttl),
            None => builder,
        })
    }
}

fn read(file: &Path) -> Result<RedlockBuilder, CommandError> {
    let text = read_text(file)
        .map_err(|error| CommandError(format!("{} cannot be read: {error}", file.display())))?;
    if let Err(error) = toml::from_str::<toml::Table>(&text) {
        return Err(CommandError(format!("{}, {}", file.display(), explain(&error, &text))));
    }
    toml::from_str(&text).map_err(|error| CommandError(format!("{}: {}", file.display(), error.message())))
}

fn read_text(file: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(file)?.take(MAX_FILE as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE {
        return Err(io::Error::other(format!("it is too large, and must be at most {MAX_FILE} bytes")));
    }
    String::from_utf8(bytes).map_err(|_| io::Error::other("save it as UTF-8"))
}

/// Names the line and the setting that the parser does not understand. Does not show the line, because it may contain a password.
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

/// Reads the name of a lock, a job or a slot.
pub(crate) fn name(text: &str) -> Result<String, String> {
    check_name(text).map(|()| text.to_owned()).map_err(|bound| format!("{text:?} must be {bound}"))
}

/// Reads the name of a job. Two jobs without a name would be the same job, and only one of them would run.
pub(crate) fn job_name(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("the name is empty, perhaps because a variable is not set".to_owned());
    }
    name(text)
}

/// Reads the slot that `status` asks for.
pub(crate) fn slot_name(text: &str) -> Result<String, String> {
    if text.is_empty() {
        Err("the slot is empty, perhaps because a variable is not set".to_owned())
    } else {
        Ok(text.to_owned())
    }
}

/// Reads the number of `--at-most`.
pub(crate) fn permits(text: &str) -> Result<usize, String> {
    let permits = text.parse().ok().filter(|permits| (1..=MAX_PERMITS).contains(permits));
    permits.ok_or_else(|| format!("must be a number from 1 to {MAX_PERMITS}"))
}

/// Reads a name in which `\xNN` stands for a byte.
pub(crate) fn escaped_name(text: &str) -> Result<OsString, String> {
    let mut parts = text.split('\\');
    let mut name = parts.next().unwrap_or_default().as_bytes().to_vec();
    for part in parts {
        let escape = part.strip_prefix('x').and_then(|part| part.split_at_checked(2));
        let escape = escape.filter(|(digits, _)| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        let (digits, rest) = escape.ok_or("each \\ must be followed by x and two hex digits")?;
        name.push(u8::from_str_radix(digits, 16).expect("two hex digits"));
        name.extend(rest.as_bytes());
    }
    Ok(OsString::from_vec(name))
}

/// Returns whether a shell would have replaced a part of this text, such as `$(date +%F)` or `$VERSION`. systemd and containers start programs without a
/// shell, and templates use `{{ version }}`.
pub(crate) fn is_unexpanded(text: &str) -> bool {
    let is_variable = |letter: char| letter.is_ascii_alphanumeric() || "_({".contains(letter);
    let mut after_dollars = text.split('$').skip(1);
    text.contains('`') || text.contains("{{") || after_dollars.any(|rest| rest.starts_with(is_variable))
}

/// Reads a duration such as `10s`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    /// Can be added to any point in time.
    const MAX: Duration = Duration::from_secs(u32::MAX as u64 * 86_400);
    let duration = parse_duration(text).ok_or(
        "must be a whole number with one unit: ms, s, m, h or d. For example, write 90m for 1h30m or 1.5h",
    )?;
    if duration > MAX { Err("is too large".to_owned()) } else { Ok(duration) }
}

/// Reads how long a slot lasts, or is remembered.
pub(crate) fn time_of_slot(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time < MIN_SLOT_TIME { Err(format!("must be at least {MIN_SLOT_TIME:?}")) } else { Ok(time) }
}

/// Reads the period of a schedule.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let period = time_of_slot(text)?;
    // Long periods are named slots. If the record expired within one, the program could run twice.
    if period > RECORD_OF_NAMED_SLOT {
        return Err("must be at most 7d. For a monthly job, use --slot \"$(date +\\%Y-\\%m)\"".to_owned());
    }
    Ok(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_and_commands_that_no_shell_has_replaced_are_found() {
        for text in ["$(date +%F)", "v$VERSION", "${VERSION}", "`date`", "{{ .Values.version }}", "$1"] {
            assert!(is_unexpanded(text), "{text}");
        }
        for text in ["v42", "2026-12-24", "100 $", "a$", "50%", "{a}", "db:users", ""] {
            assert!(!is_unexpanded(text), "{text}");
        }
    }
}
