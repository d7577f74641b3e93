//! What the allocator of a process keeps of memory that is free.
//!
//! A daemon starts many containers at once and then does nothing for hours. Only glibc's allocator needs to be told; others
//! are left as they are.

#![expect(unsafe_code, reason = "no safe wrapper has glibc's function")]

/// Lets all threads take memory from two heaps. By default there are eight for each processor, and each keeps what its
/// busiest moment took. To be called before there are threads.
pub fn share_heaps() {
    #[cfg(target_env = "gnu")]
    // SAFETY: it sets a number, under the allocator's own lock. A refusal leaves everything as it was.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2)
    };
}
