//! BuildKit's file sync protocol: the client lists all files, then sends those that are requested.
//!
//! The files are forwarded as a tar archive, the format that a build accepts.

use bytes::Bytes;
use sha2::{Digest, Sha256};
use shoal_api::{
    buildkit::filesync::{Packet, Stat, file_sync_client::FileSyncClient, packet::PacketType},
    limits::CHUNK_BYTES,
};
use shoal_dockerfile::FileEntry;
use std::{
    collections::{HashMap, VecDeque},
    io,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Status, Streaming, metadata::MetadataValue, transport::Channel};

/// Limits on the number and total size of files that are prefetched and buffered.
const MAX_PREFETCH_FILES: usize = 64;
const MAX_PREFETCH_BYTES: u64 = 4 << 20;

/// Maximum number of files in a context, since the listing is held in memory.
const MAX_FILES: usize = 4 << 20;

/// File type bits of Go's `FileMode`.
pub(super) const DIRECTORY: u32 = 1 << 31;
pub(super) const SYMLINK: u32 = 1 << 27;
/// The type bits of character devices, block devices and FIFOs.
const NODE_TYPES: [(u32, tar::EntryType); 3] = [
    (1 << 26 | 1 << 21, tar::EntryType::Char),
    (1 << 26, tar::EntryType::Block),
    (1 << 25, tar::EntryType::Fifo),
];
/// Mask of all non-regular file types.
const TYPE_MASK: u32 = DIRECTORY | SYMLINK | 1 << 26 | 1 << 25 | 1 << 24 | 1 << 21 | 1 << 19;
/// Setuid, setgid and sticky bits, as (Go bit, Unix bit).
const SPECIAL_BITS: [(u32, u32); 3] = [(1 << 23, 0o4000), (1 << 22, 0o2000), (1 << 20, 0o1000)];

/// The file list of a client directory, before any content is transferred.
pub(super) struct Listing {
    files: Vec<Stat>,
    requests: mpsc::Sender<Packet>,
    responses: Streaming<Packet>,
}

impl Listing {
    pub(super) async fn open(
        channel: Channel,
        directory: &str,
        options: &[(&'static str, &[String])],
    ) -> Result<Self, Status> {
        let (requests, request_rx) = mpsc::channel(MAX_PREFETCH_FILES);
        let mut request = Request::new(ReceiverStream::new(request_rx));
        let name = [directory.to_owned()];
        for (key, values) in options.iter().copied().chain([("dir-name", &name[..])]) {
            append_metadata(&mut request, key, values)?;
        }
        let client = FileSyncClient::new(channel);
        let responses = client
            .max_decoding_message_size(super::MAX_MESSAGE_BYTES)
            .diff_copy(request)
            .await?;
        let mut listing = Self {
            files: Vec::new(),
            requests,
            responses: responses.into_inner(),
        };
        while let Some(stat) = listing.next().await?.stat {
            if listing.files.len() == MAX_FILES {
                let text =
                    format!("the context has more than {MAX_FILES} files; leave some out with .dockerignore");
                return Err(Status::resource_exhausted(text));
            }
            listing.files.push(stat);
        }
        Ok(listing)
    }

    async fn next(&mut self) -> Result<Packet, Status> {
        match self.responses.message().await? {
            Some(packet) if packet.r#type() == PacketType::PacketErr => Err(Status::unknown(
                String::from_utf8_lossy(&packet.data).into_owned(),
            )),
            Some(packet) => Ok(packet),
            None => Err(Status::unavailable("the client stopped sending its files")),
        }
    }

    /// Returns a cache key for the listing. It changes with any file's path, mode, size or modification time.
    pub(super) fn key(&self) -> String {
        key(&self.files)
    }

    /// Reads the contents of the named files.
    pub(super) async fn read(mut self, names: &[String]) -> Result<Vec<(String, Vec<u8>)>, Status> {
        let mut contents = Vec::new();
        let files = std::mem::take(&mut self.files);
        for (id, file) in (0..).zip(files) {
            if !names.contains(&file.path) || !has_data(&file) {
                continue;
            }
            self.request_file(id).await?;
            let mut content = Vec::new();
            loop {
                let packet = self.next().await?;
                if packet.data.is_empty() {
                    break;
                }
                content.extend_from_slice(&packet.data);
                if content.len() > super::MAX_MESSAGE_BYTES {
                    return Err(Status::resource_exhausted(format!("{} is too large", file.path)));
                }
            }
            contents.push((file.path, content));
        }
        Ok(contents)
    }

