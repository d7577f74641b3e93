//! Passes all sockets from the old `shoal-net` (the predecessor) to the new one (the successor), so that no
//! query or connection is refused during an upgrade.
//!
//! The predecessor stops reading and sends the sockets. The successor starts reading what is queued in them
//! once `shoald` has sent it the network state. Each message is a normal frame, with descriptors attached to
//! its first byte.

use std::io::{self, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt::socket_error;
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};
use serde::{Deserialize, Serialize};

use crate::desired::{EndpointId, PortKey};
use crate::message::{DnsClient, FrameDecoder, MAX_FRAME_LEN, encode_frame};
use crate::sys::unread_bytes;

/// The version of handover messages that contain no WireGuard device. Every successor understands it.
const VERSION: u32 = 2;
/// The version of handover messages that contain a WireGuard device. A successor that does not understand it
/// exits, and a fresh process is started instead.
const VERSION_WITH_DEVICES: u32 = 3;
/// Maximum number of descriptors per message. The kernel's limit is 253.
const MAX_DESCRIPTORS: usize = 64;
/// Maximum number of leftover replies to `shoald` that the successor skips before the first handover message.
/// These are `Reply::Taken` messages, sent at most once a second.
const MAX_STALE_REPLIES: usize = 100;
/// Timeout for each side. Neither does anything else during the handover.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(5);
/// The kernel sends no event when the peer has read everything, so it is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Describes a group of descriptors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Item {
    /// The control socket.
    Control,
    /// An endpoint's UDP and TCP sockets.
    Endpoint(EndpointId, DnsClient),
    /// The one or two sockets of a published port.
    Port(PortKey, usize),
    /// A WireGuard device.
    Device {
        /// The link name.
        name: String,
        /// The path of the configuration socket.
        socket: PathBuf,
        /// The serialized keys and sessions.
        state: Vec<u8>,
        descriptors: usize,
    },
}

#[derive(Debug, Serialize, Deserialize)]
struct Message {
    version: u32,
    items: Vec<Item>,
    last: bool,
}

impl Item {
    fn descriptors(&self) -> usize {
        match self {
            Self::Control => 1,
            Self::Endpoint(..) => 2,
            Self::Port(_, count)
            | Self::Device {
                descriptors: count, ..
            } => *count,
        }
    }
}

