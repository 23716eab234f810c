//! Tests the servers that `deploy/redis-cluster` starts: with the launcher, and in containers. They can vote at once after
//! a restart, because they write every change to disk before they answer. The client relies on that only if the addresses contain
//! `appendfsync_always`.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::repository::tidy::read;
use harness::pausable::PausableClient;
use harness::process::{Directory, Process, command_without_settings, free_port, spawn_watchdog};
use harness::{LONG_TTL, SHORT_TTL, UnlessHeld, promptly, until};
use redlock_quorum::{AcquireError, NodeConfig, Once, Redlock, RedlockBuilder};

/// Servers that the launcher has started. They end with the test, even if its process is killed.
struct Launched {
    directory: Directory,
    port: u16,
    watchdog: Child,
}

impl Launched {
    /// Starts the servers, and returns the addresses that the launcher prints.
    fn start(kind: &str) -> (Self, String) {
        // Another process may use one of the next ports.
        for _ in 0..20 {
            // The members of a cluster also use the ports 10 000 above.
            let (directory, port) = (Directory::new(), free_port() - 10_000);
            let stop = r#"REDIS_CLUSTER_DIR="$0"/state "$1" stop; rm -r "$0""#;
            let arguments = [directory.path().into(), launcher().into()];
            let launched = Launched { watchdog: spawn_watchdog(stop, arguments), directory, port };
            if let Some(line) = launched.run(&["start", kind]) {
                let line = line.trim().strip_prefix("export REDLOCK_NODES='").expect("a line for a shell");
                let nodes = line.strip_suffix('\'').expect("the end of the process");
                return (launched, nodes.to_owned());
            }
        }
        panic!("the launcher does not start")
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(launcher());
        command
            .args(arguments)
            .env("REDIS_CLUSTER_DIR", self.directory.path().join("state"))
            .env("REDIS_CLUSTER_PORT", self.port.to_string())
            .env("REDLOCK_MAX_TTL_SECONDS", SHORT_TTL.as_secs().to_string());
        command
    }

    /// Cuts the append-only file of the first node just before a key.
    fn tear_file_at(&self, key: &str) {
        let folder = self.directory.path().join("state/node-1");
        let files =
            ["appendonlydir/appendonly.aof.1.incr.aof", "appendonly.aof"].map(|name| folder.join(name));
        let file = files.iter().find(|file| file.exists()).expect("an append-only file");
        let log = std::fs::read(file).expect("a readable file");
        let in_key = log.windows(key.len()).position(|bytes| bytes == key.as_bytes()).expect("the key");
        std::fs::write(file, &log[..in_key]).expect("a writable file");
    }

    /// Runs the launcher. Returns its output if it succeeds.
    fn run(&self, arguments: &[&str]) -> Option<String> {
        let output = self.command(arguments).output().expect("bash");
        println!("{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        output.status.success().then(|| String::from_utf8(output.stdout).expect("text"))
    }

    fn done(&self, arguments: &[&str]) {
        self.run(arguments).unwrap_or_else(|| panic!("{arguments:?} fails"));
    }
}

impl Drop for Launched {
    fn drop(&mut self) {
        self.run(&["stop"]);
        let _ = self.watchdog.kill();
        let _ = self.watchdog.wait();
    }
}

fn launcher() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/redis-cluster/redis-cluster"))
}

fn builder(nodes: &[String]) -> RedlockBuilder {
    Redlock::builder().nodes(nodes.to_vec()).ttl(SHORT_TTL).max_ttl(SHORT_TTL)
}

async fn client(nodes: &[String]) -> Redlock {
    promptly(builder(nodes).connect()).await.expect("all nodes are reachable")
}