    async fn request_file(&self, id: u32) -> Result<(), Status> {
        let packet = Packet {
            r#type: PacketType::PacketReq.into(),
            id,
            ..Packet::default()
        };
        let sent = self.requests.send(packet).await;
        sent.map_err(|_gone| Status::unavailable("the client stopped sending its files"))
    }

    /// Streams all files to `out` as the tar entries of `directory`, then sends the client the final packet.
    pub(super) async fn archive(
        mut self,
        directory: &str,
        out: &mpsc::Sender<Vec<u8>>,
    ) -> Result<(), Status> {
        let files = std::mem::take(&mut self.files);
        let top = Stat {
            mode: DIRECTORY | 0o755,
            ..Stat::default()
        };
        send(
            out,
            header(directory, &top).map_err(|error| archive_error(&top, &error))?,
        )
        .await?;
        let mut prefetch = Prefetch::new(&files);
        for (id, file) in (0..).zip(&files) {
            send(
                out,
                header(directory, file).map_err(|error| archive_error(file, &error))?,
            )
            .await?;
            if !has_data(file) {
                continue;
            }
            let size = u64::try_from(file.size).unwrap_or(0);
            let mut sent = 0;
            loop {
                while let Some(next) = prefetch.next(id) {
                    self.request_file(next).await?;
                }
                let Some(data) = prefetch.take(id) else {
                    let packet = self.next().await?;
                    prefetch.put(packet);
                    continue;
                };
                if data.is_empty() {
                    break;
                }
                sent += data.len() as u64;
                if sent > size {
                    break;
                }
                for chunk in data.chunks(CHUNK_BYTES) {
                    send(out, chunk.to_vec()).await?;
                }
            }
            if sent != size {
                let text = format!("{} changed while it was sent: build again", file.path);
                return Err(Status::aborted(text));
            }
            prefetch.done(file);
            let padding = (512 - size % 512) % 512;
            send(out, vec![0; usize::try_from(padding).unwrap_or(0)]).await?;
        }
        // The client closes the stream when it receives this packet.
        let end = Packet {
            r#type: PacketType::PacketFin.into(),
            ..Packet::default()
        };
        drop(self.requests.send(end).await);
        Ok(())
    }
}

fn key(files: &[Stat]) -> String {
    let mut hash = Sha256::new();
    for file in files {
        for text in [&file.path, &file.link] {
            hash.update(text.len().to_le_bytes());
            hash.update(text);
        }
        hash.update(file.mode.to_le_bytes());
        hash.update(file.size.to_le_bytes());
        hash.update(file.modified.to_le_bytes());
        hash.update(format!(
            "{} {} {:?}",
            file.device_major, file.device_minor, file.xattrs
        ));
    }
    let digits: Vec<String> = hash.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
    digits.concat()
}

/// Adds gRPC request metadata, which must be ASCII. If any value is not, all are percent-encoded and a
/// `<key>-encoded` entry marks them as such.
fn append_metadata<T>(request: &mut Request<T>, key: &'static str, values: &[String]) -> Result<(), Status> {
    let encode = values
        .iter()
        .any(|value| !value.bytes().all(|byte| (b' '..=b'~').contains(&byte)));
    let metadata = request.metadata_mut();
    for value in values {
        let value = if encode {
            percent_encoding::utf8_percent_encode(value, percent_encoding::NON_ALPHANUMERIC).to_string()
        } else {
            value.clone()
        };
        let value = MetadataValue::try_from(value).map_err(|error| Status::internal(error.to_string()))?;
        metadata.append(key, value);
    }
    if encode {
        let marked = tonic::metadata::MetadataKey::from_bytes(format!("{key}-encoded").as_bytes());
        metadata.insert(
            marked.map_err(|error| Status::internal(error.to_string()))?,
            MetadataValue::from_static("1"),
        );
    }
    Ok(())
}

