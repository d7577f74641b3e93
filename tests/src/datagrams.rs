//! Sends numbered UDP datagrams between two containers and counts the lost ones.
//!
//! TCP would hide packet loss by retransmitting.

use crate::{Netns, RESPONSE_TIMEOUT, WAIT_TIMEOUT, until};
use anyhow::{Context, Result};
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use std::{
    collections::BTreeSet,
    net::{IpAddr, UdpSocket},
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread::{self, JoinHandle},
    time::Duration,
};

const PERIOD: Duration = Duration::from_millis(2);

/// Receive buffer size. It holds many seconds of datagrams, in case they arrive in a burst.
const BUFFER_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub struct Datagrams {
    /// Dropping this stops the thread.
    running: Sender<()>,
    thread: JoinHandle<Result<DatagramCount>>,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DatagramCount {
    pub sent: u32,
    pub lost: u32,
    /// Datagrams that arrived while an earlier one was still missing.
    pub reordered: u32,
}

impl Datagrams {
    /// Waits until a first datagram gets through, then starts sending and counting in the background.
    pub fn start(from: &Netns, to: &Netns) -> Result<Self> {
        let address = to.addresses()?.into_iter().find(IpAddr::is_ipv4);
        let address = address.context("no IPv4 address")?;
        let receiver = to.inside(|| UdpSocket::bind((address, 0)))??;
        set_socket_recv_buffer_size_force(&receiver, BUFFER_BYTES)?;
        receiver.set_nonblocking(true)?;
        let sender = from.inside(|| UdpSocket::bind("0.0.0.0:0"))??;
        sender.connect(receiver.local_addr()?)?;
        until("a first datagram", WAIT_TIMEOUT, || {
            sender.send(&u32::MAX.to_be_bytes())?;
            Ok(receiver.recv(&mut [0; 4])?)
        })?;
        let (running, stop) = channel();
        let thread = thread::spawn(move || count(&sender, &receiver, &stop));
        Ok(Self { running, thread })
    }

    pub fn finish(self) -> Result<DatagramCount> {
        drop(self.running);
        self.thread.join().ok().context("the sending thread panicked")?
    }
}

fn count(sender: &UdpSocket, receiver: &UdpSocket, stop: &Receiver<()>) -> Result<DatagramCount> {
    let mut count = DatagramCount::default();
    let mut missing = BTreeSet::new();
    while stop.recv_timeout(PERIOD) == Err(RecvTimeoutError::Timeout) {
        sender.send(&count.sent.to_be_bytes())?;
        missing.insert(count.sent);
        count.sent += 1;
        count.reordered += receive(receiver, &mut missing);
    }
    receiver.set_nonblocking(false)?;
    receiver.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    count.reordered += receive(receiver, &mut missing);
    count.lost = missing.len().try_into()?;
    Ok(count)
}

/// Removes received datagrams from `missing` and returns how many were out of order.
fn receive(receiver: &UdpSocket, missing: &mut BTreeSet<u32>) -> u32 {
    let mut bytes = [0; 4];
    let mut reordered = 0;
    while !missing.is_empty() && receiver.recv(&mut bytes).is_ok() {
        let number = u32::from_be_bytes(bytes);
        if missing.remove(&number) && missing.first().is_some_and(|first| *first < number) {
            reordered += 1;
        }
    }
    reordered
}
