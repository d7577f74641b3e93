//! The engine's thread and its command queue.
//!
//! Owned by [`crate::Net`]. Dropping the handle stops the thread after the queued commands are done.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use rustix::io::Errno;
use tokio::sync::{mpsc, oneshot, watch};

use super::{ApplyError, AttachError, Engine, Findings, KernelError, NetStatus};
use crate::desired::{Desired, Endpoint, EndpointId, Tables, Tag};
use crate::namespace::Namespace;
use crate::wireguard::{MeshConfig, PublicKey};

/// Capacity of the command queue. Callers wait when it is full.
const QUEUE_CAPACITY: usize = 256;

/// A request to the engine.
#[derive(Debug)]
pub(crate) enum Command {
    /// Applies new tables.
    Apply(Arc<Tables>, oneshot::Sender<Result<(), ApplyError>>),
    /// Attaches endpoints. The response lists those that failed.
    Attach(Vec<Endpoint>, oneshot::Sender<BTreeMap<EndpointId, AttachError>>),
    /// Detaches endpoints.
    Detach(Vec<EndpointId>, oneshot::Sender<Result<(), KernelError>>),
    /// Rotates the WireGuard key. The response is the next public key.
    ChangeKey(oneshot::Sender<Result<PublicKey, KernelError>>),
    /// Checks the whole kernel state and repairs differences.
    Verify(oneshot::Sender<Result<Findings, KernelError>>),
    /// Returns the namespaces of the containers with these addresses.
    Namespaces(BTreeSet<IpAddr>, oneshot::Sender<Vec<Namespace>>),
}

/// The cause of one iteration of the loop.
enum Input {
    Command(Command),
    Notification,
    Deadline,
    Closed,
}

/// A handle to the engine's thread.
#[derive(Debug)]
pub(crate) struct EngineThread {
    /// `None` once the thread has been told to stop.
    commands: Option<mpsc::Sender<Command>>,
    wake: Arc<OwnedFd>,
    thread: Option<std::thread::JoinHandle<()>>,
    /// Publishes the network status, which the engine and other tasks update.
    pub(crate) status_tx: watch::Sender<NetStatus>,
}

impl EngineThread {
    /// Starts the thread in the caller's namespace. Returns once the kernel is in the desired state.
    pub(crate) fn start(
        tag: Tag,
        router: Namespace,
        mesh: Option<MeshConfig>,
        desired: Desired,
    ) -> Result<Self, KernelError> {
        let failed = |error: io::Error| KernelError(format!("start a thread: {error}"));
        let wake = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK);
        let wake = Arc::new(wake.map_err(|errno| failed(errno.into()))?);
        let (commands, mut queue) = mpsc::channel(QUEUE_CAPACITY);
        let status_tx = watch::Sender::new(NetStatus::default());
        let (opened, result) = std::sync::mpsc::sync_channel(1);
        let thread_wake = Arc::clone(&wake);
        let thread_status_tx = status_tx.clone();
        let body = move || match Engine::open(tag, &router, mesh, desired) {
            Ok(engine) => {
                thread_status_tx.send_if_modified(|status| status.update_kernel(engine.status()));
                if opened.send(Ok(())).is_ok() {
                    run(engine, &mut queue, &thread_wake, &thread_status_tx);
                }
            }
            Err(error) => drop(opened.send(Err(error))),
        };
        let thread = std::thread::Builder::new()
            .name("overlay-net".to_owned())
            .spawn(body);
        let thread = thread.map_err(failed)?;
        let panicked = |_gone| Err(KernelError("the network engine thread exited".to_owned()));
        result.recv().unwrap_or_else(panicked)?;
        Ok(Self {
            commands: Some(commands),
            wake,
            thread: Some(thread),
            status_tx,
        })
    }

    /// Sends a command, waiting if the queue is full. Returns false if the thread has exited.
    pub(crate) async fn send(&self, command: Command) -> bool {
        let sent = match &self.commands {
            Some(commands) => commands.send(command).await.is_ok(),
            None => false,
        };
        self.wake();
        sent
    }

    fn wake(&self) {
        // The write fails only if the counter is full, in which case the thread wakes anyway.
        let _counted = rustix::io::write(&self.wake, &1_u64.to_ne_bytes());
    }
}

