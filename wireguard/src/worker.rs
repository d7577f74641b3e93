//! The threads that move packets: each has one queue of the TUN device and one UDP socket, and works both ways.
//!
//! They run only while a device has peers. Buffers are given back when nothing has gone by for a while.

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
use crate::packet::{LONGEST, Outbound};
use crate::socket::Udp;

/// Reads in a row of one side before the other has its turn.
const IN_A_ROW: usize = 32;
/// Of them, those that fill a buffer.
const FULL_IN_A_ROW: usize = 4;
/// All that arrives at once.
const RECEIVED_MOST: usize = 65_536;
const IDLE: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};
/// Two buffers, and what little is called: the standard library's 2 MiB would do too, but they count as reserved.
const STACK: usize = 256 << 10;

/// A running thread.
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

struct Work {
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
        let mut work = Work {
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
            .stack_size(STACK)
            .spawn(move || work.run())?;
        Ok(Self { thread, stop })
    }

    /// Ends it; what it had read is sent before.
    pub(crate) fn stop(self) {
        self.stop.stopped.store(true, Ordering::Release);
        self.stop.signal.raise();
        if self.thread.join().is_err() {
            tracing::error!("a thread that moved packets had panicked");
        }
    }
}

impl Work {
    fn run(&mut self) {
        while !self.stop.stopped.load(Ordering::Acquire) {
            let Some(ready) = self.poll(Some(&IDLE)) else {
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
            // The kernel often answers a packet within the write that delivers it.
            if ready.tun || ready.udp {
                self.send(now);
            }
        }
    }

    /// Waits for packets or for the signal to stop; none if the time is over first.
    fn poll(&self, timeout: Option<&Timespec>) -> Option<Ready> {
        let mut ready = [self.tun.as_fd(), self.udp.as_fd(), self.stop.signal.as_fd()]
            .map(|descriptor| PollFd::from_borrowed_fd(descriptor, PollFlags::IN));
        // After an interruption nothing is ready, and the caller polls again.
        (poll(&mut ready, timeout) != Ok(0)).then(|| Ready {
            tun: !ready[0].revents().is_empty(),
            udp: !ready[1].revents().is_empty(),
        })
    }

    /// Takes packets from the device and sends them.
    fn send(&mut self, now: u64) {
        if self.read.is_empty() {
            self.read.resize(LONGEST, 0);
        }
        let mut full = 0;
        for _ in 0..IN_A_ROW {
            let length = match rustix::io::read(&*self.tun, &mut self.read) {
                Ok(length) => length,
                Err(Errno::INTR) => continue,
                Err(Errno::AGAIN) => break,
                // With its namespace, or by somebody: it says so for ever.
                Err(error) => {
                    tracing::error!(%error, "the device is gone");
                    self.stop.stopped.store(true, Ordering::Release);
                    break;
                }
            };
            self.pass_on(length, now);
            if self.outgoing.is_full() {
                self.outgoing.flush_full(&self.udp);
                full += 1;
                if full == FULL_IN_A_ROW {
                    break;
                }
            }
        }
        self.outgoing.flush(&self.udp);
    }

    /// Encrypts a packet for whoever has its address; it waits if there is no session.
    fn pass_on(&mut self, length: usize, now: u64) {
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
                    Some(bytes) => peer.sent(&session, bytes, true, now),
                    None => peer.want_handshake(),
                }
            }
            (None, Some(_)) => {
                peer.wait(read);
                peer.want_handshake()
            }
            // Nobody knows where it is.
            (_, None) => false,
        };
        if due {
            self.shared.tell(Event::Due);
        }
    }

    /// Takes datagrams from the socket.
    fn receive(&mut self, now: u64) {
        if self.received.is_empty() {
            self.received.resize(RECEIVED_MOST, 0);
        }
        for _ in 0..IN_A_ROW {
            match self.udp.receive(&mut self.received) {
                Ok(Some(burst)) => {
                    incoming::take(&self.shared, self.tun.as_fd(), &mut self.received, burst, now);
                }
                Ok(None) => break,
                // A peer's host had refused an earlier datagram.
                Err(error) => tracing::trace!(%error, "nothing was received"),
            }
        }
    }
}
