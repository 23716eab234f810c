//! Records when clients send the commands of a lock to a server.
//!
//! This uses `MONITOR`, because `INFO commandstats` cannot tell a client's `SET` from one inside a script.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use harness::PROMPT;

use crate::Result;

/// The reads of the witness are `HMGET`, `TIME` and `INFO`.
const LOCK_COMMANDS: [&str; 3] = ["\"SET\"", "\"EVALSHA\"", "\"EVAL\""];

/// Reads nothing until it is stopped, to leave the CPU to the turn. The server buffers the lines.
pub struct Monitor(BufReader<TcpStream>);

impl Monitor {
    pub fn start(address: &str) -> Result<Self> {
        let mut stream = TcpStream::connect(address)?;
        stream.set_read_timeout(Some(PROMPT))?;
        stream.write_all(b"MONITOR\r\n")?;
        let (mut reader, mut reply) = (BufReader::new(stream), String::new());
        reader.read_line(&mut reply)?;
        if reply != "+OK\r\n" {
            return Err(format!("{address} refuses MONITOR: {reply}").into());
        }
        Ok(Monitor(reader))
    }

    /// Returns the Unix time of each command, in microseconds.
    pub fn stop(mut self) -> Result<Vec<u64>> {
        self.0.get_mut().write_all(b"QUIT\r\n")?;
        let mut times = Vec::new();
        for line in self.0.lines() {
            // For example: +1799147245.107412 [0 127.0.0.1:60866] "SET" "key" "value"
            if let [time, _database, sender, command] = line?.split(' ').take(4).collect::<Vec<_>>()[..]
                && sender != "lua]"
                && LOCK_COMMANDS.contains(&command)
            {
                times.push(time.replace(['+', '.'], "").parse()?);
            }
        }
        Ok(times)
    }
}
