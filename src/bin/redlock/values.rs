//! Parses and checks the values of options.

use std::ffi::OsString;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

use redlock_quorum::internal::{MAX_PERMITS, MIN_SLOT_TIME, check_name, has_scheme, parse_duration};

use crate::messages::without_secret;

/// Messages would show the password in such a name, and the command would use other servers than the user
/// means.
const IS_ADDRESS: &str =
    "this is an address, not a name: write the servers into REDLOCK_NODES or the settings file";

/// Reads the name of a lock or a job that is to run.
pub(crate) fn name(text: &str) -> Result<String, String> {
    if has_scheme(text.as_bytes()) {
        return Err(IS_ADDRESS.to_owned());
    }
    visible_name(text)
}

/// Reads a name that an operator asks about. Other clients can have chosen any bytes.
pub(crate) fn existing_name(name: OsString) -> Result<OsString, String> {
    if has_scheme(name.as_bytes()) {
        return Err(format!(
            "{IS_ADDRESS}. If a lock has this name, give it to status or release with --escaped"
        ));
    }
    Ok(name)
}

fn visible_name(text: &str) -> Result<String, String> {
    check_name(text)
        .map(|()| text.to_owned())
        .map_err(|bound| format!("{:?} must be {bound}", without_secret(text)))
}

/// Reads the name of a job. Two jobs without a name would be the same job, and only one of them would run.
pub(crate) fn job_name(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("the name is empty, perhaps because a variable is not set".to_owned());
    }
    name(text)
}

/// Reads the slot of a job that is to run. A text that nothing has replaced is the same at each start, so the
/// job would run only once.
pub(crate) fn slot_to_run(text: &str) -> Result<String, String> {
    if is_unexpanded(text) {
        return Err("no shell or template has replaced this text, so the program would run once, and then never again. Start redlock in a shell, or use --cron".to_owned());
    }
    visible_name(&slot_name(text)?)
}

/// Reads the slot that `status` or `release` asks for.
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

/// Returns whether a shell would have replaced a part of this text, such as `$(git describe)` or `$VERSION`.
/// systemd and containers start programs without a shell, and templates use `{{ version }}`.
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

/// Reads how long a slot is remembered. As in the library, `Duration::MAX` means for ever.
pub(crate) fn remember(text: &str) -> Result<Duration, String> {
    if text == "forever" {
        return Ok(Duration::MAX);
    }
    time_of_slot(text).map_err(|error| format!("{error}. For a version, write forever"))
}

fn time_of_slot(text: &str) -> Result<Duration, String> {
    let time = duration(text)?;
    if time < MIN_SLOT_TIME { Err(format!("must be at least {MIN_SLOT_TIME:?}")) } else { Ok(time) }
}

/// Reads the period of a schedule.
pub(crate) fn period(text: &str) -> Result<Duration, String> {
    let period = time_of_slot(text)?;
    // Cron cannot start a longer period evenly.
    if period > Duration::from_hours(7 * 24) {
        return Err("must be at most 7d. For a monthly job, use --cron '@monthly UTC'".to_owned());
    }
    Ok(period)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_that_nothing_has_replaced_is_refused() {
        for text in [
            "$(date +%F)",
            "v$VERSION",
            "${v}",
            "`date`",
            "{{ .Values.version }}",
            "$CI",
            "$today",
            "US$5",
            "",
        ] {
            assert!(slot_to_run(text).is_err(), "{text}");
        }
        for text in ["v42", "100 $", "{a}", "Büro$Ä"] {
            assert_eq!(slot_to_run(text).as_deref(), Ok(text));
        }
    }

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
