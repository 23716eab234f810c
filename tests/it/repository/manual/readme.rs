use redlock_quorum::Redlock;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // With three servers, one can fail: "redis://10.0.0.1,redis://10.0.0.2,redis://10.0.0.3"
    let redlock = Redlock::connect(test_server()).await?;

    // `run` waits up to 30 s for the lock. `try_run` skips the work if the lock is held.
    redlock.mutex("invoices/42").run(async |_lock| println!("sending the invoice")).await?;
    match redlock.mutex("cache").try_run(async |_lock| refill_cache().await).await? {
        Some(result) => result?, // the error of your work
        None => println!("another process refills the cache"),
    }
    Ok(())
}

async fn refill_cache() -> std::io::Result<()> {
    println!("refilling the cache");
    Ok(())
}
