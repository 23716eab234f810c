//! The process table. Only Linux shows all details. Reading it can take long on a large machine.

use std::io::Read;
use std::process::Command;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, getpgid, getpid};
use rustix::time::{ClockId, clock_gettime};

/// The unit of start times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// A process that still runs.
#[derive(Clone)]
pub(crate) struct Process {
    pub(crate) id: Pid,
    pub(crate) name: String,
    /// `None` if the group belongs to an outer PID namespace.
    pub(crate) group: Option<Pid>,
    pub(crate) origin: Option<Origin>,
}

/// Where and when a process has started. Only known on Linux.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Origin {
    pub(crate) session: i32,
    /// Clock ticks since the start of the machine.
    pub(crate) started_at: u128,
}

impl Process {
    pub(crate) fn all() -> Vec<Process> {
        let is_linux = cfg!(any(target_os = "linux", target_os = "android"));
        let table = if is_linux { Process::all_in_proc() } else { Process::all_in_ps() };
        table.unwrap_or_default()
    }

    fn all_in_proc() -> Option<Vec<Process>> {
        if !has_own_proc() {
            return None;
        }
        let names = std::fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.file_name());
        Some(names.filter_map(|name| Process::read(name.to_str()?)).collect())
    }

    /// Reads the entry `id` of `/proc`.
    pub(crate) fn read(id: &str) -> Option<Process> {
        // One read gives the whole line. `fs::read` would need several for each process of the machine.
        let mut line = [0; 2048];
        let length = std::fs::File::open(format!("/proc/{id}/stat")).ok()?.read(&mut line).ok()?;
        let line = String::from_utf8_lossy(&line[..length]);
        // For example `4711 (sleep) S 1 4710 4700 ..`. The name can contain anything.
        let (start, fields) = line.rsplit_once(") ")?;
        let (id, name) = start.split_once(" (")?;
        // As numbered in proc_pid_stat(5), where the id is 1, and the name is 2.
        let field = |number: usize| fields.split(' ').nth(number - 3);
        field(3).filter(|state| is_alive(state))?;
        let group = parse_id(field(5)?);
        let origin = Origin { session: field(6)?.parse().ok()?, started_at: field(22)?.parse().ok()? };
        Some(Process { id: parse_id(id)?, name: name.to_owned(), group, origin: Some(origin) })
    }

    fn all_in_ps() -> Option<Vec<Process>> {
        let options = ["-A", "-o", "pid=", "-o", "pgid=", "-o", "stat=", "-o", "comm="];
        let output = Command::new("/bin/ps").args(options).output().ok()?;
        Some(String::from_utf8_lossy(&output.stdout).lines().filter_map(Process::parse_ps).collect())
    }

    fn parse_ps(line: &str) -> Option<Process> {
        let mut fields = line.split_whitespace();
        let id = parse_id(fields.next()?)?;
        let group = parse_id(fields.next()?);
        fields.next().filter(|state| is_alive(state))?;
        Some(Process { id, name: fields.collect::<Vec<_>>().join(" "), group, origin: None })
    }

    /// Whether the same process is known to still run in the same group. Much cheaper than the whole table.
    pub(crate) fn is_unchanged(&self) -> bool {
        let present = Process::read(&self.id.as_raw_nonzero().to_string());
        present.is_some_and(|present| present.origin == self.origin && present.group == self.group)
    }

    /// Returns the value of a variable at the start of the process.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        let variables = self.file("environ")?;
        let value = variables.split('\0').find_map(|variable| variable.strip_prefix(name)?.strip_prefix('='));
        value.map(str::to_owned)
    }

    pub(crate) fn has_first_argument(&self, argument: &str) -> bool {
        self.file("cmdline").is_some_and(|words| words.split('\0').nth(1) == Some(argument))
    }

    fn file(&self, name: &str) -> Option<String> {
        let bytes = std::fs::read(format!("/proc/{}/{name}", self.id.as_raw_nonzero())).ok()?;
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }
}

/// If `/proc` belongs to another PID namespace, a signal to one of its ids can hit a foreign process.
fn has_own_proc() -> bool {
    Process::read("self").is_some_and(|own| own.id == getpid())
}

/// Whether a process is known to have ended. Without `/proc`, a zombie may count as running.
pub(crate) fn has_ended(id: Pid) -> bool {
    // `/proc` can hide the processes of other users, so a missing entry proves nothing.
    let line = std::fs::read_to_string(format!("/proc/{}/stat", id.as_raw_nonzero())).unwrap_or_default();
    let is_zombie = line.rsplit_once(") ").is_some_and(|(_, state)| !is_alive(state));
    is_zombie && has_own_proc() || getpgid(Some(id)) == Err(Errno::SRCH)
}

/// The time since the start of the machine. The same for all processes, and it continues in a suspend.
pub(crate) fn now() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let time = clock_gettime(ClockId::Boottime);
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let time = clock_gettime(ClockId::Monotonic);
    Duration::new(
        u64::try_from(time.tv_sec).unwrap_or_default(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

/// Waits for the next clock tick, and returns it. Only processes that start afterwards have this start time.
pub(crate) fn next_tick() -> u128 {
    let elapsed = now().as_nanos() % TICK.as_nanos();
    std::thread::sleep(TICK - Duration::from_nanos(elapsed.try_into().expect("less than a tick")));
    now().as_nanos() / TICK.as_nanos()
}

/// The group of a process that is just being removed is -1.
pub(crate) fn parse_id(text: &str) -> Option<Pid> {
    text.parse().ok().filter(|id| *id > 0).and_then(Pid::from_raw)
}

fn is_alive(state: &str) -> bool {
    !state.starts_with(['Z', 'X'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_of_ps_is_parsed_unless_it_shows_a_zombie() {
        let process = Process::parse_ps("  4711  4710 S+   my filter").expect("it runs");
        assert_eq!(Some(process.id), Pid::from_raw(4711));
        assert_eq!(process.group, Pid::from_raw(4710));
        assert_eq!(process.name, "my filter");
        assert!(Process::parse_ps("  4711  4710 Z+   gzip").is_none());
    }
}