#[tokio::test]
async fn launched_servers_can_vote_at_once_after_a_restart() {
    let (launched, nodes) = Launched::start("3");
    let nodes: Vec<String> = nodes.split(',').map(str::to_owned).collect();
    let redlock = client(&nodes).await;
    let guard = promptly(redlock.mutex("job").try_acquire()).await.expect("free");
    until("all nodes can vote", async || redlock.diagnose().await.voting() == nodes.len()).await;

    launched.done(&["kill", "2"]);
    until("an error of the killed node", async || redlock.diagnose().await.nodes()[1].trouble().is_some())
        .await;
    launched.done(&["restart", "2"]);
    let mut diagnosis = redlock.diagnose().await;
    until("the restarted node", async || {
        diagnosis = redlock.diagnose().await;
        diagnosis.nodes()[1].latency().is_some()
    })
    .await;
    assert!(diagnosis.nodes()[1].can_vote(), "{diagnosis:#}");
    // The node still has the key from before its restart.
    promptly(guard.extend(SHORT_TTL)).await.expect("held");
    until("an answer of every node", async || guard.last_report().granted() == nodes.len()).await;
    promptly(guard.release()).await.expect("the lock was held");

    // Without `appendfsync_always` in the addresses, the client does not trust the same servers yet.
    let bare: Vec<String> = nodes.iter().map(|node| node.replace("?appendfsync_always=true", "")).collect();
    assert_ne!(bare, nodes);
    let strict = builder(&bare).max_ttl(LONG_TTL).connect();
    let refused = promptly(strict).await.expect("all nodes are reachable").mutex("job").try_acquire().await;
    assert!(matches!(refused, Err(AcquireError::NotReady { .. })), "{refused:?}");
}

/// The torn end has the key of a holder that notices no restart.
#[tokio::test]
async fn extra_lengthy_launched_server_with_a_torn_file_keeps_earlier_data() {
    let (launched, node) = Launched::start("1");
    let short = || builder(std::slice::from_ref(&node));
    let job = async |redlock: &Redlock| {
        redlock.once("earlier").slot("1", Duration::MAX).run(async |_lock| ()).await
    };
    let paused = PausableClient::connect(short()).await;
    assert_eq!(promptly(job(&paused)).await.expect("a quorum"), Once::Ran(()));
    let holder = promptly(paused.mutex("job").acquire()).await.expect("free");
    paused.pause().await;

    launched.done(&["kill", "1"]);
    launched.tear_file_at("redlock:job");
    assert_eq!(launched.run(&["restart", "1"]).as_deref(), Some(""));

    let rival = promptly(short().connect()).await.expect("the server runs");
    let attempt =
        promptly(rival.mutex("job").try_acquire()).await.unless_held().expect("the server votes at once");
    assert!(attempt.is_some() && holder.remaining().is_zero());
    assert!(matches!(promptly(job(&rival)).await, Ok(Once::Skipped(_))));
    assert_eq!(rival.diagnose().await.findings(), []);
}

#[tokio::test]
async fn extra_lengthy_launcher_says_why_it_cannot_repair_a_file() {
    let (launched, node) = Launched::start("1");
    let _guard = promptly(client(&[node]).await.mutex("job").acquire()).await.expect("free");
    launched.done(&["kill", "1"]);
    launched.tear_file_at("redlock:job");

    let without_check = Directory::new();
    for folder in std::env::split_paths(&std::env::var_os("PATH").expect("a PATH")) {
        let Ok(programs) = std::fs::read_dir(folder) else { continue };
        for program in programs.flatten() {
            let link = without_check.path().join(program.file_name());
            if !link.is_symlink() && !link.to_string_lossy().ends_with("-check-aof") {
                std::os::unix::fs::symlink(program.path(), link).expect("a new link");
            }
        }
    }
    let output =
        launched.command(&["restart", "1"]).env("PATH", without_check.path()).output().expect("bash");
    let said = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(
        said.contains("redis-check-aof is missing") && said.contains("#a-torn-append-only-file"),
        "{said}"
    );
}

#[tokio::test]
async fn extra_lengthy_launched_cluster_replaces_a_killed_master() {
    let (launched, address) = Launched::start("--cluster");
    // The masters of a new cluster wait for `max_ttl`.
    let redlock = promptly(builder(&[address]).connect()).await;
    let redlock = redlock.expect("all nodes are reachable");
    drop(promptly(redlock.mutex("job").acquire()).await.expect("free"));
    let has_three = async |role: &str| launched.run(&["status"]).expect("it runs").matches(role).count() == 3;

    launched.done(&["kill", "1"]);
    until("a new master", async || has_three("master").await).await;
    launched.done(&["restart", "1"]);
    until("the former master is a replica", async || has_three("replica").await).await;
    drop(promptly(redlock.mutex("job").acquire()).await.expect("two nodes can vote"));
}

