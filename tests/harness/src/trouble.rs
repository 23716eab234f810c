//! Faults of a server that keeps running, or that restarts with less data.

use std::fs::{File, OpenOptions};
use std::path::PathBuf;
use std::time::Duration;

use super::{Server, is_redis_6, until};

/// The arguments of a server that logs every change, and flushes the log to disk once per second.
pub const LOGGED: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "everysec"];

/// The arguments of a server that supports [`hang`](Server::hang).
pub const MAY_HANG: [&str; 2] = ["--enable-debug-command", "yes"];

impl Server {
    /// Limits the memory, so that the server evicts all keys with an expiry.
    pub async fn evict_all(&self) {
        self.type_in::<()>("CONFIG SET maxmemory-policy volatile-lru").await;
        self.type_in::<()>("CONFIG SET maxmemory 1").await;
        until("evicted", async || self.keys().await.is_empty()).await;
    }

    /// Ends [`evict_all`](Self::evict_all).
    pub async fn evict_no_more(&self) {
        self.type_in::<()>("CONFIG SET maxmemory 0").await;
    }

    /// Closes all client connections, including those that listen to messages. Clients can connect again.
    pub async fn kill_clients(&self) {
        for kind in ["normal", "pubsub"] {
            self.type_in::<redis::Value>(&format!("CLIENT KILL TYPE {kind}")).await;
        }
    }

    /// Delays all write commands. The server still accepts them.
    pub async fn pause_writes(&self, length: Duration) {
        self.type_in::<()>(&format!("CLIENT PAUSE {} WRITE", length.as_millis())).await;
    }

    /// Blocks the only thread of the server, which must be started with [`MAY_HANG`]. It answers later.
    pub fn hang(&self, length: Duration) -> tokio::task::JoinHandle<()> {
        let asking = self.asker();
        tokio::spawn(async move {
            let mut command = redis::cmd("DEBUG");
            command.arg("SLEEP").arg(format!("{}.{:03}", length.as_secs(), length.subsec_millis()));
            // There is no reply if the server is killed meanwhile.
            let _: redis::RedisResult<()> = asking.ask(&command).await;
        })
    }

    /// Makes this server a replica of another, and waits until it has the same data.
    pub async fn follow(&self, master: &Server) {
        self.follow_at(master, master.port()).await;
    }

    /// Does the same, with the port of a proxy in front of the master.
    pub async fn follow_at(&self, master: &Server, port: u16) {
        master.type_in::<()>("CONFIG SET repl-diskless-sync-delay 0").await;
        self.type_in::<()>(&format!("REPLICAOF {} {port}", master.host)).await;
        let in_step = async || self.info("replication", "master_link_status").await == "up";
        until("a replica in step", in_step).await;
    }

    /// The length of the log of changes in bytes. The server must be started with [`LOGGED`].
    pub fn log_length(&self) -> u64 {
        std::fs::metadata(self.log()).expect("a log").len()
    }

    /// Kills the server, and keeps the first `length` bytes of its log, as in a power failure.
    pub fn cut_log(&mut self, length: u64) {
        self.kill();
        let log: File = OpenOptions::new().write(true).open(self.log()).expect("a log");
        log.set_len(length).expect("a file of our own");
    }

    /// Restarts the server with the first `length` bytes of its log.
    pub async fn restart_with_a_log_of(&mut self, length: u64) {
        self.cut_log(length);
        self.restart_with_its_data(&[]).await;
        until("its log is read", async || self.info("persistence", "loading").await == "0").await;
    }

    fn log(&self) -> PathBuf {
        if is_redis_6() {
            return self.directory().join("appendonly.aof");
        }
        let folder = std::fs::read_dir(self.directory().join("appendonlydir")).expect("a folder for its log");
        let mut files = folder.map(|entry| entry.expect("a readable folder").path());
        files.find(|path| path.to_string_lossy().ends_with(".incr.aof")).expect("a log of changes")
    }
}
