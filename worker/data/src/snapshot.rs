//! Converts between Shoal's backups and entries, and restic's snapshots and nodes.

use crate::tree::{Attributes, Entry, Kind};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use rustic_core::{
    jiff::{Timestamp, tz::TimeZone},
    repofile::{Metadata, Node, NodeType, SnapshotFile},
};
use serde_json::json;
use shoal_core::model::{Backup, Lineage, WallTime};
use shoal_data_protocol::BackupSource;
use std::{ffi::OsStr, io, path::Path};

/// The directory that was backed up is an entry of the snapshot, so that its owner and mode are saved.
pub(crate) const TOP_DIR: &str = "_data";
pub(crate) const TOP_PATH: &str = "/_data";

const GENERATION_TAG: &str = "generation=";

/// Followed by JSON in Base64, because commas separate tags. Unlike rustic's own fields, tags survive `restic copy`.
const LINEAGE_TAG: &str = "lineage=";

/// The setuid, setgid and sticky bits in Unix and in Go's `fs.FileMode`, which restic stores.
const SPECIAL_BITS: [(u32, u32); 3] = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];

/// Returns a snapshot without content.
pub(crate) fn new(source: &BackupSource, host: &str, time: Timestamp) -> SnapshotFile {
    let mut snapshot = SnapshotFile {
        time: time.to_zoned(TimeZone::UTC),
        program_version: concat!("shoal ", env!("CARGO_PKG_VERSION")).to_owned(),
        hostname: host.to_owned(),
        description: Some(source.description.clone()),
        ..SnapshotFile::default()
    };
    snapshot
        .tags
        .add(format!("{GENERATION_TAG}{}", source.generation));
    if let Some(lineage) = &source.lineage {
        let json = json!(lineage).to_string();
        snapshot
            .tags
            .add(format!("{LINEAGE_TAG}{}", URL_SAFE_NO_PAD.encode(json)));
    }
    snapshot
}

/// Returns whether Shoal can restore a snapshot. It leaves others alone.
pub(crate) fn is_backup(snapshot: &SnapshotFile) -> bool {
    snapshot.paths.contains(TOP_PATH)
}

pub(crate) fn generation(snapshot: &SnapshotFile) -> u64 {
    let mut tags = snapshot.tags.iter();
    let generation = tags.find_map(|tag| tag.strip_prefix(GENERATION_TAG)?.parse().ok());
    generation.unwrap_or_default()
}

pub(crate) fn to_backup(snapshot: &SnapshotFile) -> Backup {
    let summary = snapshot.summary.as_ref();
    let time = WallTime(
        snapshot
            .time
            .timestamp()
            .as_nanosecond()
            .try_into()
            .unwrap_or_default(),
    );
    Backup {
        id: snapshot.id.to_hex().as_str().to_owned(),
        time,
        size: summary.map_or(0, |summary| summary.total_bytes_processed),
        added: summary.map_or(0, |summary| summary.data_added_packed),
        host: snapshot.hostname.clone(),
        generation: generation(snapshot),
        lineage: lineage(snapshot, time).map(Box::new),
        ..Backup::default()
    }
}

fn lineage(snapshot: &SnapshotFile, time: WallTime) -> Option<Lineage> {
    match snapshot.tags.iter().find_map(|tag| tag.strip_prefix(LINEAGE_TAG)) {
        Some(text) => serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok(),
        None => Lineage::from_description(snapshot.description.as_deref()?, time),
    }
}

/// Returns the node of an entry, with the given size and ctime.
pub(crate) fn to_node(entry: &Entry, size: u64, ctime: i128) -> io::Result<Node> {
    let (node_type, type_bits) = match entry.kind {
        Kind::Directory => (NodeType::Dir, 1 << 31),
        Kind::File => (NodeType::File, 0),
        Kind::Symlink(ref target) => (NodeType::from_link(Path::new(target)), 1 << 27),
        Kind::Fifo => (NodeType::Fifo, 1 << 25),
        Kind::BlockDevice(device) => (NodeType::Dev { device }, 1 << 26),
        Kind::CharDevice(device) => (NodeType::Chardev { device }, 1 << 26 | 1 << 21),
    };
    let attributes = &entry.attributes;
    let special = SPECIAL_BITS
        .iter()
        .filter(|(unix, _)| attributes.mode & unix != 0);
    let is_linked = entry.is_hard_linked();
    let mut meta = Metadata {
        mode: Some(special.fold(type_bits | attributes.mode & 0o777, |mode, (_, go)| mode | go)),
        mtime: Some(timestamp(attributes.mtime)),
        atime: Some(timestamp(attributes.mtime)),
        ctime: Some(timestamp(ctime)),
        uid: Some(attributes.uid),
        gid: Some(attributes.gid),
        inode: entry.stamp.inode.number,
        device_id: if is_linked { entry.stamp.inode.device } else { 0 },
        links: if is_linked { entry.links } else { 1 },
        size,
        ..Metadata::default()
    };
    for (index, (name, value)) in attributes.xattrs.iter().enumerate() {
        let invalid = || {
            io::Error::other(format!(
                "the name of its extended attribute {name:?} is not UTF-8"
            ))
        };
        // rustic does not export the type of an attribute, so it can only be deserialised.
        let attribute = json!({ "name": name.to_str().ok_or_else(invalid)?, "value": null });
        meta.extended_attributes.push(serde_json::from_value(attribute)?);
        meta.extended_attributes[index].value = Some(value.clone());
    }
    let name = entry.path.file_name().unwrap_or(OsStr::new(TOP_DIR));
    Ok(Node::new_node(name, node_type, meta))
}

/// Returns the kind of a node, or `None` for a socket.
pub(crate) fn kind(node: &Node) -> Option<Kind> {
    Some(match node.node_type {
        NodeType::Dir => Kind::Directory,
        NodeType::File => Kind::File,
        NodeType::Symlink { .. } => Kind::Symlink(node.node_type.to_link().into()),
        NodeType::Fifo => Kind::Fifo,
        NodeType::Dev { device } => Kind::BlockDevice(device),
        NodeType::Chardev { device } => Kind::CharDevice(device),
        NodeType::Socket => return None,
    })
}

pub(crate) fn attributes(node: &Node) -> Attributes {
    let meta = &node.meta;
    let mode = node.meta.mode.unwrap_or_default();
    let special = SPECIAL_BITS.iter().filter(|(_, go)| mode & go != 0);
    let xattrs = meta.extended_attributes.iter();
    Attributes {
        mode: special.fold(mode & 0o777, |mode, (unix, _)| mode | unix),
        uid: meta.uid.unwrap_or_default(),
        gid: meta.gid.unwrap_or_default(),
        mtime: meta.mtime.unwrap_or_default().as_nanosecond(),
        xattrs: xattrs
            .map(|xattr| (xattr.name.clone().into(), xattr.value.clone().unwrap_or_default()))
            .collect(),
    }
}

/// Converts a file's time. restic cannot parse years outside 0 to 9999, so such a time becomes 1970.
fn timestamp(nanos: i128) -> Timestamp {
    /// The start of the year 1, in seconds.
    const EARLIEST: i64 = -62_135_596_800;
    let time = Timestamp::from_nanosecond(nanos).ok();
    time.filter(|time| time.as_second() >= EARLIEST)
        .unwrap_or_default()
}
