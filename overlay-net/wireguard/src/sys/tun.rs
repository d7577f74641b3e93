//! Multi-queue TUN devices with offloads.
//!
//! Each queue has its own descriptor. The kernel keeps the packets of a flow on one queue.

use std::fs::OpenOptions;
use std::io;
use std::os::fd::{AsFd, AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use super::checked;

/// Flags from `<linux/if_tun.h>`: raw IP packets without a protocol prefix, several queues, and a virtio
/// header.
const FLAGS: libc::c_int = libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_MULTI_QUEUE | libc::IFF_VNET_HDR;
/// `TUN_F_CSUM`, `TUN_F_TSO4` and `TUN_F_TSO6`.
const OFFLOADS: libc::c_uint = 0x1 | 0x2 | 0x4;

/// Opens `queues` queues of a TUN device in the calling thread's network namespace, creating it if necessary.
/// The device exists until its last descriptor is closed.
pub fn open(name: &str, queues: usize) -> io::Result<Vec<OwnedFd>> {
    (0..queues.max(1)).map(|_| open_queue(name)).collect()
}

/// Returns whether the queue's link was deleted.
pub(crate) fn is_gone(queue: impl AsFd) -> bool {
    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru { ifru_flags: 0 },
    };
    // SAFETY: the borrowed descriptor is open, and the ioctl writes one `ifreq`, which outlives the call.
    checked(unsafe { libc::ioctl(queue.as_fd().as_raw_fd(), libc::TUNGETIFF, &raw mut request) }).is_err()
}

fn open_queue(name: &str) -> io::Result<OwnedFd> {
    let mut request = libc::ifreq {
        ifr_name: [0; libc::IFNAMSIZ],
        ifr_ifru: libc::__c_anonymous_ifr_ifru {
            ifru_flags: libc::c_short::try_from(FLAGS).map_err(io::Error::other)?,
        },
    };
    if name.is_empty() || name.len() >= libc::IFNAMSIZ || name.contains(['/', '\0']) {
        let message = format!("expected the name of a link, of 1 to 15 bytes, found `{name}`");
        return Err(io::Error::new(io::ErrorKind::InvalidInput, message));
    }
    for (to, from) in request.ifr_name.iter_mut().zip(name.bytes()) {
        *to = libc::c_char::from_ne_bytes([from]);
    }
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open("/dev/net/tun")?;
    // SAFETY: the descriptor is open, and the ioctl reads and writes one `ifreq`, which outlives the call.
    checked(unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    // SAFETY: the descriptor is open, and the ioctl's argument is an integer.
    checked(unsafe {
        libc::ioctl(
            file.as_raw_fd(),
            libc::TUNSETOFFLOAD,
            libc::c_ulong::from(OFFLOADS),
        )
    })?;
    Ok(file.into())
}
