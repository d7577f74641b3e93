//! System calls without a safe wrapper among our dependencies: TUN devices with segmentation offload, and
//! batched UDP I/O.

#![expect(unsafe_code, reason = "these calls have no safe wrapper")]

pub(crate) mod datagrams;
pub mod tun;

use std::io;

/// Converts a negative return value into the last OS error.
fn checked(result: libc::c_int) -> io::Result<()> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}