/// The master's replica is killed, too, so that no failover can help.
#[tokio::test]
async fn extra_lengthy_launched_cluster_grants_locks_without_one_master() {
    let (launched, address) = Launched::start("--cluster");
    let redlock = promptly(builder(&[address]).connect()).await;
    let redlock = redlock.expect("all nodes are reachable");
    drop(promptly(redlock.mutex("before").acquire()).await.expect("free"));
    let ask = |node: u16, line: &str| {
        let port = (launched.port + node - 1).to_string();
        let output = Command::new("redis-cli").args(["-p", &port]).args(line.split(' ')).output();
        String::from_utf8(output.expect("redis-cli").stdout).expect("text")
    };
    let follows_first = format!("master_port:{}", launched.port);
    let replica = (4..=6).find(|node| ask(*node, "INFO replication").contains(&follows_first));

    launched.done(&["kill", &replica.expect("a replica").to_string()]);
    launched.done(&["kill", "1"]);
    let misses_slots = |node| !ask(node, "CLUSTER INFO").contains("cluster_slots_fail:0");
    until("the other masters notice the failure", async || misses_slots(2) && misses_slots(3)).await;
    drop(promptly(redlock.mutex("after").acquire()).await.expect("two nodes can vote"));
}

/// A copy of the folder `server`, beside an empty folder for the data. `rules` are added to the last line of `users.acl`.
fn copied_settings(rules: &str) -> Directory {
    let directory = Directory::new();
    let settings = directory.path().join("server");
    std::fs::create_dir(&settings).expect("a new folder");
    for name in ["start", "repair", "redis.conf", "users.acl"] {
        let text = read(format!("deploy/redis-cluster/server/{name}"));
        let text = if name == "users.acl" { format!("{}{rules}\n", text.trim_end()) } else { text };
        std::fs::write(settings.join(name), text).expect("a new file");
    }
    directory
}

fn start_script(directory: &Directory, variables: &[(&str, &str)]) -> Command {
    let mut command = command_without_settings("sh");
    command.arg(directory.path().join("server/start")).args(["--port", "0", "--unixsocket", "socket"]);
    command.envs(variables.iter().copied());
    command.current_dir(directory.path()).stdout(Stdio::null());
    command
}

/// A server of the script that Docker Compose and Kubernetes run.
struct Container {
    _server: Process,
    directory: Directory,
}

impl Container {
    async fn start(variables: &[(&str, &str)]) -> Self {
        Self::start_with("", variables, &[]).await
    }

    async fn start_with(rules: &str, variables: &[(&str, &str)], arguments: &[&str]) -> Self {
        let directory = copied_settings(rules);
        let server = Process::run(start_script(&directory, variables).args(arguments));
        let container = Container { _server: server, directory };
        let needs_password = async || {
            let refused = builder(&[container.address()]).connect().await.expect_err("no password");
            format!("{refused:#}").contains("a password is required")
        };
        until("a server that needs a password", needs_password).await;
        container
    }

    fn address(&self) -> String {
        format!("redis+unix://{}/socket?appendfsync_always=true", self.directory.path().display())
    }

    /// Returns `None` if the server rejects the login.
    async fn log_in(&self, user: &str, password: &str) -> Option<Redlock> {
        let node = NodeConfig::new(self.address()).username(user).password(password);
        let mut outcome = None;
        until("a reply to the login", async || {
            match builder(&[]).nodes(vec![node.clone()]).connect().await {
                Ok(redlock) => outcome.replace(redlock).is_none(),
                Err(error) => format!("{error:#}").contains("wrong user name or password"),
            }
        })
        .await;
        outcome
    }
}

fn mode(file: &Path) -> u32 {
    std::fs::metadata(file).expect("a file").permissions().mode() & 0o777
}

/// The user may read the settings of the server, so `diagnose` would report wrong settings.
#[tokio::test]
async fn container_server_can_vote_and_needs_the_password() {
    let container = Container::start(&[("REDLOCK_PASSWORD", "secret")]).await;
    let redlock = container.log_in("locks", "secret").await.expect("the password");
    let guard = promptly(redlock.mutex("job").try_acquire()).await.expect("free");
    promptly(guard.release()).await.expect("the lock was held");
    let diagnosis = redlock.diagnose().await;
    assert!(diagnosis.findings().is_empty(), "{diagnosis:#}");
}

