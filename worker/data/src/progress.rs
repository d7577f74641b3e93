//! The progress of this process's job, in bytes.

use shoal_data_protocol::Event;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

static DONE: AtomicU64 = AtomicU64::new(0);
static TOTAL: AtomicU64 = AtomicU64::new(0);
static HAS_ADVANCED: AtomicBool = AtomicBool::new(false);

/// Adds work that is about to be done.
pub(crate) fn expect(bytes: u64) {
    TOTAL.fetch_add(bytes, Relaxed);
}

/// Records work that is done. A step without file content, such as listing a directory, counts 0 bytes.
pub(crate) fn advance(bytes: u64) {
    DONE.fetch_add(bytes, Relaxed);
    HAS_ADVANCED.store(true, Relaxed);
}

/// Returns an event if the job has advanced since the last call.
pub(crate) fn take_event() -> Option<Event> {
    let done = DONE.load(Relaxed);
    let total = TOTAL.load(Relaxed);
    HAS_ADVANCED.swap(false, Relaxed).then_some(Event::Progress {
        done,
        total: if total == 0 { 0 } else { total.max(done) },
    })
}
