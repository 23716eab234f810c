use std::time::Duration;

use redlock_quorum::{Once, Redlock};

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn pay(
    redlock: &Redlock,
    order: String,
    request_key: &str,
) -> Result<&'static str, Error> {
    let hour = Duration::from_secs(3600);
    let payment = redlock.once("payment").slot(request_key).remember(hour).wait();
    // The task continues if the web server drops this handler.
    let task = tokio::spawn(payment.run(|_lock| charge(order)));
    Ok(match task.await?? {
        Once::Ran(Ok(())) | Once::NotRecorded(Ok(())) => "paid",
        Once::Ran(Err(_)) | Once::NotRecorded(Err(_)) => "failed: send the request again",
        Once::Skipped(_) => "already paid",
    })
}
