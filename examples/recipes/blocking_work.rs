use std::time::Duration;

use redlock_quorum::Redlock;

type Error = Box<dyn std::error::Error + Send + Sync>;

async fn export(
    redlock: &Redlock,
    write_page: impl Fn(u32) + Send + 'static,
) -> Result<(), Error> {
    let exported = redlock.mutex("export").run_blocking(move |lock| {
        for page in 0..3 {
            lock.ensure_valid_for(Duration::from_secs(1))?; // the most that one page takes
            write_page(page);
        }
        Ok(())
    });
    exported.await?
}
