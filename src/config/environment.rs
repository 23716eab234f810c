//! Reads the settings of a client from environment variables.

use super::client::{ClientConfig, Warning};
use super::names::{NAMES, NODES, misspelled_variables};
use super::node::Nodes;
use super::value::Text;
use crate::protocol::text::SettingsError;

impl ClientConfig {
    pub(crate) fn from_env() -> Result<Self, SettingsError> {
        let misspelled: Vec<_> = misspelled_variables().collect();
        let nodes = std::env::var(NODES).map_err(|error| {
            if let std::env::VarError::NotUnicode(_) = error {
                // The text may contain a password.
                return SettingsError::new(NODES, "***", format_args!("UTF-8 text"));
            }
            let similar = misspelled.iter().find(|(_, meant)| *meant == NODES);
            let similar = similar.map_or_else(String::new, |(name, _)| format!(" ({name} is set instead)"));
            SettingsError::new(NODES, "", format_args!("a list of nodes, separated by commas{similar}"))
        })?;
        let mut warnings: Vec<_> = misspelled
            .iter()
            .map(|(name, meant)| {
                let what = format!("the variable {name} has no effect: the setting is {meant}");
                Warning::new(what, "correct the name of the variable, or remove it")
            })
            .collect();
        // For example `$FIRST,$SECOND,$THIRD`, if one of them is not set.
        let listed = nodes.trim().trim_end_matches(',');
        if !listed.is_empty() && listed.split(',').any(|address| address.trim().is_empty()) {
            let what = format!("an address is missing between the commas of {NODES}");
            warnings.push(Warning::new(what, "all clients must use the same servers: add the address"));
        }
        let mut config = ClientConfig {
            nodes: Nodes::from(nodes).0,
            nodes_variable: Some(NODES),
            ..ClientConfig::default()
        };
        for (setting, variable) in NAMES {
            match std::env::var(variable) {
                Ok(text) => {
                    config.set(setting, &Text { name: variable, text: &text })?;
                    if text.len() > 1 && text.starts_with(['"', '\'']) && text.ends_with(['"', '\'']) {
                        let what = format!("the quotes in {variable} are a part of its text");
                        warnings.push(Warning::new(
                            what,
                            "a shell removes quotes, but docker run --env-file keeps them: remove them in all clients together",
                        ));
                    }
                }
                Err(std::env::VarError::NotPresent) => {}
                Err(std::env::VarError::NotUnicode(text)) => {
                    return Err(Text { name: variable, text: &text.to_string_lossy() }.refused("UTF-8 text"));
                }
            }
        }
        config.environment_warnings = warnings;
        config.has_empty_variable = std::env::var_os("REDLOCK_NAMESPACE").is_some_and(|text| text.is_empty());
        Ok(config)
    }
}
