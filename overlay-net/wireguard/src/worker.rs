//! The worker threads. Each moves packets in both directions between one TUN queue and one UDP socket.
//!
//! They run only while the device has peers, and free their buffers when idle.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::thread::JoinHandle;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

use crate::clock;
use crate::device::shared::{Event, Shared, Signal};
use crate::incoming;
use crate::outgoing::Outgoing;
use crate::packet::{MAX_READ_LEN, Outbound};
use crate::socket::Udp;

/// Maximum number of consecutive reads in one direction.
const MAX_READS: usize = 32;
/// Maximum number of consecutive flushes of a full send buffer.
const MAX_FULL_FLUSHES: usize = 4;
/// Size of the receive buffer: the most that one call returns.
const RECEIVE_BUFFER_LEN: usize = 65_536;
const IDLE_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};
/// The thread needs little stack. The default of 2 MiB would work, but counts as reserved memory.
const STACK_SIZE: usize = 256 << 10;

/// A handle to a worker thread.
#[derive(Debug)]
pub(crate) struct Worker {
    thread: JoinHandle<()>,
    stop: Arc<Stop>,
}

#[derive(Debug)]
struct Stop {
    stopped: AtomicBool,
    signal: Signal,
}

/// The descriptors that have a packet or an error to read.
#[derive(Debug, Clone, Copy)]
struct Ready {
    tun: bool,
    udp: bool,
}

struct WorkerState {
    tun: Arc<OwnedFd>,
    udp: Arc<Udp>,
    shared: Arc<Shared>,
    stop: Arc<Stop>,
    read: Vec<u8>,
    received: Vec<u8>,
    outgoing: Outgoing,
}

impl Worker {
    pub(crate) fn start(tun: Arc<OwnedFd>, udp: Arc<Udp>, shared: Arc<Shared>) -> io::Result<Self> {
        let stop = Arc::new(Stop {
            stopped: AtomicBool::new(false),
            signal: Signal::new()?,
        });
        let mut state = WorkerState {
            tun,
            udp,
            shared,
            stop: Arc::clone(&stop),
            read: Vec::new(),
            received: Vec::new(),
            outgoing: Outgoing::default(),
        };
        let thread = std::thread::Builder::new()
            .name("wireguard".to_owned())
            .stack_size(STACK_SIZE)
            .spawn(move || state.run())?;
        Ok(Self { thread, stop })
    }

    /// Stops the thread after it has sent the packets that it has read.
    pub(crate) fn stop(self) {
        self.stop.stopped.store(true, Ordering::Release);
        self.stop.signal.raise();
        if self.thread.join().is_err() {
            tracing::error!("a WireGuard worker thread panicked");
        }
    }
}

impl WorkerState {
    fn run(&mut self) {
        while !self.stop.stopped.load(Ordering::Acquire) {
            let Some(ready) = self.poll(Some(&IDLE_TIMEOUT)) else {
                self.read = Vec::new();
                self.received = Vec::new();
                self.outgoing.shrink();
                self.poll(None);
                continue;
            };
            let now = clock::now();
            if ready.udp {
                self.receive(now);
            }
            // Also read the TUN device after receiving: the kernel often queues a reply, such as a TCP ACK,
            // during the write that delivers a packet.
            if ready.tun || ready.udp {
                self.send(now);
            }
        }
    }

    /// Waits for packets or the stop signal. Returns `None` on timeout.
    fn poll(&self, timeout: Option<&Timespec>) -> Option<Ready> {
        let mut ready = [self.tun.as_fd(), self.udp.as_fd(), self.stop.signal.as_fd()]
            .map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN));
        // After an interruption nothing is ready, and the caller polls again.
        (poll(&mut ready, timeout) != Ok(0)).then(|| Ready {
            tun: !ready[0].revents().is_empty(),
            udp: !ready[1].revents().is_empty(),
        })
    }

    /// Reads packets from the TUN device and sends them.
    fn send(&mut self, now: u64) {
        if self.read.is_empty() {
            self.read.resize(MAX_READ_LEN, 0);
        }
        let mut full = 0;
        for _ in 0..MAX_READS {
            let length = match rustix::io::read(&*self.tun, &mut self.read) {
                Ok(length) => length,
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => break,
                // The link or its namespace was deleted. The error is permanent.
                Err(error) => {
                    tracing::error!(%error, "the device is gone");
                    self.stop.stopped.store(true, Ordering::Release);
                    break;
                }
            };
            self.route_packet(length, now);
            if self.outgoing.is_full() {
                self.outgoing.flush_full(&self.udp);
                full += 1;
                if full == MAX_FULL_FLUSHES {
                    break;
                }
            }
        }
        self.outgoing.flush(&self.udp);
    }

    /// Encrypts a packet for the peer that owns its destination, or queues it if there is no session.
    fn route_packet(&mut self, length: usize, now: u64) {
        let read = &self.read[..length];
        let Some(packet) = Outbound::parse(read) else {
            return;
        };
        let allowed = self.shared.allowed.read().unwrap_or_else(PoisonError::into_inner);
        let Some(peer) = packet.destination().and_then(|address| allowed.get(address)) else {
            return;
        };
        let due = match (peer.session(now), peer.endpoint()) {
            (Some(session), Some(endpoint)) => {
                match self.outgoing.push(&packet, &session, endpoint, &self.udp) {
                    Some(bytes) => peer.record_sent(&session, bytes, true, now),
                    None => peer.request_handshake(),
                }
            }
            (None, Some(_)) => {
                peer.enqueue(read);
                peer.request_handshake()
            }
            // The peer's endpoint is unknown.
            (_, None) => false,
        };
        if due {
            self.shared.notify(Event::Due);
        }
    }

    /// Receives and processes datagrams.
    fn receive(&mut self, now: u64) {
        if self.received.is_empty() {
            self.received.resize(RECEIVE_BUFFER_LEN, 0);
        }
        for _ in 0..MAX_READS {
            match self.udp.receive(&mut self.received) {
                Ok(Some(burst)) => {
                    incoming::process_burst(&self.shared, self.tun.as_fd(), &mut self.received, burst, now);
                }
                Ok(None) => break,
                // For example, an ICMP error for an earlier datagram.
                Err(error) => tracing::trace!(%error, "receive failed"),
            }
        }
    }
}
