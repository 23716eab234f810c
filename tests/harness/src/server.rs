//! Starts and controls one `redis-server`, for tests, benchmarks and examples.
//!
//! Tests control a server through a Unix socket in its directory, as the user `operator`. So they can still control it after they
//! have blocked its port or changed its passwords and rights.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use redis::aio::MultiplexedConnection;
use redis::{AsyncConnectionConfig, Cmd, FromRedisValue};
use tokio::net::TcpSocket;

use super::LONG_TTL;
use super::age::{NAMESPACE, UPTIME};
use super::clock::Clock;
use super::hosts::Host;
use super::process::{self, Directory, Process, ServerEnvironment, free_port};

/// Time limit for everything that must happen. It usually takes milliseconds, but a machine that does much other work can need
/// seconds. No test measures speed: `cargo bench` does that.
pub const PROMPT: Duration = Duration::from_secs(30);

/// Returns the arguments that create the user from docs/servers.md. This user has only the rights that a client needs.
/// `Cluster::builder` logs in as this user, and `over` as the default user, which can run any command.
fn restricted_user() -> impl Iterator<Item = String> {
    let guide = include_str!("../../../docs/servers.md");
    let rules =
        guide.lines().find_map(|line| line.strip_prefix("ACL SETUSER ")).expect("the line in the guide");
    // Some tests use the empty namespace to reach the key of a job or a permit.
    std::iter::once("--user")
        .chain(rules.split(' '))
        .chain(["~#held"])
        .map(|word| word.replace(">PASSWORD", ">secret"))
}

/// The address of servers that are not started on a `Host`.
pub(super) const HERE: &str = "127.0.0.1";

/// How often a condition is checked.
pub(super) const POLL: Duration = Duration::from_millis(5);

/// The arguments of all servers: nothing is saved to disk, and tests can run any command.
#[rustfmt::skip]
const ARGUMENTS: [&str; 15] = [
    "--unixsocket", "socket",
    "--save", "", "--appendonly", "no", "--loglevel", "warning",
    "--user", "operator", "on", "nopass", "~*", "&*", "+@all",
];

const NO_TRACKING: &str = "-client|tracking";

/// The arguments of a server that does not report changed keys to the holders.
pub const SILENT: [&str; 8] = ["--user", "default", "on", "nopass", "~*", "&*", "+@all", NO_TRACKING];

/// Whether the tests run on the oldest supported server. The installed one is never that old.
pub fn is_redis_6() -> bool {
    static IS_6: LazyLock<bool> = LazyLock::new(|| {
        std::env::var_os("REDLOCK_TEST_SERVER").is_some() && matches!(redis_version(&[]), Some((6, _)))
    });
    *IS_6
}

