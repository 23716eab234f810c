//! The process table. Only known on Linux: on other systems, it is empty.

use rustix::process::Pid;

/// A process that still runs.
pub(crate) struct Process {
    pub(crate) id: i32,
    pub(crate) name: String,
    group: i32,
    session: i32,
}

impl Process {
    /// Returns the processes in the session of this one. Daemons have their own.
    pub(crate) fn of_session() -> Vec<Process> {
        let (Some(own), Ok(entries)) = (Process::read("self"), std::fs::read_dir("/proc")) else {
            return Vec::new();
        };
        let processes = entries.filter_map(|entry| Process::read(entry.ok()?.file_name().to_str()?));
        processes.filter(|process| process.session == own.session).collect()
    }

    fn read(id: &str) -> Option<Process> {
        let state = std::fs::read(format!("/proc/{id}/stat")).ok()?;
        let state = String::from_utf8_lossy(&state);
        // For example `4711 (sleep) S 1 4710 4700 ..`: the id, the name, the state, the parent, the group and the session. The name can
        // contain anything.
        let (start, fields) = state.rsplit_once(") ")?;
        let (id, name) = start.split_once(" (")?;
        let mut fields = fields.split(' ');
        fields.next().filter(|state| !matches!(*state, "Z" | "X"))?;
        let (group, session) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
        Some(Process { id: id.parse().ok()?, name: name.to_owned(), group, session })
    }

    pub(crate) fn is_in(&self, group: Pid) -> bool {
        self.group == group.as_raw_nonzero().get()
    }

    /// Returns whether the process was started with a `NAME=value` that begins with this string.
    pub(crate) fn has_variable(&self, start: &str) -> bool {
        let variables = std::fs::read(format!("/proc/{}/environ", self.id)).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|variable| variable.starts_with(start.as_bytes()))
    }
}