async fn send(out: &mpsc::Sender<Vec<u8>>, bytes: Vec<u8>) -> Result<(), Status> {
    if bytes.is_empty() {
        return Ok(());
    }
    let sent = out.send(bytes).await;
    sent.map_err(|_gone| Status::cancelled("the build has ended"))
}

/// Returns whether the file has content to request. A hard link to an earlier file has none.
fn has_data(file: &Stat) -> bool {
    file.mode & TYPE_MASK == 0 && file.link.is_empty()
}

/// Prefetch window, which avoids one round trip per small file.
struct Prefetch {
    /// Id and size of the files not yet requested.
    pending: VecDeque<(u32, u64)>,
    in_flight: usize,
    in_flight_bytes: u64,
    data: HashMap<u32, VecDeque<Bytes>>,
}

impl Prefetch {
    fn new(files: &[Stat]) -> Self {
        let pending = (0..).zip(files).filter(|(_, file)| has_data(file));
        Self {
            pending: pending
                .map(|(id, file)| (id, u64::try_from(file.size).unwrap_or(0)))
                .collect(),
            in_flight: 0,
            in_flight_bytes: 0,
            data: HashMap::new(),
        }
    }

    /// Returns the next file to request, if the prefetch window has room. `current`, the file being
    /// forwarded, is requested even if it has none.
    fn next(&mut self, current: u32) -> Option<u32> {
        let (id, size) = *self.pending.front()?;
        let has_room = self.in_flight < MAX_PREFETCH_FILES
            && self.in_flight_bytes.saturating_add(size) <= MAX_PREFETCH_BYTES;
        if id != current && !has_room {
            return None;
        }
        self.pending.pop_front();
        self.in_flight += 1;
        self.in_flight_bytes = self.in_flight_bytes.saturating_add(size);
        Some(id)
    }

    fn put(&mut self, packet: Packet) {
        self.data.entry(packet.id).or_default().push_back(packet.data);
    }

    fn take(&mut self, id: u32) -> Option<Bytes> {
        self.data.get_mut(&id)?.pop_front()
    }

    fn done(&mut self, file: &Stat) {
        self.in_flight -= 1;
        self.in_flight_bytes -= u64::try_from(file.size).unwrap_or(0);
        self.data.retain(|_, chunks| !chunks.is_empty());
    }
}

fn archive_error(file: &Stat, error: &io::Error) -> Status {
    Status::invalid_argument(format!("{} cannot be sent to a build: {error}", file.path))
}

/// Converts Unix permission bits to Go's.
pub(super) fn go_mode(mode: u32) -> u32 {
    let special = SPECIAL_BITS.iter().filter(|(_, unix)| mode & unix != 0);
    special.fold(mode & 0o777, |mode, (go, _)| mode | go)
}

/// Returns Go's type bits of a device or FIFO, and 0 for other types.
pub(super) fn node_mode(kind: tar::EntryType) -> u32 {
    NODE_TYPES
        .iter()
        .find(|(_, known)| *known == kind)
        .map_or(0, |(bits, _)| *bits)
}

