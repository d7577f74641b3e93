//! Limits the free memory that the allocator retains.
//!
//! A daemon starts many containers at once and then idles for hours. Only glibc's allocator needs this
//! tuning.

#![expect(unsafe_code, reason = "mallopt and malloc_trim have no safe wrappers")]

/// Limits glibc to two malloc arenas. The default is eight per CPU, and each retains its peak size. Call this
/// before starting threads.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` only sets a parameter, under the allocator's lock. A failure changes nothing.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2)
    };
}

/// Returns the allocator's free pages to the kernel. By itself, glibc only shrinks the end of a heap, so one
/// live allocation there retains the heap's peak size.
pub fn release_free_pages() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `malloc_trim` only touches free chunks, under the allocator's locks.
    unsafe {
        libc::malloc_trim(0)
    };
}
