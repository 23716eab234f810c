use std::time::Duration;

use redlock_quorum::{Once, Redlock, RunError};

async fn is_first_in_an_hour(redlock: &Redlock, id: &str) -> Result<bool, RunError> {
    let mark = redlock.once("seen").slot(id, Duration::from_secs(3600)).at_most_once();
    let mark = mark.wait().acquire_timeout(Duration::from_secs(1));
    Ok(mark.run(async |_lock| ()).await? == Once::Ran(()))
}
