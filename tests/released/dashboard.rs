//! A page for operators: it lists the held locks, and frees those that are stuck.

use std::error::Error;
use std::time::Duration;

use redlock_quorum::testing::MemoryNodes;
use redlock_quorum::{AcquireError, InspectError, Inspection, ListedLock, LockList};

fn row(lock: &ListedLock) -> String {
    let state: &Inspection = lock.inspection();
    let name = String::from_utf8_lossy(lock.name());
    format!("{name} {} {} {}", state.holder().unwrap_or("?"), lock.nodes(), state.by_majority())
}

#[tokio::test(start_paused = true)]
async fn page_shows_the_held_locks() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let service = nodes.builder().holder("web-3").connect().await?;
    let _invoices = service.mutex_all(["invoices/2", "invoices/1"]).metadata("monthly").await?;
    let _permit = service.semaphore("exports", 1).await?;

    let page = nodes.builder().read_only().connect().await?;
    let list: LockList = page.locks("", 100).await?;
    let rows: Vec<String> = list.locks().iter().map(row).collect();
    assert_eq!(
        rows,
        ["invoices/1 web-3 3 true", "invoices/2 web-3 3 true", "semaphore:exports:1 web-3 3 true"]
    );
    assert!(list.is_complete());
    assert_eq!(list.locks()[0].inspection().metadata(), Some("monthly"));
    assert!(list.locks()[0].expires_in().is_some_and(|left| left <= Duration::from_secs(10)));

    let first = page.locks(b"invoices/", 1).await?;
    assert!(first.locks().len() == 1 && !first.is_complete());
    assert!(matches!(page.mutex("a").try_acquire().await, Err(AcquireError::Refused(_))));
    nodes.stop(0);
    nodes.stop(1);
    assert!(matches!(page.locks("", 100).await, Err(InspectError::NoQuorum(_))));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn operator_frees_stuck_locks_of_each_kind() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(3);
    let (service, operator) = (nodes.redlock(), nodes.redlock());
    let set = service.mutex_all(["a", "b"]).await?;
    let permit = service.semaphore("exports", 2).await?;
    let leadership = service.election("shop").try_campaign().await?.ok_or("the only candidate")?;

    let former: Vec<Inspection> = operator.mutex_all(["a", "b"]).force_release().await?;
    assert!(former.len() == 2 && former.iter().all(Inspection::by_majority));
    operator.semaphore("exports", 2).force_release().await?;
    operator.election("shop").force_release().await?;
    let lost = async { tokio::join!(set.lost(), permit.lost(), leadership.lost()) };
    tokio::time::timeout(Duration::from_secs(10), lost).await?;
    Ok(())
}

#[test]
fn page_without_async_shows_the_held_locks() -> Result<(), Box<dyn Error>> {
    let nodes = MemoryNodes::new(1);
    let redlock = nodes.builder().holder("cron").connect_blocking()?;
    let _guard = redlock.mutex("report").acquire()?;
    assert_eq!(redlock.locks("rep", 10)?.locks().iter().map(row).collect::<Vec<_>>(), ["report cron 1 true"]);
    Ok(())
}
