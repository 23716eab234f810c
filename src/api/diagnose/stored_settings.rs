//! Compares the nodes and the `max_ttl` of a client with those that each node has stored.

use std::sync::Arc;

use futures::future::join_all;

use super::elections::peek_at_markers;
use crate::client::Client;
use crate::protocol::wire::{Answer, Key, Refusal, Unknown};

/// What `reconfigure` would replace.
#[derive(Debug)]
pub struct SettingsComparison {
    /// The settings of this client, as text for users.
    pub own: String,
    /// The address of each node, and what it has stored.
    pub nodes: Vec<(Arc<str>, StoredSettings)>,
}

/// The settings that a node has for fenced locks and elections.
#[derive(Debug, PartialEq, Eq)]
pub enum StoredSettings {
    /// Those of this client.
    Same,
    /// Contains them, as text for users.
    Other(String),
    /// No client has stored any since the server started.
    Missing,
    /// Contains the reason.
    Unreadable(String),
}

impl SettingsComparison {
    pub(crate) async fn read(client: &Client, namespace: &str) -> Self {
        join_all(client.context.nodes.iter().map(|node| node.connected())).await;
        let round = peek_at_markers(client, &Key::of_lock(namespace, b"-")).await;
        let stored = round.answers().flatten().map(|answer| StoredSettings::of(&answer.reply));
        let config = client.config();
        SettingsComparison {
            own: format!("{}, with a max_ttl of {:?}", config.nodes.join(", "), config.max_ttl.as_duration()),
            nodes: config.nodes.iter().cloned().zip(stored).collect(),
        }
    }
}

impl StoredSettings {
    fn of(answer: &Answer) -> Self {
        match answer {
            Answer::Unknown(Unknown::Refused(Refusal::OtherRules(theirs))) => {
                StoredSettings::Other(theirs.as_deref().unwrap_or("other settings").to_owned())
            }
            Answer::Unknown(reason) => StoredSettings::Unreadable(reason.to_string()),
            _ if answer.has_same_settings() => StoredSettings::Same,
            _ => StoredSettings::Missing,
        }
    }
}
