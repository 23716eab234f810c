//! Child processes that cannot outlive the test, mostly `redis-server`, and temporary directories.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};

use rustix::process::{Pid, Resource, Signal, getrlimit, kill_process, setrlimit};
use tokio::net::TcpSocket;

/// A child process. It is killed on drop, even if it is paused.
pub struct Process {
    child: Child,
    /// If this process is killed, it drops nothing. Then the watchdog kills the child, and deletes its files.
    watchdog: Child,
}

/// The environment of a server. The default is the environment of this process.
#[derive(Clone, Default)]
pub struct ServerEnvironment {
    /// Additional environment variables.
    pub variables: Vec<(&'static str, OsString)>,
    /// The network namespace of the host.
    pub namespace: Option<String>,
}

impl Process {
    pub fn start(directory: &Path, arguments: &[String], surroundings: &ServerEnvironment) -> Self {
        allow_many_files();
        let child = spawn_server(directory, arguments, surroundings);
        let orphan = [OsString::from(child.id().to_string()), directory.into()];
        Process { watchdog: spawn_watchdog(r#"kill -KILL "$0"; rm -r "$1""#, orphan), child }
    }

    /// Runs any other program.
    pub fn run(command: &mut Command) -> Self {
        allow_many_files();
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let orphan = [OsString::from(child.id().to_string())];
        Process { watchdog: spawn_watchdog(r#"kill -KILL "$0""#, orphan), child }
    }

    /// The standard output, if it is a pipe. Can be called once.
    pub fn take_stdout(&mut self) -> ChildStdout {
        self.child.stdout.take().expect("a pipe that nobody has taken")
    }

    /// Closes the standard input, if it is a pipe.
    pub fn close_input(&mut self) {
        self.child.stdin = None;
    }

    /// The exit status, if the process has ended.
    pub fn exit(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our own child")
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn has_ended(&mut self) -> bool {
        self.exit().is_some()
    }

    pub fn stop(&self) {
        self.signal(Signal::STOP);
    }

    pub fn cont(&self) {
        self.signal(Signal::CONT);
    }

    /// Asks for a clean shutdown.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Kills the process without a clean shutdown.
    pub fn kill(&self) {
        self.signal(Signal::KILL);
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("our own child, not waited for yet");
    }
}

impl Drop for Process {
    /// Ends the watchdog first. Otherwise, the watchdog could kill another process that gets the process id of the child.
    fn drop(&mut self) {
        for child in [&mut self.watchdog, &mut self.child] {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Raises the soft limit of open files. It is usually 1024 on Linux and 256 on macOS, and one test alone needs about 1000.
fn allow_many_files() {
    // macOS can refuse more.
    const FILES: u64 = 10_240;
    let mut limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.map_or(FILES, |maximum| maximum.min(FILES));
    if limit.current.is_some_and(|current| current < wanted) {
        limit.current = Some(wanted);
        setrlimit(Resource::Nofile, limit).expect("within the hard limit");
    }
}

/// An unused path. The name is random, because an interrupted run leaves its files, and process ids are reused.
pub(super) fn temporary_path() -> PathBuf {
    std::env::temp_dir().join(format!("redlock-quorum-{:x}", rand::random::<u64>()))
}

/// A new temporary directory. It is removed on drop.
pub struct Directory(PathBuf);

impl Directory {
    #[expect(clippy::new_without_default, reason = "it creates a directory")]
    pub fn new() -> Self {
        let directory = temporary_path();
        std::fs::create_dir(&directory).expect("a temporary directory");
        Directory(directory)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Deletes the data that the server has saved.
    pub fn forget_data(&self) {
        let _ = std::fs::remove_file(self.0.join("dump.rdb"));
        let _ = std::fs::remove_file(self.0.join("appendonly.aof"));
        let _ = std::fs::remove_dir_all(self.0.join("appendonlydir"));
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// The server program: `redis-server`, or the value of `REDLOCK_TEST_SERVER`. The latter may not support TLS, so it is not used
/// for TLS tests.
pub fn program(arguments: &[String]) -> OsString {
    let speaks_tls = arguments.iter().any(|argument| argument == "--tls-port");
    let named = std::env::var_os("REDLOCK_TEST_SERVER").filter(|_| !speaks_tls);
    named.unwrap_or_else(|| "redis-server".into())
}

fn spawn_server(directory: &Path, arguments: &[String], surroundings: &ServerEnvironment) -> Child {
    let program = program(arguments);
    let mut command = match &surroundings.namespace {
        None => Command::new(&program),
        Some(namespace) => in_namespace(namespace, &program),
    };
    command.envs(surroundings.variables.iter().cloned()).arg("--dir").arg(directory).args(arguments);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().unwrap_or_else(|error| match error.kind() {
        ErrorKind::NotFound => {
            panic!("{program:?} is missing: install Redis, or use tests/run, which installs it")
        }
        _ => panic!("{program:?} does not start: {error}"),
    })
}

/// `ip` replaces itself with the program, so the server keeps the process id of `ip`.
fn in_namespace(namespace: &str, program: &OsString) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", namespace]).arg(program);
    command
}

/// Prepares a program that inherits no `REDLOCK_` variable except `REDLOCK_TEST_*`. `tests/run` unsets a
/// contributor's settings, but a plain `cargo test` does not.
pub fn command_without_settings(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (variable, _) in std::env::vars_os() {
        let name = variable.to_string_lossy();
        if name.starts_with("REDLOCK_") && !name.starts_with("REDLOCK_TEST_") {
            command.env_remove(variable);
        }
    }
    command
}

/// Runs `clear_up` when this process ends, however it ends. The watchdog reads from a pipe that closes at that moment.
pub fn spawn_watchdog(clear_up: &str, arguments: impl IntoIterator<Item = OsString>) -> Child {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("read _; {clear_up}")]).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().expect("a shell")
}

/// A port that was free a moment ago.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.local_addr().expect("a bound listener").port()
}

/// Occupies a port. Connections to it are refused.
///
/// Outside Linux, the port stays free: macOS would let connections to a bound port time out.
pub fn reserve(address: &str) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    if cfg!(not(target_os = "linux")) {
        return Ok(socket);
    }
    // With this option, `bind` succeeds although old connections still use the port. Later, the option would also let other
    // servers use the port.
    socket.set_reuseaddr(true)?;
    socket.bind(address.parse().map_err(std::io::Error::other)?)?;
    socket.set_reuseaddr(false)?;
    Ok(socket)
}

/// The memory of this process in KiB: now (`VmRSS:`) or at its maximum (`VmHWM:`).
pub fn memory_kib(field: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find(|line| line.starts_with(field)).expect("a line for the field");
    line.split_whitespace().nth(1).and_then(|kib| kib.parse().ok()).expect("a number of kilobytes")
}
