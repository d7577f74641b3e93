//! Copies files from unpacked Debian packages into a layer, with the shared libraries that they need.

use super::OWNER;
use crate::{
    image::{BUSYBOX, Layer, read},
    sysroot::Sysroot,
};
use anyhow::{Context, Result};
use std::{fs, os::unix::fs::PermissionsExt, path::Path};

/// The applets that entrypoints and health checks use, and some for exploring a container.
const APPLETS: [&str; 22] = [
    "sh", "cat", "chmod", "chown", "cut", "dirname", "env", "expr", "find", "grep", "hostname", "id", "ls",
    "mkdir", "nslookup", "ps", "rm", "sed", "sleep", "touch", "tr", "wget",
];

/// The files of an image under construction.
pub(super) struct ImageContents<'a> {
    sysroot: &'a Sysroot,
    layer: Layer,
}

impl<'a> ImageContents<'a> {
    /// Creates an image with busybox, `/tmp`, and the accounts `root` and `user`.
    pub(super) fn new(sysroot: &'a Sysroot, user: &str) -> Result<Self> {
        let mut layer = Layer::default();
        layer.file(BUSYBOX, 0o755, read(&sysroot.find(BUSYBOX)?)?);
        for applet in APPLETS {
            layer.symlink(&format!("bin/{applet}"), "busybox");
        }
        let users = format!("root:x:0:0:root:/:/bin/sh\n{user}:x:{OWNER}:{OWNER}::/:/bin/sh\n");
        layer.file("etc/passwd", 0o644, users.into());
        layer.file(
            "etc/group",
            0o644,
            format!("root:x:0:\n{user}:x:{OWNER}:\n").into(),
        );
        layer.owned_dir("tmp", 0, 0o1777);
        Ok(Self { sysroot, layer })
    }

    /// Adds a file, a symlink or a directory tree.
    pub(super) fn add(&mut self, path: &str) -> Result<()> {
        self.copy(&self.sysroot.find(path)?, path)
    }

    /// Returns the path of the entry in `parent` whose name is `prefix` followed by a version.
    pub(super) fn find_versioned(&self, parent: &str, prefix: &str) -> Result<String> {
        let names = entry_names(&self.sysroot.find(parent)?)?;
        let name = names.iter().filter(|name| name.starts_with(prefix)).min();
        let name = name.with_context(|| format!("Debian's packages have no {parent}/{prefix}*"))?;
        Ok(format!("{parent}/{name}"))
    }

    pub(super) fn into_layer(self) -> Layer {
        self.layer
    }

    fn copy(&mut self, source: &Path, path: &str) -> Result<()> {
        let metadata = fs::symlink_metadata(source).with_context(|| source.display().to_string())?;
        if metadata.is_symlink() {
            self.layer
                .symlink(path, &fs::read_link(source)?.to_string_lossy());
        } else if metadata.is_dir() {
            self.layer.dir(path);
            for name in entry_names(source)? {
                self.copy(&source.join(&name), &format!("{path}/{name}"))?;
            }
        } else {
            let bytes = read(source)?;
            if bytes.starts_with(b"\x7fELF") {
                self.add_libraries(source)?;
            }
            self.layer
                .file(path, metadata.permissions().mode() & 0o777, bytes);
        }
        Ok(())
    }

    fn add_libraries(&mut self, program: &Path) -> Result<()> {
        for (name, source) in self.sysroot.libraries_of(program)? {
            let path = format!("lib/{}/{name}", self.sysroot.arch().gnu_triplet());
            self.layer.file(&path, 0o755, read(&source)?);
            if name.starts_with("ld-linux") {
                // Programs expect the loader in `/lib64` on amd64, and in `/lib` on arm64.
                for dir in ["lib", "lib64"] {
                    self.layer.symlink(&format!("{dir}/{name}"), &format!("/{path}"));
                }
            }
        }
        Ok(())
    }
}

fn entry_names(dir: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(dir).with_context(|| format!("cannot list {}", dir.display()))?;
    entries
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect()
}
