//! Explains the mistakes in a command line for which the message of the parser misleads.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use redlock_quorum::internal::{has_scheme, parse_duration, printable, setting_names};

use crate::messages::{warn, without_secret};

/// The parser repeats a refused argument as it is, also with a password or control characters.
pub(crate) fn escape_arguments(error: &mut clap::Error) {
    let escape = |value: &ContextValue| match value {
        ContextValue::String(word) => Some(ContextValue::String(printable(&without_secret(word)))),
        ContextValue::StyledStrs(tips) => {
            let words = |tip: String| tip.split(' ').map(without_secret).collect::<Vec<_>>().join(" ");
            let tips = tips.iter().map(|tip| printable(&words(tip.to_string())).into());
            Some(ContextValue::StyledStrs(tips.collect()))
        }
        _ => None,
    };
    let escaped: Vec<_> = error.context().filter_map(|(kind, value)| Some((kind, escape(value)?))).collect();
    for (kind, value) in escaped {
        error.insert(kind, value);
    }
}

/// Prints an error of the parser, or the help.
pub(crate) fn print(error: &clap::Error) {
    let word = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument | ErrorKind::TooManyValues, Some(ContextValue::String(word))) => word,
        _ => return drop(error.print()),
    };
    if let Some(message) = setting_as_option(word).or_else(|| wait_with_time(word)) {
        return warn(message);
    }
    let _ = error.print();
    if word.starts_with('-') {
        return;
    }
    if has_scheme(word.as_bytes()) {
        warn("write the servers into REDLOCK_NODES or the settings file");
    } else if std::env::args_os().any(|word| word == "--cron") {
        warn(
            "put the whole schedule into one pair of quotes, and write -- before the program, as in: --cron '@daily UTC' -- PROGRAM",
        );
    } else {
        warn("write -- before the program, as in: redlock run NAME -- PROGRAM");
    }
}

/// The parser would suggest a similar option with another meaning, such as `--max-time` for `--max-ttl`.
fn setting_as_option(option: &str) -> Option<String> {
    let meant = option.strip_prefix("--")?.replace('-', "_");
    let (setting, variable) = setting_names().find(|(name, _)| *name == meant)?;
    Some(format!(
        "{option} is not an option, but a setting: write {setting} in the settings file, or {variable} if you use variables. See docs/settings.md"
    ))
}

/// `run --wait` takes a time, so people also give one to `once --wait`.
fn wait_with_time(unexpected: &str) -> Option<String> {
    let words: Vec<OsString> = std::env::args_os().take_while(|word| word != "--").collect();
    let is_once =
        words.iter().find(|word| *word == "once" || *word == "run").is_some_and(|verb| verb == "once");
    let is_time = |word: &OsString| word.to_str().and_then(parse_duration).is_some();
    let has_time = words.windows(2).any(|pair| pair[0] == "--wait" && is_time(&pair[1]));
    (is_once && (unexpected == "--wait" || has_time)).then(|| {
        "--wait takes no time in 'redlock once': it waits until the job is done. To limit the program, use --max-time"
            .to_owned()
    })
}
