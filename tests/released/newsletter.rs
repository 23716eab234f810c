//! A service that sends a newsletter in steps, and logs with the crate `log`. It has no subscriber of `tracing`.

use std::error::Error;
use std::io::{self, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{Once, Renewal};

#[derive(Clone, Default)]
struct Journal(Arc<Mutex<Vec<u8>>>);

impl Write for Journal {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().expect("not poisoned").write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn lost_lock_reaches_the_logger() -> Result<(), Box<dyn Error>> {
    let journal = Journal::default();
    let target = env_logger::Target::Pipe(Box::new(journal.clone()));
    env_logger::Builder::new().parse_filters("redlock_quorum=warn").target(target).try_init()?;

    let nodes = MemoryNodes::new(3);
    let guard = nodes.redlock().mutex("newsletter").acquire().await?;
    nodes.lose("newsletter");
    guard.lost().await;
    tokio::time::sleep(Duration::from_secs(1)).await;

    let text = String::from_utf8(journal.0.lock().expect("not poisoned").clone())?;
    assert!(text.lines().any(|line| line.contains("lock lost") && line.contains("newsletter")), "{text}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn issue_that_was_stopped_halfway_is_sent_again() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let issue = nodes.redlock().once("newsletter").slot("december");
    let first = issue.clone().run_to_end(async |lock| {
        nodes.lose("once:newsletter:december");
        while !lock.is_lost() {
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    });
    assert_eq!(first.await?, Once::NotRecorded(()));
    assert_eq!(issue.wait().run(async |_lock| ()).await?, Once::Ran(()));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn sender_with_a_fixed_renewal_has_time_to_stop() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(1);
    let redlock = nodes.builder().renewal(Renewal::Every(Duration::from_secs(2))).connect().await?;
    let guard = redlock.mutex("sender").acquire().await?;
    nodes.stop(0);
    guard.lost().await;
    assert!(guard.remaining() > Duration::from_millis(500), "{guard:?}");
    Ok(())
}
