//! The kernel's restrictions on files when the daemon runs without root, in a user namespace.
//!
//! Such a daemon can use no `trusted.*` attributes, so overlayfs and Shoal keep their records in `user.*`. It cannot
//! create device nodes either.

use std::sync::LazyLock;

use rustix::fs::FileType;

/// The attributes in which overlayfs records the state of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverlayXattrs {
    /// Makes a directory hide its counterparts in lower layers.
    pub opaque: &'static str,
    /// Names the lower directory that a renamed one stands for.
    pub redirect: &'static str,
    /// Marks a file whose content is still in a lower layer.
    pub metacopy: &'static str,
}

/// Returns whether this process is outside the machine's initial user namespace, which maps all IDs.
pub fn is_rootless() -> bool {
    static IS_ROOTLESS: LazyLock<bool> = LazyLock::new(|| {
        // A kernel without user namespaces has no such file.
        let map = std::fs::read_to_string("/proc/self/uid_map");
        map.is_ok_and(|map| !map.split_whitespace().eq(["0", "0", "4294967295"]))
    });
    *IS_ROOTLESS
}

/// Returns the attributes that this daemon's overlay mounts use.
pub fn overlay_xattrs() -> OverlayXattrs {
    if is_rootless() {
        OverlayXattrs {
            opaque: "user.overlay.opaque",
            redirect: "user.overlay.redirect",
            metacopy: "user.overlay.metacopy",
        }
    } else {
        OverlayXattrs {
            opaque: "trusted.overlay.opaque",
            redirect: "trusted.overlay.redirect",
            metacopy: "trusted.overlay.metacopy",
        }
    }
}

/// Returns the prefix of the attributes with which this daemon marks the identity of data.
pub fn mark_prefix() -> &'static str {
    if is_rootless() {
        "user.shoal."
    } else {
        "trusted.shoal."
    }
}

/// Returns whether an attribute is the mark of any daemon. A copy of the data must not inherit it.
pub fn is_mark(name: &[u8]) -> bool {
    name.starts_with(b"trusted.shoal.") || name.starts_with(b"user.shoal.")
}

/// Returns whether this daemon can create a file of this type. Containers could not open a device in a layer or volume
/// anyway, so such a file is left out.
pub fn can_create(kind: FileType) -> bool {
    !(matches!(kind, FileType::CharacterDevice | FileType::BlockDevice) && is_rootless())
}
