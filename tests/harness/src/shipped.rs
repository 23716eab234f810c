//! A server as users run it: started by `deploy/redis-cluster/server/start`, with the files beside it.
//!
//! Unlike a [`Server`](crate::Server), it has no user for tests. They only have the login of the clients.

use std::ffi::OsStr;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use redis::{Cmd, FromRedisValue, RedisResult};
use tokio::net::TcpSocket;

use crate::process::{self, Directory, Process, free_port};
use crate::server::{HERE, ask_at, field_of};
use crate::{PROMPT, is_redis_6, owned, until, until_within};

pub const FOLDER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/redis-cluster");
pub const README: &str = include_str!("../../../deploy/redis-cluster/README.md");

/// The password of a new server.
pub const PASSWORD: &str = "secret";

const PORT_IS_TAKEN: &str = "Address already in use";

pub struct ShippedServer {
    /// `REDLOCK_PASSWORD` of the next start.
    pub password: &'static str,
    /// `REDLOCK_SECOND_PASSWORD` of the next start.
    pub second_password: Option<&'static str>,
    /// `REDLOCK_MAX_TTL_SECONDS` of the next start.
    pub max_ttl_seconds: Option<&'static str>,
    /// The script of the next start.
    pub script: PathBuf,
    port: u16,
    arguments: Vec<String>,
    process: Option<Process>,
    /// Keeps the port of a stopped server, so that no other test starts a server there.
    reserved_port: Option<TcpSocket>,
    directory: Directory,
}

/// The setting `nodes` for these servers.
pub fn nodes(servers: &[ShippedServer]) -> String {
    servers.iter().map(ShippedServer::url).collect::<Vec<_>>().join(",")
}

impl ShippedServer {
    /// Starts a server without data. The script passes the arguments on.
    pub async fn start(arguments: &[&str]) -> Self {
        let mut server = ShippedServer {
            password: PASSWORD,
            second_password: None,
            max_ttl_seconds: None,
            script: format!("{FOLDER}/server/start").into(),
            port: free_port(),
            arguments: owned(arguments),
            process: None,
            reserved_port: None,
            directory: Directory::new(),
        };
        // The script looks for these names in `PATH`. The image of Valkey has such links, too.
        let program = Command::new("sh")
            .args(["-c", r#"realpath "$(command -v "$0")""#])
            .arg(process::program(&[]))
            .output();
        let program = String::from_utf8(program.expect("sh").stdout).expect("UTF-8");
        for name in ["redis-server", "redis-check-aof"] {
            std::os::unix::fs::symlink(program.trim(), server.directory().join(name))
                .expect("an installed server");
        }
        while let Err(output) = server.try_start().await {
            assert!(output.contains(PORT_IS_TAKEN), "{output}");
            server.port = free_port();
        }
        server
    }

    /// Starts a stopped server, and waits until it has loaded its data.
    pub async fn start_again(&mut self) {
        until("a free port", async || {
            let Err(output) = self.try_start().await else { return true };
            assert!(output.contains(PORT_IS_TAKEN), "{output}");
            false
        })
        .await;
    }

    /// Fails with the output of the server if it exits.
    pub async fn try_start(&mut self) -> Result<(), String> {
        let mut process = self.spawn();
        // A reply on the port could come from the server of another test.
        // After a repair of its log, the script waits on purpose before it starts the server.
        until_within(PROMPT * 2, "the start of a server", async || {
            process.has_ended() || self.output().contains("Ready to accept connections")
        })
        .await;
        if process.has_ended() {
            self.kill();
            return Err(self.output());
        }
        self.process = Some(process);
        Ok(())
    }

    /// Runs the script, and does not wait for the server.
    pub fn spawn(&mut self) -> Process {
        let file = File::create(self.directory().join("output")).expect("a new file");
        let mut command = self.command(&self.script);
        command.args(["--bind", HERE, "--port", &self.port.to_string()]).args(&self.arguments);
        command.stderr(file.try_clone().expect("a file descriptor")).stdout(file);
        // The script can take seconds. With this option, its server can bind the port, but `free_port` still skips it.
        if let Some(socket) = &self.reserved_port {
            socket.set_reuseaddr(true).expect("a socket option");
        }
        Process::run(&mut command)
    }

    /// What the script and the server have printed since the last start.
    pub fn output(&self) -> String {
        let output = std::fs::read(self.directory().join("output")).expect("the output");
        String::from_utf8_lossy(&output).into_owned()
    }

    /// Prepares a program to run in the server's directory, with its variables and tools.
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let path = std::env::var("PATH").expect("a PATH");
        let mut command = process::command_without_settings(program);
        command.current_dir(self.directory());
        command.env("PATH", format!("{}:{path}", self.directory().display()));
        command.env("REDLOCK_PASSWORD", self.password);
        command.env("REDLOCK_SECOND_PASSWORD", self.second_password.unwrap_or_default());
        command.env("REDLOCK_MAX_TTL_SECONDS", self.max_ttl_seconds.unwrap_or_default());
        command
    }

    /// Ends the server with `SIGTERM`, as Docker, Kubernetes and systemd do.
    pub async fn shut_down(&mut self) {
        let process = self.process.as_mut().expect("a running server");
        process.terminate();
        until("the end of a server", async || process.has_ended()).await;
        self.kill();
    }

    /// Ends the server with `SIGKILL`.
    pub fn kill(&mut self) {
        self.process = None;
        self.reserved_port = process::reserve(&self.address()).ok();
    }

    pub fn address(&self) -> String {
        format!("{HERE}:{}", self.port)
    }

    /// The address that the README gives to clients, with its login and options.
    pub fn url(&self) -> String {
        const EXAMPLE: &str = "PASSWORD@10.0.0.1:6381";
        let url = README.split('`').find(|code| code.contains(EXAMPLE)).expect("an address in the README");
        url.replace(EXAMPLE, &format!("{}@{}", self.password, self.address()))
    }

    /// The directory of the server's data.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The file to which the server appends its writes.
    pub fn log(&self) -> PathBuf {
        if is_redis_6() {
            return self.directory().join("appendonly.aof");
        }
        let folder = self.directory().join("appendonlydir");
        let manifest = std::fs::read_to_string(folder.join("appendonly.aof.manifest")).expect("a manifest");
        folder.join(manifest.split(' ').rfind(|word| word.ends_with(".incr.aof")).expect("a log"))
    }

    /// Runs a command on a new connection, with the login of the clients.
    pub async fn ask<T: FromRedisValue>(&self, command: &Cmd) -> T {
        ask_at(&self.url(), command).await.unwrap_or_else(|error| panic!("{}: {error}", self.address()))
    }

    /// Runs a command on a new connection that has not logged in.
    pub async fn ask_without_login(&self, line: &[&str]) -> RedisResult<()> {
        ask_at(&format!("redis://{}", self.address()), Cmd::new().arg(line)).await
    }

    /// One field of `INFO`.
    pub async fn info(&self, field: &str) -> String {
        let info: String = self.ask(&redis::cmd("INFO")).await;
        field_of(&info, field).unwrap_or_else(|| panic!("{field} in {info}"))
    }
}