/// Returns the tar header of a file within `directory`.
fn header(directory: &str, file: &Stat) -> io::Result<Vec<u8>> {
    let path = format!("{directory}/{}", file.path);
    let mut header = tar::Header::new_gnu();
    let special = SPECIAL_BITS.iter().filter(|(go, _)| file.mode & go != 0);
    header.set_mode(file.mode & 0o777 | special.fold(0, |mode, (_, bit)| mode | bit));
    header.set_uid(file.uid.into());
    header.set_gid(file.gid.into());
    header.set_mtime(u64::try_from(file.modified / 1_000_000_000).unwrap_or(0));
    header.set_size(0);
    let mut archive = tar::Builder::new(Vec::new());
    if file.mode & DIRECTORY != 0 || has_data(file) {
        let kept = file
            .xattrs
            .iter()
            .filter(|(name, _)| FileEntry::keeps_attribute(name.as_bytes()));
        let records: Vec<_> = kept
            .map(|(name, value)| (format!("SCHILY.xattr.{name}"), value))
            .collect();
        archive.append_pax_extensions(
            records
                .iter()
                .map(|(key, value)| (key.as_str(), value.as_slice())),
        )?;
    }
    if file.mode & DIRECTORY != 0 {
        header.set_entry_type(tar::EntryType::Directory);
        archive.append_data(&mut header, &path, io::empty())?;
    } else if file.mode & SYMLINK != 0 {
        header.set_entry_type(tar::EntryType::Symlink);
        archive.append_link(&mut header, &path, &file.link)?;
    } else if let Some((_, kind)) = NODE_TYPES.iter().find(|(bits, _)| file.mode & TYPE_MASK == *bits) {
        header.set_entry_type(*kind);
        header.set_device_major(u32::try_from(file.device_major).unwrap_or(0))?;
        header.set_device_minor(u32::try_from(file.device_minor).unwrap_or(0))?;
        archive.append_data(&mut header, &path, io::empty())?;
    } else if file.mode & TYPE_MASK != 0 {
        // Sockets are skipped.
    } else if !file.link.is_empty() {
        header.set_entry_type(tar::EntryType::Link);
        archive.append_link(&mut header, &path, format!("{directory}/{}", file.link))?;
    } else {
        header.set_size(u64::try_from(file.size).unwrap_or(0));
        // The caller appends the content.
        archive.append_data(&mut header, &path, io::empty())?;
    }
    Ok(std::mem::take(archive.get_mut()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Read;

    fn stat(path: &str, mode: u32, size: i64, link: &str) -> Stat {
        Stat {
            path: path.to_owned(),
            mode,
            size,
            link: link.to_owned(),
            modified: 7_000_000_000,
            ..Stat::default()
        }
    }

    #[test]
    fn files_become_an_archive() {
        let long = "d/".repeat(80) + "f";
        let files = [
            stat("d", DIRECTORY | 0o755, 0, ""),
            stat(&long, 0o644 | 1 << 23, 3, ""),
            stat("link", SYMLINK | 0o777, 0, "d/f"),
            stat("pipe", 1 << 25 | 0o600, 0, ""),
        ];
        let mut archive = Vec::new();
        for file in &files {
            archive.extend(header("0", file).unwrap());
            if file.size > 0 {
                archive.extend(b"abc");
                archive.extend([0; 509]);
            }
        }
        let mut contents = Vec::new();
        for entry in tar::Archive::new(&archive[..]).entries().unwrap() {
            let mut entry = entry.unwrap();
            let mut content = String::new();
            entry.read_to_string(&mut content).unwrap();
            let path = entry
                .path()
                .unwrap()
                .strip_prefix("0")
                .unwrap()
                .display()
                .to_string();
            contents.push((path, entry.header().mode().unwrap(), content));
        }
        let expect = [
            ("d", 0o755, ""),
            (&long, 0o4644, "abc"),
            ("link", 0o777, ""),
            ("pipe", 0o600, ""),
        ];
        assert_eq!(
            contents,
            expect.map(|(path, mode, text)| (path.to_owned(), mode, text.to_owned()))
        );
    }

    #[test]
    fn prefetches_small_files_only() {
        let large = i64::try_from(MAX_PREFETCH_BYTES).unwrap() + 1;
        let files = [
            stat("a", 0o644, 1, ""),
            stat("b", 0o644, large, ""),
            stat("c", 0o644, 1, ""),
        ];
        let mut prefetch = Prefetch::new(&files);
        assert_eq!((prefetch.next(0), prefetch.next(0)), (Some(0), None));
        prefetch.done(&files[0]);
        assert_eq!((prefetch.next(1), prefetch.next(1)), (Some(1), None));
        prefetch.put(Packet {
            id: 1,
            data: Bytes::from_static(b"x"),
            ..Packet::default()
        });
        assert_eq!(prefetch.take(1).as_deref(), Some(&b"x"[..]));
        assert_eq!(prefetch.take(1), None);
    }

    #[test]
    fn key_depends_on_mtime() {
        let one = stat("a", 0o644, 1, "");
        let mut other = stat("a", 0o644, 1, "");
        other.modified += 1;
        assert_ne!(key(&[one]), key(&[other]));
    }
}
