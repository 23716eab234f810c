//! Finds variables that a user has set in vain. If one was meant to choose the keys or the servers, this
//! machine would take other locks than the others, so that is an error. Any other one is a warning.

use super::client::Warning;
use super::names::{CORRECTION, NAMES, NAMESPACE, NODES, parse_namespace};
use super::shown::HIDDEN;
use crate::protocol::text::{SettingsError, UnlessSecret, printable};

/// Natural guesses that would choose the keys, and what to write instead.
const GUESSES: [(&str, &str); 3] = [
    ("REDLOCK_PREFIX", "the prefix of the keys is REDLOCK_NAMESPACE"),
    ("REDLOCK_DATABASE", DATABASE),
    ("REDLOCK_DB", DATABASE),
];

const DATABASE: &str = "the database is a part of each address, as in redis://host/2";

/// No settings, but the command sets them for its program, or the deployment files use them.
const OURS: [&str; 9] = [
    "REDLOCK_NAME",
    "REDLOCK_DATE",
    "REDLOCK_SLOT",
    "REDLOCK_TOKEN",
    "REDLOCK_ADDRESS",
    "REDLOCK_MAX_TTL_SECONDS",
    "REDLOCK_OPERATOR_PASSWORD",
    "REDLOCK_PASSWORD",
    "REDLOCK_SECOND_PASSWORD",
];

/// The variables of this process, sorted by name. Messages must not show a value that can be a password.
pub(crate) struct Variables(Vec<(String, String)>);

impl Variables {
    pub(crate) fn of_process() -> Self {
        let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
        let mut all: Vec<_> = std::env::vars_os().map(|(name, value)| (text(name), text(value))).collect();
        all.sort_unstable();
        Variables(all)
    }

    fn get(&self, wanted: &str) -> Option<&str> {
        self.0.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.as_str())
    }

    /// Returns the misspellings of a variable that is not set itself, with their values.
    fn set_instead_of(&self, meant: &'static str) -> impl Iterator<Item = &(String, String)> {
        let is_unset = self.get(meant).is_none();
        self.0.iter().filter(move |(name, _)| is_unset && misspelled(name) == Some(meant))
    }

    /// Fails if a misspelled variable was meant to name the servers.
    pub(crate) fn check_nodes(&self) -> Result<(), SettingsError> {
        self.set_instead_of(NODES).next().map_or(Ok(()), |(name, _)| Err(misspelling(name, NODES)))
    }

    /// Fails if a variable was meant to choose other keys than those of `namespace`, which the client uses.
    pub(crate) fn check_keys(&self, namespace: &str) -> Result<(), SettingsError> {
        if let Some((name, setting)) = GUESSES.into_iter().find(|(name, _)| self.get(name).is_some()) {
            let bound = format_args!("removed, because it has no effect: {setting}. {CORRECTION}");
            return Err(SettingsError::new(name, format_args!("set"), bound));
        }
        let differs = |value: &str| parse_namespace(value) != Some(namespace);
        if let Some((name, _)) = self.set_instead_of(NAMESPACE).find(|(_, value)| differs(value)) {
            return Err(misspelling(name, NAMESPACE));
        }
        if let Some(value) = self.get(NAMESPACE).filter(|value| differs(value)) {
            let used = printable(namespace);
            let bound = format_args!(
                "removed, or equal to the namespace of the settings file (\"{used}\"), because only the file counts. {CORRECTION}"
            );
            return Err(SettingsError::new(NAMESPACE, UnlessSecret(value), bound));
        }
        Ok(())
    }

    /// Returns one warning for each variable that is misspelled or unknown.
    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let warning = |(name, value): &(String, String)| {
            let (name, why) = match misspelled(name) {
                // A wrong letter can be invisible, such as the byte order mark of an env file.
                Some(meant) => (printable(name), format!("the setting is {meant}")),
                None if is_unknown(name, value) => (shown_name(name), "there is no such setting".to_owned()),
                None => return None,
            };
            let what = format!("the variable {name} has no effect: {why}");
            Some(Warning::new(what, "correct the name of the variable, or remove it: see docs/settings.md"))
        };
        self.0.iter().filter_map(warning).collect()
    }
}

fn misspelling(name: &str, meant: &'static str) -> SettingsError {
    let name = printable(name);
    let bound = format_args!("set instead of {name}, which has no effect. {CORRECTION}");
    SettingsError::new(meant, format_args!("not set"), bound)
}

