//! Packs a volume: with exact times and more xattrs than a container's files, and with a check for changes.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use rustix::fs::{SeekFrom, Stat, Timespec, seek};
use rustix::io::Errno;
use shoal_images::content::disk::DiskResult;

use super::{FilesError, Packer};

/// Files with less than this in holes are stored in full, because BusyBox cannot read sparse entries.
const MIN_HOLE_BYTES: i128 = 16 << 20;

/// The last of this many segments of a sparse file includes its remaining holes. Readers limit the map to 1 MiB.
const MAX_SEGMENTS: usize = 30_000;

/// The state that a [`Packer`] has for a volume.
pub(super) struct VolumePass<'a> {
    pub(super) skipped: &'a Path,
    start: Timespec,
    has_changed: bool,
}

/// Packs `top` as `./`, except for the path `skipped`. Returns whether a file has changed since `start`.
///
/// The end-of-archive marker is left to the caller, so that a failed archive never has one.
pub(crate) fn pack_volume(
    top: &OwnedFd,
    skipped: &Path,
    start: Timespec,
    output: impl Write,
) -> Result<bool, FilesError> {
    let root = Path::new(".");
    let mut packer = Packer::new(Detachable(Some(output)), Some("."));
    packer.volume = Some(VolumePass {
        skipped,
        start,
        has_changed: false,
    });
    let packed = packer.pack_tree(top);
    let mut output = Detachable(packer.builder.get_mut().0.take());
    packed?;
    output.flush().on("pack", root)?;
    Ok(packer.volume.is_some_and(|pass| pass.has_changed))
}

impl VolumePass<'_> {
    /// Records the state of a file after it has been read; `None` if it is gone.
    pub(super) fn observe(&mut self, stat: Option<Stat>) {
        self.has_changed |= stat.is_none_or(|stat| {
            (stat.st_ctime, i128::from(stat.st_ctime_nsec)) >= (self.start.tv_sec, self.start.tv_nsec.into())
        });
    }
}

/// Returns the modification time as a PAX record, unless the header can hold it.
pub(super) fn exact_time(stat: &Stat) -> Option<(String, Vec<u8>)> {
    let text = match (stat.st_mtime, stat.st_mtime_nsec) {
        (0.., 0) => return None,
        (seconds @ ..0, nanos @ 1..) => format!("-{}.{:09}", -(seconds + 1), 1_000_000_000 - nanos),
        (seconds, nanos) => format!("{seconds}.{nanos:09}"),
    };
    Some(("mtime".to_owned(), text.into_bytes()))
}

pub(super) fn has_large_holes(stat: &Stat) -> bool {
    i128::from(stat.st_size) - i128::from(stat.st_blocks) * 512 >= MIN_HOLE_BYTES
}

/// Returns the PAX records of a file in GNU's sparse format 1.0.
pub(super) fn sparse_records(name: &[u8], size: u64) -> Vec<(String, Vec<u8>)> {
    let size = size.to_string();
    let records = [
        ("major", &b"1"[..]),
        ("minor", b"0"),
        ("name", name),
        ("realsize", size.as_bytes()),
    ];
    records
        .map(|(key, value)| (format!("GNU.sparse.{key}"), value.to_vec()))
        .into()
}

/// Returns the length and the data of a sparse file's entry: the map of its segments, and then their bytes.
pub(super) fn sparse_data(file: File, size: u64) -> io::Result<(u64, impl Read)> {
    let find = |position| match seek(&file, position) {
        Err(Errno::NXIO) => Ok(size),
        found => found.map(|offset| offset.min(size)),
    };
    let mut segments = VecDeque::new();
    let mut end = 0;
    while end < size {
        let start = find(SeekFrom::Data(end))?;
        end = if segments.len() < MAX_SEGMENTS {
            find(SeekFrom::Hole(start))?
        } else {
            size
        };
        segments.push_back(start..end);
    }
    let lines = segments
        .iter()
        .map(|it| format!("{}\n{}\n", it.start, it.end - it.start));
    let mut map = format!("{}\n{}", segments.len(), lines.collect::<String>()).into_bytes();
    map.resize(map.len().next_multiple_of(512), 0);
    let length = map.len() as u64 + segments.iter().map(|it| it.end - it.start).sum::<u64>();
    let data = io::Cursor::new(map).chain(SegmentReader { file, segments });
    Ok((length, data.chain(io::repeat(0)).take(length)))
}

struct SegmentReader {
    file: File,
    segments: VecDeque<Range<u64>>,
}

impl Read for SegmentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.segments.front().is_some_and(Range::is_empty) {
            self.segments.pop_front();
        }
        let Some(segment) = self.segments.front_mut() else {
            return Ok(0);
        };
        let wanted = usize::try_from(segment.end - segment.start)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        let read = self.file.read_at(&mut buffer[..wanted], segment.start)?;
        segment.start += read as u64;
        Ok(read)
    }
}

/// A writer that can be taken from a `tar::Builder`, which writes the end-of-archive marker when it is dropped.
struct Detachable<W>(Option<W>);

impl<W: Write> Write for Detachable<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0
            .as_mut()
            .map_or(Ok(bytes.len()), |output| output.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.as_mut().map_or(Ok(()), Write::flush)
    }
}
