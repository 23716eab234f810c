async fn schedule(redlock: &redlock_quorum::Redlock) -> Result<(), redlock_quorum::AcquireError> {
    redlock.election("scheduler").run(async |leader| loop {
        println!("leading in term {}", leader.term());
        tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    }).await
}