#[tokio::test]
async fn extra_lengthy_container_password_with_whitespace_works_and_is_not_stored() {
    const ODD: &str = r#"secret nopass +@all "%s' \n $x *"#;
    for (variable, password) in [(ODD, ODD), ("secret\n", "secret"), ("secret\r\n", "secret")] {
        let container = Container::start(&[("REDLOCK_PASSWORD", variable)]).await;
        assert!(container.log_in("locks", password).await.is_some(), "{variable:?}");
        assert!(container.log_in("locks", "other").await.is_none(), "{variable:?}");
        let users = container.directory.path().join("users.acl");
        assert!(!read(&users).contains("secret"), "{}", read(&users));
        assert_eq!(mode(&users), 0o600);
    }
}

#[tokio::test]
async fn extra_lengthy_container_in_a_rotation_accepts_both_passwords() {
    let variables = [
        ("REDLOCK_PASSWORD", "first"),
        ("REDLOCK_SECOND_PASSWORD", "second"),
        ("REDLOCK_OPERATOR_PASSWORD", "own"),
    ];
    // An installation can also have a password in its users.acl.
    let container = Container::start_with(" >listed", &variables, &[]).await;
    for password in ["first", "second", "listed"] {
        assert!(container.log_in("locks", password).await.is_some(), "{password}");
        assert!(container.log_in("operator", password).await.is_none(), "{password}");
    }
    assert!(container.log_in("locks", "own").await.is_none());
}

#[tokio::test]
async fn extra_lengthy_container_operator_lists_and_releases_locks() {
    let container =
        Container::start(&[("REDLOCK_PASSWORD", "secret"), ("REDLOCK_OPERATOR_PASSWORD", "own")]).await;
    let redlock = container.log_in("locks", "secret").await.expect("the password");
    let _guard = promptly(redlock.mutex("job").acquire()).await.expect("free");
    let refused = promptly(redlock.locks("", 10)).await.expect_err("only operators may list");
    assert!(format!("{refused:#}").contains("+scan"), "{refused:#}");

    let operator = container.log_in("operator", "own").await.expect("the password");
    let names = async || {
        let list = promptly(operator.locks("", 10)).await.expect("operators may list");
        list.locks().iter().map(|lock| lock.name().to_vec()).collect::<Vec<_>>()
    };
    assert_eq!(names().await, [b"job"]);
    promptly(operator.mutex("job").force_release()).await.expect("operators may release");
    assert!(names().await.is_empty());
}

#[tokio::test]
async fn extra_lengthy_container_allows_another_namespace_only_as_documented() {
    let page = read("deploy/redis-cluster/README.md");
    let rules = page.split('`').find(|code| code.starts_with("~shop")).expect("the rules");
    for (rules, is_allowed) in [(String::new(), false), (format!(" {rules}"), true)] {
        let container = Container::start_with(&rules, &[("REDLOCK_PASSWORD", "secret")], &[]).await;
        let address = format!("{}&user=locks&pass=secret", container.address());
        let redlock = builder(&[address]).namespace("shop").connect_lazy().expect("valid settings");
        let acquired = promptly(redlock.fenced_mutex("job").acquire()).await;
        assert_eq!(acquired.is_ok(), is_allowed, "{acquired:?}");
    }
}

/// Docker Compose passes an unset variable as an empty one.
#[tokio::test]
async fn container_with_empty_optional_passwords_adds_no_login() {
    let variables =
        [("REDLOCK_PASSWORD", "secret"), ("REDLOCK_SECOND_PASSWORD", ""), ("REDLOCK_OPERATOR_PASSWORD", "")];
    let container = Container::start(&variables).await;
    let users = read(container.directory.path().join("users.acl"));
    assert!(!users.contains("operator") && users.matches(" #").count() == 1, "{users}");
}

