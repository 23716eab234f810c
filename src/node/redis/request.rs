//! A command on its way through the task of a node.

use std::sync::Arc;

use super::messages::Watch;
use super::scripts::ScriptCall;
use crate::node::ReplySender;
use crate::protocol::round::RoundId;
use crate::protocol::wire::{Command, Value};

/// A command, and where to send its answer.
pub(super) struct CommandRequest {
    pub(super) command: Command,
    pub(super) reply: ReplySender,
    pub(super) call: ScriptCall,
    /// The server reports when another client changes the key (`CLIENT TRACKING`).
    pub(super) tracks_key: bool,
    /// The command also reads or changes the wait list.
    pub(super) has_list: bool,
    /// Refused in a batch, so it is sent by itself.
    pub(super) must_be_alone: bool,
    /// Refused in a batch, and too late to be sent by itself. It might have succeeded, for example without
    /// `+mget`, so this is no reason for a warning.
    pub(super) fails_with_batch: bool,
}

impl CommandRequest {
    pub(super) fn new(command: Command, reply: ReplySender) -> Self {
        let tracks_key =
            matches!(command, Command::Extend { .. } | Command::Follow { .. }) && command.key().is_tracked();
        CommandRequest {
            command,
            reply,
            call: ScriptCall::EvalSha,
            tracks_key,
            has_list: false,
            must_be_alone: false,
            fails_with_batch: false,
        }
    }

    /// Reads the key only to make the server track it.
    pub(super) fn tracking(watch: Arc<Watch>) -> Self {
        let command = Command::Inspect { key: watch.key.clone() };
        CommandRequest {
            tracks_key: true,
            ..CommandRequest::new(command, ReplySender::new(watch, RoundId(0), 0))
        }
    }

    pub(super) fn released_value(&self) -> Option<&Value> {
        match &self.command {
            Command::Release { value, .. } => Some(value),
            _ => None,
        }
    }
}
