//! Safe wrappers for system calls that `rustix` does not cover. This is the crate's only unsafe code.
#![expect(
    unsafe_code,
    reason = "the only module allowed to make system calls that lack a safe wrapper"
)]

use std::os::fd::{AsRawFd, BorrowedFd};

/// Starts writeback of a file's dirty pages without waiting. This is only a hint: the next sync writes
/// whatever remains.
pub(crate) fn start_writeback(file: BorrowedFd<'_>) {
    // SAFETY: the descriptor is open, and the call takes no pointers. A length of 0 means up to the end of
    // the file.
    let _hint = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
