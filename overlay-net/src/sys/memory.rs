//! Limits the free memory that the allocator retains.
//!
//! A daemon starts many containers at once and then idles for hours. Only glibc's allocator needs this
//! tuning.

#![expect(unsafe_code, reason = "mallopt has no safe wrapper")]

/// Limits glibc to two malloc arenas. The default is eight per CPU, and each retains its peak size. Call this
/// before starting threads.
pub fn limit_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: `mallopt` only sets a parameter, under the allocator's lock. A failure changes nothing.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 2)
    };
}
