//! Writes one line of JSON per request to `access.log` in the current directory.
//!
//! A thread does the writing. If the disk is slow or full, lines are dropped and requests continue.

use http::{header, request::Parts};
use prometheus_client::metrics::counter::Counter;
use serde::Serialize;
use std::{
    fs::{self, File},
    io::{self, Write as _},
    net::{IpAddr, SocketAddr},
    sync::{
        OnceLock,
        mpsc::{Receiver, SyncSender, sync_channel},
    },
};

const FILE: &str = "access.log";

/// At this size the file replaces `access.log.1`.
const MAX_FILE_BYTES: u64 = 32 << 20;

/// These two bound the memory of the lines that wait for the disk.
const MAX_QUEUED: usize = 4096;
const MAX_FIELD_BYTES: usize = 512;

#[derive(Default)]
pub(crate) struct AccessLog {
    queue: OnceLock<SyncSender<Box<Entry>>>,
    pub(crate) dropped: Counter,
}

#[derive(Default, Serialize)]
pub(crate) struct Entry {
    time: String,
    client: Option<IpAddr>,
    method: String,
    host: String,
    /// Without the query, which often holds tokens.
    path: String,
    user_agent: String,
    pub(crate) status: Option<u16>,
    pub(crate) bytes: usize,
    pub(crate) seconds: f32,
    pub(crate) service: Option<String>,
    pub(crate) task: Option<SocketAddr>,
    pub(crate) error: Option<&'static str>,
}

impl Entry {
    pub(crate) fn new(request: &Parts, client: IpAddr) -> Box<Self> {
        let text =
            |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(MAX_FIELD_BYTES)]).into_owned();
        let field = |name| {
            request
                .headers
                .get(name)
                .map(|it| text(it.as_bytes()))
                .unwrap_or_default()
        };
        Box::new(Self {
            time: format!("{:.3}", jiff::Timestamp::now()),
            client: Some(client),
            method: text(request.method.as_str().as_bytes()),
            host: request
                .uri
                .host()
                .map_or_else(|| field(header::HOST), |host| text(host.as_bytes())),
            path: text(request.uri.path().as_bytes()),
            user_agent: field(header::USER_AGENT),
            ..Self::default()
        })
    }
}

impl AccessLog {
    pub(crate) fn write(&self, entry: Box<Entry>) {
        let queue = self.queue.get_or_init(|| {
            let (sender, receiver) = sync_channel(MAX_QUEUED);
            let dropped = self.dropped.clone();
            // Without the thread the channel is closed, and all lines count as dropped.
            drop(std::thread::Builder::new().spawn(move || write_all(&receiver, &dropped)));
            sender
        });
        if queue.try_send(entry).is_err() {
            self.dropped.inc();
        }
    }
}

fn write_all(queue: &Receiver<Box<Entry>>, dropped: &Counter) {
    while let Ok(first) = queue.recv() {
        let batch: Vec<Entry> = [first]
            .into_iter()
            .chain(queue.try_iter().take(MAX_QUEUED))
            .map(|it| *it)
            .collect();
        if append(&batch).is_err() {
            dropped.inc_by(batch.len() as u64);
        }
    }
}

/// Opens the file for each batch, because a retiring proxy or an administrator may have renamed it.
fn append(batch: &[Entry]) -> io::Result<()> {
    let mut lines = Vec::new();
    for entry in batch {
        serde_json::to_writer(&mut lines, entry)?;
        lines.push(b'\n');
    }
    if fs::metadata(FILE).is_ok_and(|file| file.len() >= MAX_FILE_BYTES) {
        fs::rename(FILE, format!("{FILE}.1"))?;
    }
    File::options()
        .create(true)
        .append(true)
        .open(FILE)?
        .write_all(&lines)
}
