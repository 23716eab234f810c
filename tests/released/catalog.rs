//! A catalog that many reports read, and that one import at a time rewrites.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, FencedGuard, Guard, Mutex, Redlock, RwLock, blocking};
use tokio::time::sleep;

use crate::Redis;

fn catalog(redlock: &Redlock) -> RwLock {
    redlock.rwlock("catalog")
}

#[tokio::test(start_paused = true)]
async fn import_waits_for_reports_and_keeps_out_new_ones() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let [here, there, importer] = [(); 3].map(|()| catalog(&nodes.redlock()));
    let side: Mutex = there.read().ttl(Duration::from_secs(8)).group("reports");
    let reports: [Guard; 2] = [here.read().await?, side.acquire().await?];
    assert_eq!(importer.write().inspect().await?.holder(), Some("readers"));
    assert!(nodes.redlock().mutex("catalog").try_acquire().await?.is_none());

    let import = tokio::spawn(importer.write().acquire_timeout(Duration::from_secs(120)).acquire());
    sleep(Duration::from_secs(60)).await;
    assert!(reports.iter().all(|report| report.is_valid()) && !import.is_finished());
    assert_eq!(here.read().try_run(async |_| ()).await?, None);
    drop(reports);
    let import = import.await??;
    let late = here.read().acquire_timeout(Duration::from_secs(1)).await;
    assert!(matches!(late, Err(AcquireError::Held(_))));
    import.release().await?;
    assert_eq!(here.read().run(async |_| 7).await?, 7);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn imports_have_increasing_tokens() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let first: FencedGuard = catalog(&nodes.redlock()).fenced_write().await?;
    let token = first.fencing_token();
    first.release().await?;
    assert!(catalog(&nodes.redlock()).fenced_write().run(async |_, token| token).await? > token);
    Ok(())
}

#[test]
fn catalog_without_async_has_readers_or_a_writer() -> Result<(), Box<dyn Error>> {
    let redis = Redis::start(1);
    let builder = Redlock::builder().nodes(redis.addresses()).node_timeout(Duration::from_secs(1));
    let catalog: blocking::RwLock = builder.connect_blocking()?.rwlock("catalog");
    let report: blocking::Guard = catalog.read()?;
    assert_eq!(catalog.reader().run(|_second| 7)?, 7);
    assert!(catalog.writer().try_acquire()?.is_none());
    report.release()?;
    catalog.write()?.release()?;
    let import: blocking::FencedGuard = catalog.fenced_write()?;
    let token = import.fencing_token();
    assert!(catalog.reader().try_acquire()?.is_none());
    import.release()?;
    assert!(catalog.fenced_writer().run(|import| import.fencing_token())? > token);
    Ok(())
}
