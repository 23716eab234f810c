// The rules for this code are in docs/recipes.md#blocking-work

use std::time::Duration;

use redlock_quorum::blocking::Redlock;

fn import(
    redlock: &Redlock,
    read_page: impl Fn(u32),
) -> Result<(), Box<dyn std::error::Error>> {
    let guard = redlock.mutex("import").acquire()?;
    for page in 0..3 {
        guard.ensure_valid_for(Duration::from_secs(1))?;
        read_page(page);
    }
    Ok(())
}
