//! An application for which Redis is optional: without an address, it locks within its own process.

use std::error::Error;

use redlock_quorum::{AnyLock, Once, Redlock, Skipped, blocking};

#[tokio::test]
async fn clients_of_one_process_exclude_each_other() -> Result<(), Box<dyn Error>> {
    let editor = Redlock::connect("memory://").await?.namespace("desktop");
    let indexer = Redlock::builder().nodes("memory://").namespace("desktop").connect_lazy()?;
    let pairs: [(AnyLock, AnyLock); 5] = [
        (editor.mutex("a").into(), indexer.mutex("a").into()),
        (editor.fenced_mutex("b").into(), indexer.fenced_mutex("b").into()),
        (editor.mutex_all(["c", "d"]).into(), indexer.mutex("d").into()),
        (editor.semaphore("e", 1).into(), indexer.semaphore("e", 1).into()),
        (editor.rwlock("f").read().into(), indexer.rwlock("f").write().into()),
    ];
    for (ours, theirs) in pairs {
        let guard = ours.try_acquire().await?.expect("free at once");
        assert!(theirs.try_acquire().await?.is_none());
        guard.release().await?;
        theirs.acquire().await?.release().await?;
    }

    assert_eq!(editor.once("migrate").slot("v2").run(async |_| ()).await?, Once::Ran(()));
    assert_eq!(indexer.once("migrate").slot("v2").run(async |_| ()).await?, Once::Skipped(Skipped::Done));

    let _leadership = editor.election("sync").campaign().await?;
    assert!(indexer.election("sync").try_campaign().await?.is_none());
    Ok(())
}

#[test]
fn tokens_increase_without_a_runtime() -> Result<(), Box<dyn Error>> {
    let document = blocking::Redlock::connect("memory://")?.namespace("plugin").fenced_mutex("document");
    let first = document.run(|guard| guard.fencing_token())?;
    assert!(document.run(|guard| guard.fencing_token())? > first);
    Ok(())
}
