//! A client that executes one command per line, and answers each with one line.
//!
//! This file is compiled against the present version of the library, as a module of the test, and against each released one, as a program.
//! So it can only use functions of the oldest version.

use std::collections::HashMap;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use redlock_quorum::{FencedGuard, Guard, Leadership, Once, Redlock, Skipped};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};

#[allow(dead_code, reason = "only used by the program")]
#[tokio::main]
pub(crate) async fn main() {
    serve(tokio::io::stdin(), tokio::io::stdout()).await;
}

/// Executes commands until the input ends.
pub(crate) async fn serve(input: impl AsyncRead + Unpin, mut output: impl AsyncWrite + Unpin) {
    let mut lines = BufReader::new(input).lines();
    let nodes = lines.next_line().await.expect("UTF-8").expect("the addresses of the servers");
    let max_ttl = lines.next_line().await.expect("UTF-8").expect("the max_ttl");
    let builder =
        Redlock::builder().nodes(nodes).max_ttl(Duration::from_secs(max_ttl.parse().expect("seconds")));
    // Only the present version is compiled as a test. Before 0.1.2, the default was too short for a busy machine.
    let builder = if cfg!(test) { builder } else { builder.node_timeout(Duration::from_secs(1)) };
    let redlock = builder.connect().await.expect("the servers answer");
    let mut client = Client { redlock, locks: HashMap::new(), fenced: HashMap::new(), led: HashMap::new() };
    while let Some(line) = lines.next_line().await.expect("UTF-8") {
        let words: Vec<&str> = line.split(' ').collect();
        let answer = client.execute(&words).await.unwrap_or_else(|error| format!("error: {error}"));
        output.write_all(format!("{answer}\n").as_bytes()).await.expect("the test listens");
        output.flush().await.expect("the test listens");
    }
}

struct Client {
    redlock: Redlock,
    locks: HashMap<String, Guard>,
    fenced: HashMap<String, FencedGuard>,
    led: HashMap<String, Leadership>,
}

impl Client {
    async fn execute(&mut self, words: &[&str]) -> Result<String, Box<dyn Error + Send + Sync>> {
        let redlock = &self.redlock;
        Ok(match *words {
            ["lock", name] => {
                self.locks.insert(name.to_owned(), redlock.mutex(name).acquire().await?);
                "locked".to_owned()
            }
            ["try", name] => match redlock.mutex(name).try_acquire().await? {
                Some(_) => "free".to_owned(),
                None => "held".to_owned(),
            },
            ["unlock", name] => {
                self.locks.remove(name).ok_or("not locked")?.release().await?;
                "unlocked".to_owned()
            }
            // Takes turns until the directory has a file `stop`.
            ["turns", name, number, pause_ms, ref directory @ ..] => {
                let directory = PathBuf::from(directory.join(" "));
                let (turns, number) = (harness::turns::Turns::open(&directory), number.parse()?);
                while !directory.join("stop").exists() {
                    let guard = redlock.mutex(name).acquire().await?;
                    let turn = turns.begin(number);
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    drop(turn);
                    drop(guard);
                    if pause_ms != "0" {
                        tokio::time::sleep(Duration::from_millis(pause_ms.parse()?)).await;
                    }
                }
                "stopped".to_owned()
            }
            ["holder", name] => {
                let state = redlock.mutex(name).inspect().await?;
                format!("{} {}", state.by_majority(), state.holder().unwrap_or("nobody"))
            }
            ["name"] => redlock.mutex("name").acquire().await?.holder(),
            ["bootstrap"] => {
                redlock.bootstrap().await?;
                "done".to_owned()
            }
            ["fenced", name] => {
                let guard = redlock.fenced_mutex(name).try_acquire().await?.ok_or("held")?;
                let token = guard.fencing_token();
                self.fenced.insert(name.to_owned(), guard);
                token.to_string()
            }
            ["unfence", name] => {
                self.fenced.remove(name).ok_or("not locked")?.release().await?;
                "unlocked".to_owned()
            }
            ["lead", name] => {
                let leadership = redlock.election(name).campaign().await?;
                leadership.proclaim(format!("text of {name}")).await?;
                let term = leadership.term();
                self.led.insert(name.to_owned(), leadership);
                term.to_string()
            }
            ["resign", name] => {
                self.led.remove(name).ok_or("not the leader")?.resign().await?;
                "resigned".to_owned()
            }
            ["leader", name] => match redlock.election(name).leader().await? {
                Some(leader) => format!("{} {}", leader.term(), leader.proclaimed()),
                None => "nobody".to_owned(),
            },
            ["once", name, slot] => {
                let job = match slot {
                    "weekly" => redlock.once(name).every(Duration::from_secs(7 * 24 * 3_600)),
                    slot => redlock.once(name).slot(slot),
                };
                match job.run(async |_| ()).await? {
                    Once::Ran(()) => "ran",
                    Once::Skipped(Skipped::Done) => "done",
                    Once::Skipped(Skipped::Running) => "running",
                    Once::NotRecorded(()) => "not recorded",
                }
                .to_owned()
            }
            _ => return Err("an unknown command".into()),
        })
    }
}
