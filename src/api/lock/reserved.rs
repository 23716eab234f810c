//! The names that jobs, semaphores and reader-writer locks use for their own locks. A caller that acquired one
//! would block them, and a job would take it for a run and be skipped.

use crate::api::once::name::{parse_job_lock, parse_slot_lock};
use crate::client::kinds::semaphore::Permits;
use crate::client::request::LockRequest;
use crate::error::SettingsError;
use crate::protocol::wire::Key;

/// Call it before a lock with the caller's own name is acquired. Operators still inspect and release all names.
pub(crate) fn check_not_reserved(request: &LockRequest) -> Result<(), SettingsError> {
    let name = &*request.resource;
    let is_job = |name| parse_job_lock(name).is_some() || parse_slot_lock(name).is_some();
    let owner = if str::from_utf8(name).is_ok_and(is_job) {
        "the lock of a job"
    } else if request.namespace.is_empty() && name.starts_with(Key::of_record("", b"").as_bytes()) {
        "the record of a job"
    } else if Permits::is_resource(name) {
        "a permit of a semaphore"
    } else if Key::is_gate_name(name) {
        "the gate of a reader-writer lock"
    } else {
        return Ok(());
    };
    let bound = format_args!("another name, because {owner} has the same key");
    Err(SettingsError::new("resource", &*String::from_utf8_lossy(name), bound))
}
