//! The warnings about a job that the command prints, too, because it has no log.

use std::fmt;

use crate::protocol::text::printable;

#[derive(Clone)]
pub(crate) struct JobWarnings {
    pub(crate) job: String,
    /// Set by the command.
    pub(crate) print: Option<fn(&str)>,
}

impl JobWarnings {
    /// `predicate` continues a sentence that begins with "the job NAME".
    pub(crate) fn warn(&self, predicate: fmt::Arguments<'_>) {
        let warning = format!("the job {} {predicate}", printable(&self.job));
        warn!("{warning}");
        if let Some(print) = self.print {
            print(&warning);
        }
    }
}
