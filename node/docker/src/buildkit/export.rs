//! Sends the files of a build's result to the client: `--output type=tar` and `type=local`.
//!
//! `shoald` provides a tar archive. For a directory, its entries are offered one by one with the file sync
//! protocol, so that nothing needs to be stored.

use super::files::{DIRECTORY, SYMLINK, go_mode};
use bytes::{Buf, Bytes};
use shoal_api::{
    buildkit::{
        filesync::{BytesMessage, Packet, Stat, file_send_client::FileSendClient, packet::PacketType},
        send_directory,
    },
    limits::CHUNK_BYTES,
};
use std::io::{self, Read};
use tar::EntryType;
use tokio::sync::mpsc;
use tokio_stream::{StreamExt, wrappers::ReceiverStream};
use tonic::{Request, Status, transport::Channel};

/// Number of packets buffered in each direction.
const QUEUE_LEN: usize = 16;

/// An output of a build that consists of files.
#[derive(Clone, Copy, Debug)]
pub(super) struct FileOutput {
    /// Its position among the outputs, by which the client finds the destination.
    pub(super) index: usize,
    /// Whether the client expects a directory instead of an archive.
    pub(super) is_directory: bool,
}

impl FileOutput {
    /// Sends the client the archive that arrives in `chunks`.
    pub(super) async fn send(self, channel: Channel, chunks: mpsc::Receiver<Vec<u8>>) -> Result<(), Status> {
        if !self.is_directory {
            let messages = ReceiverStream::new(chunks).map(|data| BytesMessage { data });
            let response = FileSendClient::new(channel)
                .diff_copy(self.request(messages))
                .await?;
            return response.into_inner().message().await.map(drop);
        }
        let (packets, outgoing) = mpsc::channel(QUEUE_LEN);
        let (replies, incoming) = mpsc::channel(QUEUE_LEN);
        let archive = ChunkReader(chunks, Bytes::new());
        let offering = tokio::task::spawn_blocking(move || Offer { packets, incoming }.offer_all(archive));
        let mut responses = send_directory(channel, self.request(ReceiverStream::new(outgoing))).await?;
        while let Some(packet) = responses.message().await? {
            // If the other task has ended, its result is reported below.
            drop(replies.send(packet).await);
        }
        drop(replies);
        let offered = offering
            .await
            .map_err(|error| Status::internal(error.to_string()))?;
        offered.map_err(|error| Status::unknown(format!("cannot send the files of the result: {error}")))
    }

    fn request<T>(self, messages: T) -> Request<T> {
        let mut request = Request::new(messages);
        request
            .metadata_mut()
            .insert("buildkit-attachable-exporter-id", self.index.into());
        request
    }
}

/// The sending side of the file sync protocol. Blocks.
struct Offer {
    packets: mpsc::Sender<Packet>,
    incoming: mpsc::Receiver<Packet>,
}

impl Offer {
    fn offer_all(mut self, archive: ChunkReader) -> io::Result<()> {
        let mut archive = tar::Archive::new(archive);
        for (id, entry) in (0..).zip(archive.entries()?) {
            let mut entry = entry?;
            let stat = Some(stat(&entry)?);
            self.send(
                PacketType::PacketStat,
                Packet {
                    stat,
                    ..Packet::default()
                },
            )?;
            if entry.header().entry_type() == EntryType::Regular {
                // The client requests every regular file as soon as it is listed.
                self.expect(PacketType::PacketReq)?;
                self.send_content(id, &mut entry)?;
            }
        }
        self.send(PacketType::PacketStat, Packet::default())?;
        self.expect(PacketType::PacketFin)?;
        self.send(PacketType::PacketFin, Packet::default())
    }

    /// Sends a file in chunks, the last of which is empty.
    fn send_content(&self, id: u32, content: &mut impl Read) -> io::Result<()> {
        loop {
            let mut data = Vec::new();
            let length = content.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut data)?;
            let data = data.into();
            self.send(
                PacketType::PacketData,
                Packet {
                    id,
                    data,
                    ..Packet::default()
                },
            )?;
            if length == 0 {
                return Ok(());
            }
        }
    }

    fn send(&self, kind: PacketType, mut packet: Packet) -> io::Result<()> {
        packet.set_type(kind);
        self.packets
            .blocking_send(packet)
            .map_err(|_closed| io::ErrorKind::BrokenPipe.into())
    }

    fn expect(&mut self, kind: PacketType) -> io::Result<()> {
        match self.incoming.blocking_recv() {
            Some(packet) if packet.r#type() == kind => Ok(()),
            Some(packet) => Err(io::Error::other(
                String::from_utf8_lossy(&packet.data).into_owned(),
            )),
            None => Err(io::ErrorKind::BrokenPipe.into()),
        }
    }
}

fn stat(entry: &tar::Entry<'_, ChunkReader>) -> io::Result<Stat> {
    let header = entry.header();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let kind = match header.entry_type() {
        EntryType::Directory => DIRECTORY,
        EntryType::Symlink => SYMLINK,
        other => super::files::node_mode(other),
    };
    let number = |number: io::Result<Option<u32>>| number.ok().flatten().unwrap_or(0).into();
    Ok(Stat {
        path: text(&entry.path_bytes()).trim_end_matches('/').to_owned(),
        mode: kind | go_mode(header.mode()?),
        size: i64::try_from(entry.size()).unwrap_or(i64::MAX),
        modified: i64::try_from(header.mtime()?)
            .unwrap_or(0)
            .saturating_mul(1_000_000_000),
        link: entry
            .link_name_bytes()
            .map(|link| text(&link))
            .unwrap_or_default(),
        device_major: number(header.device_major()),
        device_minor: number(header.device_minor()),
        ..Stat::default()
    })
}

/// A blocking reader of chunks, with the unread part of the current one.
struct ChunkReader(mpsc::Receiver<Vec<u8>>, Bytes);

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.blocking_recv().unwrap_or_default().into();
        }
        let length = buffer.len().min(self.1.len());
        self.1.copy_to_slice(&mut buffer[..length]);
        Ok(length)
    }
}
