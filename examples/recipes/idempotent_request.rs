// The rules for this code are in docs/recipes.md#making-a-web-request-idempotent
// Your `async fn charge(request_key: String) -> Result<(), String>` passes the key to the payment service.

use std::time::Duration;

use redlock_quorum::{Once, Redlock};

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn pay(redlock: &Redlock, request_key: String) -> Result<&'static str, Error> {
    let payment = redlock.once("payment").slot(&request_key, Duration::from_secs(3600));
    // Without a timeout, a request could be charged long after its customer has given up.
    let payment = payment.wait().acquire_timeout(Duration::from_secs(5));
    // The task continues if the web server drops this handler.
    let task = tokio::spawn(payment.run_to_end(|_lock| charge(request_key)));
    Ok(match task.await?? {
        Once::Ran(Ok(())) | Once::NotRecorded(Ok(())) => "paid",
        Once::Ran(Err(_)) | Once::NotRecorded(Err(_)) => "failed: send the request again",
        Once::Skipped(_) => "already paid",
    })
}