/// If a line of an env file has `:` instead of its `=`, the name runs on into the value.
fn shown_name(name: &str) -> String {
    match name.split_once(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_') {
        Some((start, _)) => printable(start) + HIDDEN,
        None => printable(name),
    }
}

fn settings() -> impl Iterator<Item = &'static str> {
    NAMES.iter().map(|(_, name)| *name).chain([NODES])
}

/// Returns the variable that was probably meant, if the name of a variable differs from it by its case, by one
/// letter, or by two letters in the wrong order.
fn misspelled(variable: &str) -> Option<&'static str> {
    // On Windows, the case of a name does not matter.
    let upper = variable.to_ascii_uppercase();
    // The distance is slow to compute, and Kubernetes can set thousands of variables. One mistake leaves the
    // beginning or the end of `REDLOCK_` intact.
    if !upper.starts_with("REDL") && !upper.contains("CK_") {
        return None;
    }
    if settings().any(|name| name == variable || cfg!(windows) && name == upper) {
        return None;
    }
    let letters = upper.chars().count();
    settings().find(|name| name.len().abs_diff(letters) <= 1 && strsim::osa_distance(name, &upper) <= 1)
}

fn is_unknown(name: &str, value: &str) -> bool {
    // Kubernetes sets these for each service whose name begins with `redlock`. A user's guess
    // `REDLOCK_PORT=6380` has no scheme.
    let is_from_kubernetes =
        ["_SERVICE_HOST", "_SERVICE_PORT", "_PORT_"].iter().any(|part| name.contains(part))
            || name.ends_with("_PORT") && value.contains("://");
    let is_ours = OURS.contains(&name) || name.starts_with("REDLOCK_TEST_");
    name.starts_with("REDLOCK_") && !is_ours && !is_from_kubernetes && !settings().any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_with_one_wrong_letter_is_misspelled() {
        for (variable, meant) in [
            ("REDLOCK_NAMSPACE", "REDLOCK_NAMESPACE"),
            ("REDLOCK_NAMESPACES", "REDLOCK_NAMESPACE"),
            ("REDLOCK_NAMEPSACE", "REDLOCK_NAMESPACE"),
            ("redlock_name_space", "REDLOCK_NAMESPACE"),
            ("REDLOCK_NODE", "REDLOCK_NODES"),
            ("REDLOK_NODES", "REDLOCK_NODES"),
            ("REDLOCK_MAX-TTL", "REDLOCK_MAX_TTL"),
            ("\u{feff}REDLOCK_NODES", "REDLOCK_NODES"),
        ] {
            assert_eq!(misspelled(variable), Some(meant), "{variable}");
        }
    }

    #[test]
    fn mistake_at_any_place_is_found() {
        for at in 0..NODES.len() - 1 {
            let (before, letter, next, rest) =
                (&NODES[..at], &NODES[at..=at], &NODES[at + 1..=at + 1], &NODES[at + 2..]);
            for middle in [[next, "", ""], [next, letter, ""], ["ä", next, ""], ["ä", letter, next]] {
                let variable = format!("{before}{}{rest}", middle.concat());
                assert_eq!(misspelled(&variable), Some(NODES), "{variable}");
            }
        }
    }

    #[test]
    fn only_a_variable_that_nobody_reads_gives_a_warning() {
        let warnings =
            |name: &str, value: &str| Variables(vec![(name.into(), value.into())]).warnings().len();
        let from_kubernetes = [
            "REDLOCK_SERVICE_HOST",
            "REDLOCK_SERVICE_PORT",
            "REDLOCK_SERVICE_PORT_REDIS",
            "REDLOCK_PORT",
            "REDLOCK_PORT_6379_TCP",
            "REDLOCK_PORT_6379_TCP_ADDR",
            "REDLOCK_1_PORT_6379_TCP_PORT",
            "REDLOCK_NODES_SERVICE_HOST",
            "REDLOCK_DB_PORT",
        ];
        let others = ["REDLOCK_TEST_SEED", "REDLOCK", "PATH", ""];
        for name in from_kubernetes.into_iter().chain(OURS).chain(settings()).chain(others) {
            assert_eq!(warnings(name, "tcp://10.0.0.1:6379"), 0, "{name}");
        }
        for name in ["REDLOCK_NAME_SPACES", "REDLOCK_HOST", "REDLOCK_PORT", "REDLOCK_TLL"] {
            assert_eq!(warnings(name, "6380"), 1, "{name}");
        }
    }
}
