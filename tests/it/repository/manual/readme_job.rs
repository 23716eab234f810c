async fn send_invoices(redlock: &redlock_quorum::Redlock) -> Result<(), redlock_quorum::AcquireError> {
    let job = redlock.once("invoices").cron("0 3 1 * * Europe/Berlin")?;
    job.run_on_schedule(async |_lock, period| println!("the invoices of {}", period.date())).await
}