impl Drop for EngineThread {
    fn drop(&mut self) {
        self.commands = None;
        self.wake();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the network engine thread panicked");
        }
    }
}

fn run(
    mut engine: Engine,
    queue: &mut mpsc::Receiver<Command>,
    wake: &OwnedFd,
    status_tx: &watch::Sender<NetStatus>,
) {
    loop {
        match next_input(&engine, queue, wake) {
            Input::Closed => return,
            Input::Command(command) => handle_command(&mut engine, command, status_tx),
            Input::Notification => engine.handle_notifications(Instant::now()),
            Input::Deadline => engine.run_due(Instant::now()),
        }
        publish(&engine, status_tx);
    }
}

fn publish(engine: &Engine, status_tx: &watch::Sender<NetStatus>) {
    status_tx.send_if_modified(|status| status.update_kernel(engine.status()));
}

fn handle_command(engine: &mut Engine, command: Command, status_tx: &watch::Sender<NetStatus>) {
    match command {
        Command::Apply(tables, reply) => {
            let applied = engine.apply(tables);
            respond(reply, applied, engine, status_tx);
        }
        Command::Attach(endpoints, reply) => {
            let attached = engine.attach(endpoints);
            respond(reply, attached, engine, status_tx);
        }
        Command::Detach(ids, reply) => {
            let detached = engine.detach(&ids);
            respond(reply, detached, engine, status_tx);
        }
        Command::ChangeKey(reply) => {
            let next = engine.change_key();
            respond(reply, next, engine, status_tx);
        }
        Command::Verify(reply) => {
            let findings = engine.verify();
            respond(reply, findings, engine, status_tx);
        }
        Command::Namespaces(addresses, reply) => drop(reply.send(engine.namespaces_with(&addresses))),
    }
}

/// Publishes the status before responding, so that the caller sees the effect of its command.
fn respond<T>(reply: oneshot::Sender<T>, done: T, engine: &Engine, status_tx: &watch::Sender<NetStatus>) {
    publish(engine, status_tx);
    // The caller may have stopped waiting.
    drop(reply.send(done));
}

/// Waits for the next input. Commands have priority, then timers, then kernel notifications.
fn next_input(engine: &Engine, queue: &mut mpsc::Receiver<Command>, wake: &OwnedFd) -> Input {
    loop {
        match queue.try_recv() {
            Ok(command) => return Input::Command(command),
            Err(mpsc::error::TryRecvError::Disconnected) => return Input::Closed,
            Err(mpsc::error::TryRecvError::Empty) => {}
        }
        let now = Instant::now();
        let deadline = engine.next_deadline();
        if deadline.is_some_and(|at| at <= now) {
            return Input::Deadline;
        }
        let timeout = deadline
            .map(|at| at - now)
            .and_then(|remaining| Timespec::try_from(remaining).ok());
        let listeners = engine.watch.descriptors();
        let mut descriptors: Vec<_> = listeners
            .iter()
            .map(|fd| PollFd::from_borrowed_fd(*fd, PollFlags::IN))
            .collect();
        descriptors.push(PollFd::from_borrowed_fd(wake.as_fd(), PollFlags::IN));
        match poll(&mut descriptors, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => {
                tracing::error!(%error, "poll failed; stopping the network engine");
                return Input::Closed;
            }
        }
        let _count = rustix::io::read(wake, &mut [0_u8; 8]);
        if descriptors[..listeners.len()]
            .iter()
            .any(|fd| !fd.revents().is_empty())
        {
            return Input::Notification;
        }
    }
}
