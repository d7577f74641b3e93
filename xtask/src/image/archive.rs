//! Writes an image in the format of `docker save`: layers, one configuration and one reference.
//!
//! Archives are reproducible: entries are sorted and have no timestamps.

use crate::arch::Arch;
use anyhow::Result;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::{collections::BTreeMap, path::Path};

/// The content of a layer, by path without a leading `/`.
#[derive(Default)]
pub(crate) struct Layer {
    entries: BTreeMap<String, Entry>,
}

enum Entry {
    Directory { owner: u64, mode: u32 },
    File { mode: u32, bytes: Vec<u8> },
    Symlink(String),
}

impl Layer {
    pub(crate) fn file(&mut self, path: &str, mode: u32, bytes: Vec<u8>) {
        self.add_parents(path);
        self.entries.insert(path.to_owned(), Entry::File { mode, bytes });
    }

    pub(crate) fn symlink(&mut self, path: &str, target: &str) {
        self.add_parents(path);
        self.entries
            .insert(path.to_owned(), Entry::Symlink(target.to_owned()));
    }

    pub(crate) fn dir(&mut self, path: &str) {
        self.owned_dir(path, 0, 0o755);
    }

    /// Adds a directory whose user and group id are `owner`. All other entries belong to root.
    pub(crate) fn owned_dir(&mut self, path: &str, owner: u64, mode: u32) {
        self.add_parents(path);
        self.entries
            .insert(format!("{path}/"), Entry::Directory { owner, mode });
    }

    fn add_parents(&mut self, path: &str) {
        for parent in Path::new(path).ancestors().skip(1) {
            if parent != Path::new("") {
                self.entries
                    .entry(format!("{}/", parent.display()))
                    .or_insert(Entry::Directory {
                        owner: 0,
                        mode: 0o755,
                    });
            }
        }
    }

    fn tar(&self) -> Result<Vec<u8>> {
        let mut builder = tar::Builder::new(Vec::new());
        for (path, entry) in &self.entries {
            let mut header = tar::Header::new_ustar();
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(0);
            let bytes = match entry {
                Entry::Directory { owner, mode } => {
                    header.set_entry_type(tar::EntryType::Directory);
                    header.set_mode(*mode);
                    header.set_uid(*owner);
                    header.set_gid(*owner);
                    &[][..]
                }
                Entry::File { mode, bytes } => {
                    header.set_mode(*mode);
                    bytes
                }
                Entry::Symlink(target) => {
                    header.set_entry_type(tar::EntryType::Symlink);
                    header.set_mode(0o777);
                    header.set_size(0);
                    builder.append_link(&mut header, path, target)?;
                    continue;
                }
            };
            header.set_size(bytes.len().try_into()?);
            builder.append_data(&mut header, path, bytes)?;
        }
        Ok(builder.into_inner()?)
    }
}

/// Returns the archive of an image with these layers, bottom first. `config` is the image's runtime
/// configuration.
pub(crate) fn saved_image(reference: &str, arch: Arch, config: &Value, layers: &[Layer]) -> Result<Vec<u8>> {
    let mut archive = Layer::default();
    let mut ids = Vec::new();
    let mut names = Vec::new();
    for layer in layers {
        let layer = layer.tar()?;
        let id = hex::encode(Sha256::digest(&layer));
        let name = format!("{id}/layer.tar");
        archive.file(&name, 0o644, layer);
        ids.push(format!("sha256:{id}"));
        names.push(name);
    }
    let config = serde_json::to_vec(&json!({
        "architecture": arch.name(),
        "os": "linux",
        "config": config,
        "rootfs": { "type": "layers", "diff_ids": ids },
        "history": vec![json!({ "created_by": "cargo xtask image" }); layers.len()],
    }))?;
    let config_name = format!("{}.json", hex::encode(Sha256::digest(&config)));
    let manifest = serde_json::to_vec(&json!([
        { "Config": config_name, "RepoTags": [reference], "Layers": names }
    ]))?;
    archive.file(&config_name, 0o644, config);
    archive.file("manifest.json", 0o644, manifest);
    archive.tar()
}