/// The major and minor version of the program that gets these arguments. `None` for Valkey.
fn redis_version(arguments: &[String]) -> Option<(u32, u32)> {
    let output = Command::new(process::program(arguments)).arg("--version").output().ok()?;
    let output = String::from_utf8_lossy(&output.stdout);
    let mut numbers = output.strip_prefix("Redis server v=")?.split('.');
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// Since 8.12, Redis refuses a cluster bus without TLS by default. Other servers may not know the setting that allows it.
fn protects_cluster_bus(arguments: &[String]) -> bool {
    is_cluster_member(arguments) && redis_version(arguments).is_some_and(|version| version >= (8, 12))
}

fn is_cluster_member(arguments: &[String]) -> bool {
    arguments.iter().any(|argument| argument == "--cluster-enabled")
}

/// Redis 6 always allows `DEBUG`, and can deny only whole commands.
fn adapt_to_redis_6(arguments: &mut Vec<String>) {
    if let Some(index) = arguments.iter().position(|argument| argument == "--enable-debug-command") {
        arguments.drain(index..index + 2);
    }
    for rule in arguments.iter_mut().filter(|argument| *argument == NO_TRACKING) {
        *rule = "-client".to_owned();
    }
}

/// One server without persistence, and its process.
pub struct Server {
    pub(super) host: String,
    port: u16,
    arguments: Vec<String>,
    directory: Directory,
    surroundings: ServerEnvironment,
    condition: Condition,
    /// Keeps the port of a killed server, so that no other test starts a server there.
    reserved_port: Option<TcpSocket>,
}

enum Condition {
    Running(Process),
    Stopped(Process),
    Dead,
}

impl Server {
    /// Starts an [aged](crate::age) server, and waits until it answers.
    pub async fn start() -> Self {
        Server::start_with(&[]).await
    }

    /// Starts a server with more arguments.
    pub async fn start_with(arguments: &[&str]) -> Self {
        let arguments = owned(arguments);
        Server::start_in(|_, _| arguments.clone()).await
    }

    /// Starts a server with arguments that contain its port, or files in its directory.
    pub async fn start_in(arguments: impl Fn(&Path, u16) -> Vec<String>) -> Self {
        let server = Server::start_early(None, arguments).await;
        // A member of a Redis Cluster accepts no key until it has slots.
        if !is_cluster_member(&server.arguments) {
            server.age(NAMESPACE, LONG_TTL).await;
        }
        server
    }

    /// Starts a server that is not aged. With the default settings, it can vote after `max_ttl`.
    pub async fn start_new(arguments: &[&str]) -> Self {
        Server::start_under(ServerEnvironment::default(), HERE, |_, _| owned(arguments)).await
    }

    /// Starts a server that reports a long uptime, but that no client has used.
    pub async fn start_unused(arguments: &[&str]) -> Self {
        Server::start_early(None, |_, _| owned(arguments)).await
    }

    pub(super) async fn start_early(
        host: Option<&Host>,
        arguments: impl Fn(&Path, u16) -> Vec<String>,
    ) -> Self {
        let clock = Clock::behind(UPTIME);
        let mut surroundings = clock.as_ref().map(Clock::surroundings).unwrap_or_default();
        surroundings.namespace = host.map(|host| host.name().to_owned());
        let mut server = Server::start_under(surroundings, host.map_or(HERE, Host::address), arguments).await;
        if let Some(clock) = clock {
            clock.advance(UPTIME);
        }
        // The next process gets the clock of this machine.
        server.surroundings.variables.clear();
        server
    }

    pub(super) async fn start_under(
        surroundings: ServerEnvironment,
        host: &str,
        arguments: impl Fn(&Path, u16) -> Vec<String>,
    ) -> Self {
        // Another process may take the port first.
        for _ in 0..20 {
            let (directory, port) = (Directory::new(), free_port());
            let arguments = arguments(directory.path(), port);
            let (host, surroundings) = (host.to_owned(), surroundings.clone());
            let condition = Condition::Dead;
            let mut server =
                Server { host, port, arguments, directory, surroundings, condition, reserved_port: None };
            if server.try_start(&[]).await {
                return server;
            }
        }
        panic!("no server starts with these arguments: the tests need Valkey, or Redis 7 or later")
    }

    /// Returns false if another process has the port.
    async fn try_start(&mut self, more: &[&str]) -> bool {
        let mut process = self.spawn(more);
        let is_up = self.comes_up(&mut process).await;
        if is_up {
            self.condition = Condition::Running(process);
        }
        is_up
    }

    fn spawn(&mut self, more: &[&str]) -> Process {
        let port = self.port.to_string();
        let mut arguments = owned(&ARGUMENTS);
        arguments.extend(restricted_user());
        if self.arguments.iter().any(|argument| argument == NO_TRACKING) {
            arguments.push(NO_TRACKING.to_owned());
        }
        arguments.extend(owned(&["--bind", &self.host, "--port", &port]));
        arguments.extend(self.arguments.iter().cloned().chain(owned(more)));
        if is_redis_6() {
            adapt_to_redis_6(&mut arguments);
        }
        if self.host == HERE && protects_cluster_bus(&arguments) {
            arguments.extend(owned(&["--cluster-bus-port-protected-mode", "no"]));
        }
        self.reserved_port = None;
        Process::start(self.directory.path(), &arguments, &self.surroundings)
    }

    /// Waits until the process answers. Returns false if it exits instead.
    async fn comes_up(&self, process: &mut Process) -> bool {
        let started = Instant::now();
        while !self.is_answered_by(process.id()).await {
            if process.has_ended() {
                return false;
            }
            assert!(started.elapsed() < PROMPT, "the server does not answer at {:?}", self.socket());
            tokio::time::sleep(POLL).await;
        }
        true
    }

    /// Also true while the server loads its data.
    async fn is_answered_by(&self, process_id: u32) -> bool {
        let info: Option<String> = self.try_ask(redis::cmd("INFO").arg("server")).await.ok();
        let answering = info.and_then(|info| field_of(&info, "process_id"));
        answering.is_some_and(|id| id == process_id.to_string())
    }

    /// The directory of the server's files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The Unix socket, which works even if the port is blocked.
    pub fn socket(&self) -> PathBuf {
        self.directory().join("socket")
    }

    /// Kills the process. Its connections are reset, new ones are refused, and its data is lost.
    pub fn kill(&mut self) {
        self.condition = Condition::Dead;
        self.reserved_port = process::reserve(&self.address()).ok();
    }

    /// Pauses the process (`SIGSTOP`). Connections stay open, but the server reads nothing until [`cont`](Self::cont).
    pub fn pause(&mut self) {
        self.condition = match std::mem::replace(&mut self.condition, Condition::Dead) {
            Condition::Running(process) => {
                process.stop();
                Condition::Stopped(process)
            }
            other => other,
        };
    }

    /// Continues a paused process.
    pub fn cont(&mut self) {
        self.condition = match std::mem::replace(&mut self.condition, Condition::Dead) {
            Condition::Stopped(process) => {
                process.cont();
                Condition::Running(process)
            }
            other => other,
        };
    }

    /// Kills the server and starts it on the same port, without its data.
    pub async fn restart_empty(&mut self) {
        self.restart_empty_with(&[]).await;
    }

    /// Kills the server and starts it without its data, with more arguments.
    pub async fn restart_empty_with(&mut self, more: &[&str]) {
        self.kill();
        self.directory.forget_data();
        self.start_again(more).await;
    }

    /// Kills the server and starts it on the same port with more arguments. Returns when it has loaded the data that it had saved.
    pub async fn restart_with_its_data(&mut self, more: &[&str]) {
        self.kill();
        self.start_again(more).await;
        let started = Instant::now();
        while self.info("persistence", "loading").await != "0" {
            assert!(started.elapsed() < PROMPT, "{} still loads its data", self.address());
            tokio::time::sleep(POLL).await;
        }
    }

    /// Kills the server, and checks that it exits when it is started with its data and more arguments.
    pub async fn fail_to_restart(&mut self, more: &[&str]) {
        self.kill();
        let mut process = self.spawn(more);
        crate::until("the exit of the server", async || process.has_ended()).await;
        self.kill();
    }

    /// Kills the server and starts it again. Returns while it loads its data, and replies `LOADING` after each key.
    pub async fn restart_and_load_slowly(&mut self, per_key: Duration) {
        let delay = per_key.as_micros().to_string();
        self.kill();
        self.start_again(&["--key-load-delay", &delay, "--loading-process-events-interval-bytes", "1024"])
            .await;
    }

    async fn start_again(&mut self, more: &[&str]) {
        let started = Instant::now();
        while !self.try_start(more).await {
            assert!(started.elapsed() < PROMPT, "port {} is still in use", self.port);
        }
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.port)
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn is_running(&self) -> bool {
        matches!(self.condition, Condition::Running(_))
    }

    /// Runs a command on a new connection.
    pub async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> T {
        self.try_ask(command).await.unwrap_or_else(|error| panic!("{}: {error}", self.address()))
    }

    pub async fn try_ask<T: FromRedisValue>(&self, command: &Cmd) -> redis::RedisResult<T> {
        self.asker().ask(command).await
    }

    pub(super) fn asker(&self) -> Asker {
        Asker(self.socket())
    }

    /// Runs a command as an operator would type it, with spaces between the words.
    pub async fn type_in<T: FromRedisValue>(&self, line: &str) -> T {
        self.ask(&typed(line)).await
    }

    /// Sends several commands in one write, so that no other client comes between them. A full server refuses transactions.
    pub async fn type_in_at_once(&self, lines: &[&str]) {
        let mut commands = redis::pipe();
        for line in lines {
            commands.add_command(typed(line));
        }
        let client = redis::Client::open(self.asker().url()).expect("an address");
        let mut connection = patient_connection(&client).await.expect("a running server");
        commands.exec_async(&mut connection).await.expect("valid commands");
    }

    pub async fn set(&self, key: &str, value: &str) {
        self.type_in::<()>(&format!("SET {key} {value}")).await;
    }

    pub async fn value(&self, key: &str) -> Option<String> {
        self.type_in(&format!("GET {key}")).await
    }

    /// Deletes a key and its shadow, as `force_release` does.
    pub async fn delete(&self, key: &str) {
        let namespace = key.split_once([':', '#']).map_or("", |(namespace, _)| namespace);
        self.type_in_at_once(&[&format!("HDEL {namespace}#held ={key}"), &format!("DEL {key}")]).await;
    }

    /// Deletes only a key, as an eviction does. The statistics do not count it.
    pub async fn evict(&self, key: &str) {
        self.type_in::<()>(&format!("DEL {key}")).await;
    }

    /// The remaining time to live of a key.
    pub async fn expiry(&self, key: &str) -> Option<Duration> {
        let millis: i64 = self.type_in(&format!("PTTL {key}")).await;
        u64::try_from(millis).ok().map(Duration::from_millis)
    }

    pub async fn all_keys(&self) -> Vec<String> {
        self.type_in("KEYS *").await
    }

    /// All keys except ledgers, markers and last polls, which stay when no lock is held.
    pub async fn keys(&self) -> Vec<String> {
        let mut keys = self.all_keys().await;
        keys.retain(|key| !key.ends_with("#held") && !key.ends_with("#node") && !key.contains("#polls:"));
        keys
    }

    /// How often a command was called since the last `CONFIG RESETSTAT`, including refused calls.
    pub async fn calls(&self, command: &str) -> u64 {
        let info: String = self.type_in("INFO commandstats").await;
        let counts = field_of(&info, &format!("cmdstat_{command}"));
        let calls = counts.as_deref().and_then(|counts| counts.split(',').next()?.strip_prefix("calls="));
        calls.map_or(0, |calls| calls.parse().expect("a number"))
    }

    /// One field of `INFO`.
    pub async fn info(&self, section: &str, field: &str) -> String {
        let info: String = self.type_in(&format!("INFO {section}")).await;
        field_of(&info, field).unwrap_or_else(|| panic!("{field} in {info}"))
    }
}

/// Sends commands to a server without borrowing the [`Server`].
pub(super) struct Asker(PathBuf);

impl Asker {
    pub(super) async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> redis::RedisResult<T> {
        ask_at(&self.url(), command).await
    }

    fn url(&self) -> String {
        format!("redis+unix://{}?user=operator&pass=any", self.0.display())
    }
}

pub(super) async fn ask_at<T: FromRedisValue>(url: &str, command: &Cmd) -> redis::RedisResult<T> {
    let mut connection = patient_connection(&redis::Client::open(url)?).await?;
    command.query_async(&mut connection).await
}

/// Opens a connection of the crate `redis`. By default, that crate waits only 500 ms for a reply.
pub async fn patient_connection(client: &redis::Client) -> redis::RedisResult<MultiplexedConnection> {
    let config =
        AsyncConnectionConfig::new().set_connection_timeout(Some(PROMPT)).set_response_timeout(Some(PROMPT));
    client.get_multiplexed_async_connection_with_config(&config).await
}

pub(super) fn typed(line: &str) -> Cmd {
    let mut words = line.split(' ');
    let mut command = redis::cmd(words.next().expect("a command"));
    words.for_each(|word| {
        command.arg(word);
    });
    command
}

pub fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

pub(super) fn field_of(info: &str, field: &str) -> Option<String> {
    let mut lines = info.lines().filter_map(|line| line.split_once(':'));
    lines.find(|(name, _)| *name == field).map(|(_, value)| value.trim().to_owned())
}
