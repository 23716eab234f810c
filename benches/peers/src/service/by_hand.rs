//! The commands of this library without a client around them: one thread writes the commands of all callers to all servers, and reads the replies.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use crate::{Stopwatch, Turn, micros};

const RELEASE: &str = include_str!("../../../../src/node/redis/scripts/release.lua");
const RELEASE_BATCH: &str = include_str!("../../../../src/node/redis/scripts/release_batch.lua");
const VALUE: &str = "0123456789abcdef0123456789abcdef:host/1234";

pub fn measure(nodes: &[String], callers: usize, length: Duration) -> Turn {
    // No client waits, so the batch never calls the other script.
    let script = if callers == 1 { RELEASE } else { RELEASE_BATCH };
    let hash = redis::Script::new(script).get_hash().to_owned();
    let mut streams: Vec<_> = nodes.iter().map(|node| TcpStream::connect(node).expect("running")).collect();
    streams.iter().for_each(|stream| stream.set_nodelay(true).expect("connected"));
    let load = redis::cmd("SCRIPT").arg("LOAD").arg(script).get_packed_command();
    exchange(&mut streams, &load, &format!("$40\r\n{hash}\r\n"));

    let (stopwatch, mut latencies) = (Stopwatch::start(), Vec::new());
    while stopwatch.start.elapsed() < length {
        let start = Instant::now();
        let names = latencies.len()..latencies.len() + callers;
        let keys: Vec<_> = names.clone().map(|name| format!("redlock:cart/{name}")).collect();
        let mut acquire = redis::pipe();
        for key in &keys {
            acquire.cmd("SET").arg(key).arg(VALUE).arg(&["NX", "PX", "10000"]);
        }
        exchange(&mut streams, &acquire.get_packed_pipeline(), &"+OK\r\n".repeat(callers));
        let lists: Vec<_> = names.map(|name| format!("redlock#wait:cart/{name}")).collect();
        let arguments =
            if callers == 1 { vec![VALUE, ""] } else { [vec![""], vec![VALUE; callers]].concat() };
        let release = redis::cmd("EVALSHA")
            .arg(&hash)
            .arg(2 * callers)
            .arg(keys)
            .arg(lists)
            .arg(arguments)
            .get_packed_command();
        exchange(&mut streams, &release, &format!(":{callers}\r\n"));
        latencies.extend(std::iter::repeat_n(micros(start.elapsed()), callers));
    }
    stopwatch.stop(&latencies)
}

fn exchange(streams: &mut [TcpStream], commands: &[u8], expected: &str) {
    streams.iter_mut().for_each(|stream| stream.write_all(commands).expect("connected"));
    let mut replies = vec![0; expected.len()];
    for stream in streams {
        stream.read_exact(&mut replies).expect("connected");
        assert_eq!(replies, expected.as_bytes());
    }
}
