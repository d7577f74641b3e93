//! Converts `platform` to placement constraints.
//!
//! A node always pulls the image for its own platform, so selecting the nodes also selects the image variant.

use crate::reader::{Field, Reader};

/// Returns the placement constraints for `[OS/]ARCHITECTURE[/VARIANT]`.
pub(super) fn constraints(reader: &mut Reader<'_>, field: &Field<'_>) -> Vec<String> {
    let text = reader.text(field).unwrap_or_default();
    let (os, architecture) = match text.split_once('/') {
        Some((os, rest)) => (os, rest.split('/').next().unwrap_or(rest)),
        None if matches!(text.as_str(), "linux" | "windows") => (text.as_str(), ""),
        None => ("linux", text.as_str()),
    };
    if os != "linux" {
        reader.error(
            field,
            format!("expected a platform such as linux/amd64, found {text:?}"),
        );
        return Vec::new();
    }
    match architecture {
        "" => Vec::new(),
        // 64-bit nodes can also run these 32-bit architectures, so no single `arch==` constraint would be
        // right.
        "arm" | "386" | "i386" => {
            reader.warn(field, "ignored: the image for the node's own platform is used");
            Vec::new()
        }
        arch => vec![format!("node.platform.arch=={arch}")],
    }
}
