//! Probes one host path: whether it exists, and whether it is on a network file system.
//!
//! Blocks for as long as a file server takes to respond.

use std::path::Path;

/// `f_type` of file systems that several machines can mount at once, from statfs(2) and the file systems' sources.
const NETWORK_FILE_SYSTEMS: [u32; 14] = [
    0x6969,      // NFS
    0x517b,      // SMB
    0xff53_4d42, // CIFS
    0xfe53_4d42, // SMB2
    0x00c3_6400, // Ceph
    0x6573_5546, // FUSE: GlusterFS, sshfs, s3fs, virtiofs and others
    0x0102_1997, // 9P
    0x0116_1970, // GFS2
    0x7461_636f, // OCFS2
    0x0bd0_0bd0, // Lustre
    0x4750_4653, // GPFS
    0x1983_0326, // BeeGFS
    0x5346_414f, // OpenAFS
    0x6b41_4653, // the kernel's AFS
];

/// `f_type` of tmpfs and ramfs.
const MEMORY_FILE_SYSTEMS: [u32; 2] = [0x0102_1994, 0x8584_58f6];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PathProbe {
    pub(crate) exists: bool,
    pub(crate) is_dir: bool,
    /// For a missing path, this describes its nearest existing parent.
    pub(crate) on_network: bool,
    pub(crate) in_memory: bool,
}

impl PathProbe {
    pub(crate) fn new(path: &Path) -> Self {
        let found = std::fs::metadata(path);
        let file_system = path.ancestors().find_map(|path| rustix::fs::statfs(path).ok());
        let kind = file_system.and_then(|found| u32::try_from(found.f_type).ok());
        Self {
            // Only `NotFound` counts as missing. Another error, such as a stale file handle, must not cause
            // the directory to be created or the task to move.
            exists: found
                .as_ref()
                .map_or_else(|error| error.kind() != std::io::ErrorKind::NotFound, |_| true),
            is_dir: found.is_ok_and(|found| found.is_dir()),
            in_memory: kind.is_some_and(|kind| MEMORY_FILE_SYSTEMS.contains(&kind)),
            on_network: kind.is_some_and(|kind| NETWORK_FILE_SYSTEMS.contains(&kind)),
        }
    }
}
