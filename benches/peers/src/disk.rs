//! How the servers save their data, and how fast their disk is.

use std::fs::File;
use std::io::{Result, Write};
use std::time::Instant;

use harness::process::Directory;

const FLUSHES: usize = 200;

/// About what a lock adds to the append-only file.
const BYTES_PER_FLUSH: usize = 128;

#[derive(Clone, Copy)]
pub enum Persistence {
    Off,
    EverySecond,
    /// As in `deploy/redis-cluster/server/redis.conf`.
    Always,
}

impl Persistence {
    pub fn cell(self) -> &'static str {
        match self {
            Persistence::Off => "none",
            Persistence::EverySecond => "`everysec`",
            Persistence::Always => "`always`",
        }
    }

    pub fn server_arguments(self) -> Vec<&'static str> {
        match self {
            Persistence::Off => vec!["--appendonly", "no"],
            Persistence::EverySecond => vec!["--appendonly", "yes", "--appendfsync", "everysec"],
            Persistence::Always => vec!["--appendonly", "yes", "--appendfsync", "always"],
        }
    }
}

/// Appends to a file beside those of the servers, and flushes it as they do. Returns the seconds for each flush.
pub fn time_flushes() -> Result<Vec<f64>> {
    let directory = Directory::new();
    let mut file = File::create(directory.path().join("log"))?;
    let mut seconds = Vec::new();
    for _ in 0..FLUSHES {
        let began = Instant::now();
        file.write_all(&[b'x'; BYTES_PER_FLUSH])?;
        file.sync_data()?;
        seconds.push(began.elapsed().as_secs_f64());
    }
    Ok(seconds)
}
