//! What an attempt to connect is doing. Calls fail before a slow attempt ends, and their errors name this step.

use std::sync::{Arc, Mutex};

use crate::system::sync::lock;

/// The step that began last, in words. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress(Arc<Mutex<Option<&'static str>>>);

impl Progress {
    pub(super) fn set(&self, step: &'static str) {
        *lock(&self.0) = Some(step);
    }

    pub(super) fn in_words(&self) -> String {
        lock(&self.0)
            .map_or_else(|| "still connecting".to_owned(), |step| format!("still connecting ({step})"))
    }
}