/// Sends all items with their descriptors.
pub(super) fn send_all(to: &UnixStream, all: Vec<(Item, Vec<BorrowedFd<'_>>)>) -> io::Result<()> {
    to.set_nonblocking(false)?;
    to.set_write_timeout(Some(HANDOVER_TIMEOUT))?;
    let mut rest = all.as_slice();
    loop {
        let mut fit = 0;
        let mut count = 0;
        for (item, _) in rest {
            count += item.descriptors();
            if count > MAX_DESCRIPTORS {
                break;
            }
            fit += 1;
        }
        let (now, later) = rest.split_at(fit);
        let devices = now.iter().any(|(item, _)| matches!(item, Item::Device { .. }));
        let message = Message {
            version: if devices { VERSION_WITH_DEVICES } else { VERSION },
            items: now.iter().map(|(item, _)| item.clone()).collect(),
            last: later.is_empty(),
        };
        let descriptors: Vec<_> = now.iter().flat_map(|(_, fds)| fds.iter().copied()).collect();
        send(to, &encode_frame(&message)?, &descriptors)?;
        rest = later;
        if rest.is_empty() {
            return Ok(());
        }
    }
}

/// Waits until the peer has read everything. Fails if the peer exits first, in which case only the sender has
/// the sockets. A timeout counts as success.
pub(super) fn wait_until_read(to: &UnixStream) -> io::Result<()> {
    let step = Timespec::try_from(POLL_INTERVAL).map_err(io::Error::other)?;
    let start = Instant::now();
    while start.elapsed() < HANDOVER_TIMEOUT && unread_bytes(to)? > 0 {
        let mut other_end = [PollFd::new(to, PollFlags::empty())];
        // The result is irrelevant, because the loop checks the condition again.
        let _gone = poll(&mut other_end, Some(&step));
    }
    // If the peer exited with unread data, the kernel sets the socket error before it discards that data.
    Ok(socket_error(to)??)
}

/// Receives all items. The connection may still hold replies that `shoald` did not read. They are skipped,
/// and recognized by having no descriptors: the first handover message always has some.
pub(super) fn receive_all(from: &UnixStream) -> io::Result<Vec<(Item, Vec<OwnedFd>)>> {
    from.set_nonblocking(false)?;
    from.set_read_timeout(Some(HANDOVER_TIMEOUT))?;
    let mut all = Vec::new();
    let mut received = receive(from)?;
    for _ in 0..MAX_STALE_REPLIES {
        if !received.1.is_empty() {
            break;
        }
        received = receive(from)?;
    }
    loop {
        let (mut frames, descriptors) = received;
        let message: Message = frames.take()?.ok_or(io::ErrorKind::UnexpectedEof)?;
        if !(VERSION..=VERSION_WITH_DEVICES).contains(&message.version) {
            return Err(io::Error::other(format!(
                "expected handover version {VERSION} or {VERSION_WITH_DEVICES}, found {}",
                message.version
            )));
        }
        let mut descriptors = descriptors.into_iter();
        for item in message.items {
            let own: Vec<_> = descriptors.by_ref().take(item.descriptors()).collect();
            if own.len() != item.descriptors() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            all.push((item, own));
        }
        if message.last {
            return Ok(all);
        }
        received = receive(from)?;
    }
}

fn send(to: &UnixStream, bytes: &[u8], descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    if !descriptors.is_empty() {
        control.push(SendAncillaryMessage::ScmRights(descriptors));
    }
    let sent = sendmsg(
        to.as_fd(),
        &[IoSlice::new(bytes)],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    let mut rest = to;
    rest.write_all(&bytes[sent..])
}

/// Receives one frame without decoding it.
fn receive(from: &UnixStream) -> io::Result<(FrameDecoder, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(MAX_DESCRIPTORS))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut header = [0; 4];
    let mut parts = [IoSliceMut::new(&mut header)];
    let received = recvmsg(from.as_fd(), &mut parts, &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let mut descriptors = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(given) = message {
            descriptors.extend(given);
        }
    }
    let mut rest = from;
    rest.read_exact(&mut header[received.bytes..])?;
    let length = usize::try_from(u32::from_le_bytes(header)).unwrap_or(usize::MAX);
    if received.bytes == 0 || length > MAX_FRAME_LEN {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut frames = FrameDecoder::default();
    frames.input().extend_from_slice(&header);
    frames.input().resize(header.len() + length, 0);
    rest.read_exact(&mut frames.input()[header.len()..])?;
    Ok((frames, descriptors))
}

#[cfg(test)]
mod tests {
    use super::{Item, MAX_STALE_REPLIES, receive_all, send_all, wait_until_read};
    use crate::desired::{PortKey, Protocol};
    use crate::message::{Reply, encode_frame};
    use std::io::{self, Read as _, Write as _};
    use std::os::fd::AsFd as _;
    use std::os::unix::fs::MetadataExt as _;
    use std::os::unix::net::UnixStream;

    #[test]
    fn transfers_descriptors_with_their_items() {
        let (here, there) = UnixStream::pair().unwrap();
        let files: Vec<_> = (0..200).map(|_| tempfile::tempfile().unwrap()).collect();
        let key = |port| PortKey {
            protocol: Protocol::Udp,
            address: None,
            port,
        };
        let mut items = vec![(Item::Control, vec![files[0].as_fd()])];
        for (index, pair) in files[1..].chunks(2).enumerate() {
            let port = u16::try_from(index).unwrap();
            let fds: Vec<_> = pair.iter().map(|file| file.as_fd()).collect();
            items.push((Item::Port(key(port), fds.len()), fds));
        }
        send_all(&here, items).unwrap();
        let taken = receive_all(&there).unwrap();
        assert_eq!(taken[0].0, Item::Control);
        assert_eq!(taken[100].0, Item::Port(key(99), 1));
        let inode = |file: std::fs::File| file.metadata().unwrap().ino();
        let found: Vec<u64> = taken
            .into_iter()
            .flat_map(|(_, fds)| fds)
            .map(|fd| inode(fd.into()))
            .collect();
        let expect: Vec<u64> = files.iter().map(|file| file.metadata().unwrap().ino()).collect();
        assert_eq!(found, expect);
    }

    #[test]
    fn detects_whether_peer_read_everything() {
        let file = tempfile::tempfile().unwrap();
        let given = || vec![(Item::Control, vec![file.as_fd()])];
        let (here, there) = UnixStream::pair().unwrap();
        send_all(&here, given()).unwrap();
        let taken = std::thread::spawn(move || receive_all(&there).map(|taken| (taken.len(), there)));
        wait_until_read(&here).unwrap();
        assert_eq!(taken.join().unwrap().unwrap().0, 1);
        let (here, mut there) = UnixStream::pair().unwrap();
        send_all(&here, given()).unwrap();
        there.read_exact(&mut [0; 1]).unwrap();
        drop(there);
        assert_eq!(
            wait_until_read(&here).unwrap_err().kind(),
            io::ErrorKind::ConnectionReset
        );
    }

    #[test]
    fn missing_descriptors_are_an_error() {
        let (here, there) = UnixStream::pair().unwrap();
        let file = tempfile::tempfile().unwrap();
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 80,
        };
        let port = (Item::Port(key, 2), vec![file.as_fd()]);
        send_all(&here, vec![(Item::Control, vec![file.as_fd()]), port]).unwrap();
        assert!(receive_all(&there).is_err());
        drop(here);
        assert!(receive_all(&there).is_err());
    }

    #[test]
    fn skips_stale_replies() {
        let long = |port| {
            let key = PortKey {
                protocol: Protocol::Tcp,
                address: None,
                port,
            };
            let description = "taken by somebody whose name is long".repeat(9);
            (
                key,
                crate::message::BindFailure {
                    description,
                    lacks_address: false,
                },
            )
        };
        for before in [vec![Vec::new()], vec![Vec::new(), (0..40).map(long).collect()]] {
            let (mut here, there) = UnixStream::pair().unwrap();
            for taken in &before {
                here.write_all(&encode_frame(&Reply::Taken(taken.clone())).unwrap())
                    .unwrap();
            }
            let file = tempfile::tempfile().unwrap();
            send_all(&here, vec![(Item::Control, vec![file.as_fd()])]).unwrap();
            let taken = receive_all(&there).unwrap();
            assert_eq!((taken.len(), &taken[0].0), (1, &Item::Control), "{before:?}");
        }
        // The number of skipped replies is limited.
        let (mut here, there) = UnixStream::pair().unwrap();
        for _ in 0..MAX_STALE_REPLIES + 2 {
            here.write_all(&encode_frame(&Reply::Taken(Vec::new())).unwrap())
                .unwrap();
        }
        assert_eq!(
            receive_all(&there).unwrap_err().kind(),
            io::ErrorKind::InvalidData
        );
    }
}