#[test]
fn container_with_bad_input_names_it_and_writes_nothing() {
    const PASSWORD: (&str, &str) = ("REDLOCK_PASSWORD", "secret");
    for (folder, variables, cause) in [
        (".", &[][..], "REDLOCK_PASSWORD must not be empty"),
        (".", &[("REDLOCK_PASSWORD", "\n")], "REDLOCK_PASSWORD must not be empty"),
        (".", &[PASSWORD, ("REDLOCK_SECOND_PASSWORD", "\n")], "REDLOCK_SECOND_PASSWORD must not be empty"),
        (
            ".",
            &[PASSWORD, ("REDLOCK_OPERATOR_PASSWORD", "\n")],
            "REDLOCK_OPERATOR_PASSWORD must not be empty",
        ),
        (".", &[PASSWORD, ("REDLOCK_MAX_TTL_SECONDS", "30s")], "REDLOCK_MAX_TTL_SECONDS is '30s', but must"),
        (".", &[PASSWORD, ("REDLOCK_MAX_TTL_SECONDS", "0")], "REDLOCK_MAX_TTL_SECONDS is '0', but must"),
        ("server", &[PASSWORD], "start the server in the folder for its data"),
    ] {
        let directory = copied_settings("");
        let mut command = start_script(&directory, variables);
        // A server that starts by mistake ends at once.
        let output =
            command.arg("--unknown").current_dir(directory.path().join(folder)).output().expect("sh");
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(cause), "{said}");
        assert!(!directory.path().join("users.acl").exists());
        assert_eq!(
            read(directory.path().join("server/users.acl")),
            read("deploy/redis-cluster/server/users.acl")
        );
    }
}

/// Otherwise, the kernel kills a full server, which then loads the same data again.
#[tokio::test]
async fn kubernetes_server_is_full_at_half_of_its_memory_limit() {
    let manifest = read("deploy/redis-cluster/kubernetes.yaml");
    let between =
        |begin, end| manifest.split_once(begin).and_then(|(_, rest)| rest.split_once(end)).expect(begin).0;
    let limit = between("limits: {memory: ", "Mi}").parse::<u64>().expect("a number") << 20;
    let arguments: Vec<_> = between("command: [sh, /etc/redlock/start", "]").split(", ").skip(1).collect();
    let container = Container::start_with("", &[("REDLOCK_PASSWORD", "secret")], &arguments).await;

    let client =
        redis::Client::open(format!("{}&user=locks&pass=secret", container.address())).expect("an address");
    let mut connection = client.get_connection().expect("the password");
    let info: redis::InfoDict = redis::cmd("INFO").query(&mut connection).expect("the user may ask");
    assert!(info.get("maxmemory").is_some_and(|bytes| (1..=limit / 2).contains(&bytes)), "{info:?}");
    assert_eq!(info.get::<String>("maxmemory_policy").as_deref(), Some("noeviction"));
}

/// Otherwise, the liveness probe ends each wait of a repair, and the server never starts.
#[test]
fn kubernetes_startup_probe_outlasts_a_repair() {
    let manifest = read("deploy/redis-cluster/kubernetes.yaml");
    let number = |section: &str, key: &str| -> u32 {
        let (_, rest) = manifest.split_once(section).and_then(|(_, rest)| rest.split_once(key)).expect(key);
        let digits = rest.split(|letter: char| !letter.is_ascii_digit()).next();
        digits.and_then(|digits| digits.parse().ok()).expect("a number")
    };
    let allowed = number("startupProbe:", "periodSeconds: ") * number("startupProbe:", "failureThreshold: ");
    assert_eq!(allowed, 3600, "the README promises an hour");
    assert!(number("REDLOCK_MAX_TTL_SECONDS", "value: \"") + 5 < allowed);
}

/// The servers refuse fenced locks to a client that spells their addresses differently.
#[test]
fn manifests_of_the_manual_have_the_addresses_of_the_readme() {
    let addresses = |page: &str| -> Vec<String> {
        let text = read(page);
        let values = text.split("- name: REDLOCK_NODES").skip(1);
        values.map(|rest| rest.split('"').nth(1).expect("a string").split_whitespace().collect()).collect()
    };
    let readme = addresses("deploy/redis-cluster/README.md");
    for name in ["worker", "leader", "cronjob"] {
        assert_eq!(addresses(&format!("examples/kubernetes/{name}.yaml")), readme[..1], "{name}");
    }
}

#[test]
fn documented_env_file_is_private_and_never_overwritten() {
    let page = read("deploy/redis-cluster/README.md");
    let line = page.lines().find(|line| line.contains("> .env")).expect("the command");
    let directory = Directory::new();
    let succeeds = |password: &str| {
        let script = format!("umask 022; openssl() {{ echo {password}; }}; {line}");
        Command::new("sh")
            .args(["-c", &script])
            .current_dir(directory.path())
            .output()
            .expect("sh")
            .status
            .success()
    };
    assert!(succeeds("first") && !succeeds("second"));
    let file = directory.path().join(".env");
    assert_eq!((read(&file).as_str(), mode(&file)), ("REDLOCK_PASSWORD=first\n", 0o600));
}
