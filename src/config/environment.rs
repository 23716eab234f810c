//! Reads the settings of a client from environment variables.

use std::env::VarError;

use super::client::{ClientConfig, Warning};
use super::names::{CORRECTION, NAMES, NAMESPACE, NODES};
use super::node::Nodes;
use super::shown::HIDDEN;
use super::value::Text;
use super::variables::Variables;
use crate::protocol::text::SettingsError;

const QUOTES: &str = "a shell removes quotes, but docker run --env-file keeps them";

impl ClientConfig {
    pub(crate) fn from_env() -> Result<Self, SettingsError> {
        let variables = Variables::of_process();
        variables.check_nodes()?;
        let nodes = read(NODES)?.ok_or_else(|| {
            SettingsError::new(NODES, "", format_args!("a list of nodes, separated by commas"))
        })?;
        let mut config = ClientConfig {
            nodes: Nodes::from(nodes).0,
            nodes_variable: Some(NODES),
            environment_warnings: variables.warnings(),
            ..ClientConfig::default()
        };
        for (setting, variable) in NAMES {
            let Some(text) = read(variable)? else { continue };
            let value = Text { name: variable, text: &text };
            config.set(setting, &value)?;
            if text.len() > 1 && text.starts_with(['"', '\'']) && text.ends_with(['"', '\'']) {
                if variable == NAMESPACE {
                    return Err(value.refused(&format!(
                        "without quotes: {QUOTES}. Only a settings file can name a namespace with quotes. {CORRECTION}"
                    )));
                }
                let what = format!("the quotes in {variable} are a part of its text");
                config.environment_warnings.push(Warning::new(what, QUOTES));
            }
        }
        variables.check_keys(&config.namespace)?;
        Ok(config)
    }
}

fn read(variable: &'static str) -> Result<Option<String>, SettingsError> {
    match std::env::var(variable) {
        Ok(text) => Ok(Some(text)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(SettingsError::new(variable, HIDDEN, format_args!("UTF-8 text"))),
    }
}
