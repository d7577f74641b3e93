//! A WireGuard device: its TUN queues, UDP sockets, worker threads, and the control thread that handles
//! handshakes and UAPI.
//!
//! The caller opens the TUN device and the UAPI socket, and so chooses their namespace and permissions.

mod client;
pub(crate) mod shared;

use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::Receiver;
use std::thread::JoinHandle;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde::{Deserialize, Serialize};

use self::client::Client;
use self::shared::{Event, Shared};
use crate::clock;
use crate::control::{Control, Now, Output, SavedControl, keepalive};
use crate::outgoing::{Outgoing, log_send_error};
use crate::packet::Outbound;
use crate::peer::Peer;
use crate::socket::Udp;
use crate::uapi::{Request, Settings};
use crate::worker::Worker;

/// Maximum number of concurrent UAPI clients. Further ones are disconnected.
const MAX_CLIENTS: usize = 16;
const STACK_SIZE: usize = 256 << 10;

/// The resources of a new device.
#[derive(Debug)]
pub struct Options {
    /// All queues of the TUN device ([`crate::tun::open`]). Each gets a thread.
    pub tun: Vec<OwnedFd>,
    /// The UAPI socket.
    pub uapi: UnixListener,
}

/// A running device. Dropping it stops the device.
#[derive(Debug)]
pub struct Device {
    running: Option<JoinHandle<ControlThread>>,
    shared: Arc<Shared>,
    tun: Option<Arc<OwnedFd>>,
    stop: Arc<AtomicBool>,
}

/// The state that a successor, in this or another process, needs to resume a device.
#[derive(Debug)]
pub struct Handover {
    /// The serialized state. It contains keys and must be kept secret.
    pub state: Vec<u8>,
    /// The UAPI socket, the TUN queues and the UDP sockets, in that order.
    pub descriptors: Vec<OwnedFd>,
}

