//! A device without a link, for fuzzing input from the network, from peers and from the TUN device.
//!
//! Used only by `fuzz/` and `tests/fuzz.rs`.

use std::io::{self, IoSlice};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;

use crate::coalesce::Coalescer;
use crate::control::{Control, Now};
use crate::cookies::MacKeys;
use crate::device::shared::Shared;
use crate::incoming;
use crate::key::Key;
use crate::noise::SessionKeys;
use crate::packet::{Outbound, length};
use crate::peer::Peer;
use crate::session::{HEADER, Session, TAG};
use crate::socket::Burst;

const NOW: Now = Now {
    ms: 1000,
    wall: 1 << 60,
};

/// A device with one peer and a session.
#[derive(Debug)]
pub struct FuzzDevice {
    control: Control,
    shared: Arc<Shared>,
    /// The peer's end of the session.
    other: Session,
    marker: MacKeys,
    dev_null: OwnedFd,
    from: SocketAddr,
}

impl FuzzDevice {
    /// Creates a device whose peer may use any source address.
    pub fn new() -> io::Result<Self> {
        let none = || io::Error::other("cannot set up the fuzzing session");
        let (shared, _events) = Shared::new()?;
        let private = Key([1; 32]).clamped();
        let marker = MacKeys::new(&private.public());
        let mut control = Control::new(Arc::clone(&shared), NOW.ms)?;
        control.set_private_key(private);
        let keys = |send, receive| SessionKeys {
            send: Key([send; 32]),
            receive: Key([receive; 32]),
        };
        let session = Session::new(1, 2, true, keys(1, 2), NOW.ms).ok_or_else(none)?;
        let other = Session::new(2, 1, false, keys(2, 1), NOW.ms).ok_or_else(none)?;
        let peer: Arc<Peer> = Arc::default();
        for range in ["0.0.0.0/0", "::/0"] {
            let range = range.parse().map_err(io::Error::other)?;
            let mut allowed = shared.allowed.write().map_err(|_poisoned| none())?;
            allowed.insert(range, Arc::clone(&peer));
        }
        let mut sessions = shared.sessions.write().map_err(|_poisoned| none())?;
        sessions.insert(1, (Arc::new(session), peer));
        drop(sessions);
        Ok(Self {
            control,
            shared,
            other,
            marker,
            dev_null: std::fs::OpenOptions::new().write(true).open("/dev/null")?.into(),
            from: (Ipv4Addr::LOCALHOST, 1).into(),
        })
    }

    /// Processes a handshake message as given, and again with a valid `mac1`, which needs only the public
    /// key.
    pub fn handshake(&mut self, bytes: &[u8]) {
        self.control.handle(self.from, bytes, NOW);
        let mut signed = bytes.to_vec();
        self.marker.sign(&mut signed, None);
        self.control.handle(self.from, &signed, NOW);
        drop(self.control.take_outputs());
    }

    /// Processes datagrams of `segment` bytes from the network.
    pub fn datagrams(&self, bytes: &[u8], segment: usize) {
        let mut buffer = bytes.to_vec();
        let burst = Burst {
            length: buffer.len(),
            segment: segment.max(1),
            from: self.from,
        };
        incoming::process_burst(&self.shared, self.dev_null.as_fd(), &mut buffer, burst, NOW.ms);
    }

    /// Processes packets from an authenticated but malicious peer. Returns the number of writes after
    /// coalescing.
    pub fn packets(&self, packets: &[&[u8]]) -> usize {
        let mut written = 0;
        let mut datagrams: Vec<Vec<u8>> = packets
            .iter()
            .map(|packet| [&[0; HEADER], *packet, &[0; TAG]].concat())
            .collect();
        for datagram in &mut datagrams {
            if self.other.seal(datagram) {
                self.datagrams(datagram, datagram.len());
            }
        }
        let mut datagrams: Vec<Vec<u8>> = packets
            .iter()
            .map(|packet| [&[0; HEADER], *packet, &[0; TAG]].concat())
            .collect();
        let mut joiner = Coalescer::new(|parts: &[IoSlice<'_>]| {
            let whole: Vec<u8> = parts.iter().flat_map(|part| part.iter().copied()).collect();
            self.read(&whole);
            written += 1;
        });
        for (datagram, packet) in datagrams.iter_mut().zip(packets) {
            if let Some(length) = length(packet) {
                joiner.add(datagram, length);
            }
        }
        joiner.flush();
        drop(joiner);
        written
    }

    /// Processes a read from the TUN device. Returns the number of resulting packets.
    pub fn read(&self, bytes: &[u8]) -> usize {
        let Some(packet) = Outbound::parse(bytes) else {
            return 0;
        };
        let mut room = vec![0; packet.longest()];
        for number in 0..packet.count() {
            packet.write(number, &mut room);
        }
        packet.count()
    }
}
