use redlock_quorum::{Redlock, Tried};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // On a new or flushed server, `connect` waits about 11 s, until forgotten locks have expired.
    // With three servers, one can fail: "redis://10.0.0.1,redis://10.0.0.2,redis://10.0.0.3"
    let redlock = Redlock::connect(test_server()).await?;

    // `run` waits for the lock. `try_run` skips the work if the lock is held.
    redlock.mutex("invoices/42").run(async |_lock| println!("sending the invoice")).await?;
    match redlock.mutex("cache").try_run(async |_lock| refill_cache().await).await? {
        Tried::Ran(result) => result?, // the error of your work
        Tried::Held => println!("another process refills the cache"),
    }
    Ok(())
}

async fn refill_cache() -> std::io::Result<()> {
    println!("refilling the cache");
    Ok(())
}