/// An error from handing over or resuming a device.
#[derive(Debug, thiserror::Error)]
pub enum HandoverError {
    /// The state is from another version or corrupt.
    #[error("expected the state of a WireGuard device")]
    State(#[source] postcard::Error),
    /// The number of descriptors does not match the state.
    #[error("expected {expected} descriptors of a WireGuard device, found {found}")]
    Descriptors {
        /// The number in the state.
        expected: usize,
        /// The number received.
        found: usize,
    },
    /// A system call failed.
    #[error("resume a WireGuard device")]
    System(#[source] io::Error),
}

#[derive(Debug, Serialize, Deserialize)]
struct Saved {
    queues: usize,
    sockets: usize,
    port: u16,
    mark: u32,
    control: SavedControl,
}

/// The state of the control thread.
#[derive(Debug)]
struct ControlThread {
    shared: Arc<Shared>,
    events: Receiver<Event>,
    control: Control,
    tun: Vec<Arc<OwnedFd>>,
    /// One socket per queue, once a port is bound.
    udp: Vec<Arc<Udp>>,
    workers: Vec<Worker>,
    port: u16,
    mark: u32,
    uapi: UnixListener,
    clients: Vec<Client>,
    stop: Arc<AtomicBool>,
}

impl Device {
    /// Starts a device without a key or peers.
    pub fn start(options: Options) -> io::Result<Self> {
        let (shared, events) = Shared::new()?;
        let control = Control::new(Arc::clone(&shared), clock::now())?;
        Self::run(ControlThread {
            shared,
            events,
            control,
            tun: options.tun.into_iter().map(Arc::new).collect(),
            udp: Vec::new(),
            workers: Vec::new(),
            port: 0,
            mark: 0,
            uapi: options.uapi,
            clients: Vec::new(),
            stop: Arc::default(),
        })
    }

    fn run(mut running: ControlThread) -> io::Result<Self> {
        running.uapi.set_nonblocking(true)?;
        running.start_workers()?;
        let shared = Arc::clone(&running.shared);
        let stop = Arc::clone(&running.stop);
        let tun = running.tun.first().cloned();
        let thread = std::thread::Builder::new()
            .name("wireguard-keys".to_owned())
            .stack_size(STACK_SIZE)
            .spawn(move || {
                running.serve();
                running
            })?;
        Ok(Self {
            running: Some(thread),
            shared,
            tun,
            stop,
        })
    }

    /// Stops the device and returns its state. Packets queue in the kernel until it is resumed.
    pub fn hand_over(mut self) -> Result<Handover, HandoverError> {
        let running = self
            .shut_down()
            .ok_or_else(|| HandoverError::System(io::Error::other("the control thread panicked")))?;
        running.save()
    }

    /// Resumes a device from a handover.
    pub fn resume(handover: Handover) -> Result<Self, HandoverError> {
        let saved: Saved = postcard::from_bytes(&handover.state).map_err(HandoverError::State)?;
        let expected = saved.queues.saturating_add(saved.sockets).saturating_add(1);
        let found = handover.descriptors.len();
        let mut descriptors = handover.descriptors.into_iter();
        let uapi = match descriptors.next() {
            Some(uapi) if found == expected => uapi,
            _ => return Err(HandoverError::Descriptors { expected, found }),
        };
        let tun = descriptors.by_ref().take(saved.queues).map(Arc::new).collect();
        let udp: io::Result<Vec<_>> = descriptors
            .map(|socket| Udp::adopt(socket).map(Arc::new))
            .collect();
        let (shared, events) = Shared::new().map_err(|errno| HandoverError::System(errno.into()))?;
        let control = Control::restore(Arc::clone(&shared), saved.control, clock::now())
            .map_err(HandoverError::System)?;
        Self::run(ControlThread {
            shared,
            events,
            control,
            tun,
            udp: udp.map_err(HandoverError::System)?,
            workers: Vec::new(),
            port: saved.port,
            mark: saved.mark,
            uapi: uapi.into(),
            clients: Vec::new(),
            stop: Arc::default(),
        })
        .map_err(HandoverError::System)
    }

    /// Returns whether the link or its namespace was deleted. The caller must then start a new device.
    pub fn is_gone(&self) -> bool {
        self.tun.as_ref().is_none_or(crate::sys::tun::is_gone)
    }

    fn shut_down(&mut self) -> Option<ControlThread> {
        self.tun = None;
        self.stop.store(true, Ordering::Release);
        self.shared.wake.raise();
        self.running.take()?.join().ok()
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        drop(self.shut_down());
    }
}

impl ControlThread {
    fn serve(&mut self) {
        let mut next = Some(0);
        while !self.stop.load(Ordering::Acquire) {
            let now = Now {
                ms: clock::now(),
                wall: clock::wall(),
            };
            let mut due = next.is_some_and(|at| at <= now.ms);
            while let Ok(event) = self.events.try_recv() {
                match event {
                    Event::Handshake(from, message) => self.control.handle(from, &message, now),
                    Event::Ready(peer) => self.flush_queued(&peer, now.ms),
                    Event::Unknown(from) => self.control.handle_unknown_session(from, now),
                    Event::Due => {}
                }
                due = true;
            }
            due |= self.serve_clients(now);
            if due {
                next = self.control.tick(now);
            }
            self.send_outputs(now.ms);
            self.wait(next);
        }
        self.stop_workers();
    }

    /// Waits for an event, a UAPI client or the next timer.
    fn wait(&self, next: Option<u64>) {
        let timeout = next.map(|at| {
            let wait = at.saturating_sub(clock::now());
            Timespec {
                tv_sec: i64::try_from(wait / 1000).unwrap_or_default(),
                tv_nsec: i64::try_from(wait % 1000 * 1_000_000).unwrap_or_default(),
            }
        });
        let mut ready = vec![
            PollFd::from_borrowed_fd(self.shared.wake.as_fd(), PollFlags::IN),
            PollFd::from_borrowed_fd(self.uapi.as_fd(), PollFlags::IN),
        ];
        ready.extend(self.clients.iter().map(Client::poll));
        if let Err(error) = poll(&mut ready, timeout.as_ref())
            && error != Errno::INTR
        {
            tracing::error!(%error, "poll failed");
        }
        self.shared.wake.lower();
    }

    fn send_outputs(&mut self, now: u64) {
        for output in self.control.take_outputs() {
            match output {
                Output::Send(to, message) => self.send(to, &message),
                Output::Ready(peer) => self.flush_queued(&peer, now),
            }
        }
    }

    fn send(&self, to: std::net::SocketAddr, message: &[u8]) {
        let Some(udp) = self.udp.first() else { return };
        if let Err(error) = udp.send(to, message, message.len()) {
            log_send_error(to, &error);
        }
    }

    /// Sends the packets that were queued for a session, or a keepalive to confirm it.
    fn flush_queued(&self, peer: &Peer, now: u64) {
        let (Some(session), Some(endpoint), Some(udp)) =
            (peer.session(now), peer.endpoint(), self.udp.first())
        else {
            return;
        };
        let waiting = peer.take_queued();
        if waiting.is_empty() {
            if let Some(Output::Send(to, message)) = keepalive(peer, &session, now) {
                self.send(to, &message);
            }
            return;
        }
        let mut outgoing = Outgoing::default();
        for read in waiting {
            if let Some(packet) = Outbound::parse(&read)
                && let Some(bytes) = outgoing.push(&packet, &session, endpoint, udp)
            {
                // Ignore whether a rekey is due: the session is new.
                let _due = peer.record_sent(&session, bytes, true, now);
            }
        }
        outgoing.flush(udp);
    }

    /// Serves UAPI clients. Returns whether a setting changed.
    fn serve_clients(&mut self, now: Now) -> bool {
        while let Ok((stream, _)) = self.uapi.accept() {
            if self.clients.len() < MAX_CLIENTS
                && let Ok(client) = Client::new(stream)
            {
                self.clients.push(client);
            }
        }
        let mut changed = false;
        let mut clients = std::mem::take(&mut self.clients);
        clients.retain_mut(|client| {
            client.serve(|request| match request {
                Request::Get => Ok(self.control.describe(self.port, self.mark)),
                Request::Set(settings) => {
                    changed = true;
                    self.configure(settings, now).map(|()| String::new())
                }
            })
        });
        self.clients = clients;
        changed
    }

    fn configure(&mut self, settings: Settings, now: Now) -> io::Result<()> {
        let mark = settings.fwmark.unwrap_or(self.mark);
        let port = settings
            .listen_port
            .filter(|port| *port != self.port || *port == 0);
        // Bind first, so that nothing changes if the port is in use.
        if port.is_some() || (self.udp.is_empty() && !settings.peers.is_empty()) {
            let sockets = Udp::open(self.tun.len(), port.unwrap_or(self.port), mark)?;
            self.stop_workers();
            self.port = sockets.first().map_or(Ok(0), Udp::port)?;
            self.udp = sockets.into_iter().map(Arc::new).collect();
        } else if mark != self.mark {
            for socket in &self.udp {
                socket.set_mark(mark)?;
            }
        }
        self.mark = mark;
        self.control.configure(settings, now);
        if self.control.has_peers() {
            self.start_workers()
        } else {
            self.stop_workers();
            Ok(())
        }
    }

    fn start_workers(&mut self) -> io::Result<()> {
        if !self.workers.is_empty() || !self.control.has_peers() {
            return Ok(());
        }
        for (tun, udp) in self.tun.iter().zip(&self.udp) {
            let worker = Worker::start(Arc::clone(tun), Arc::clone(udp), Arc::clone(&self.shared))?;
            self.workers.push(worker);
        }
        Ok(())
    }

    fn stop_workers(&mut self) {
        for worker in self.workers.drain(..) {
            worker.stop();
        }
    }

    fn save(self) -> Result<Handover, HandoverError> {
        let saved = Saved {
            queues: self.tun.len(),
            sockets: self.udp.len(),
            port: self.port,
            mark: self.mark,
            control: self.control.save(clock::now()),
        };
        let own = |descriptor: BorrowedFd<'_>| descriptor.try_clone_to_owned().map_err(HandoverError::System);
        let mut descriptors = vec![own(self.uapi.as_fd())?];
        for queue in &self.tun {
            descriptors.push(own(queue.as_fd())?);
        }
        for socket in &self.udp {
            descriptors.push(own(socket.as_fd())?);
        }
        Ok(Handover {
            state: postcard::to_stdvec(&saved).map_err(HandoverError::State)?,
            descriptors,
        })
    }
}
