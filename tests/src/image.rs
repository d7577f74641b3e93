//! Test images, built at run time from installed Debian packages.
//!
//! `busybox_root` is a root file system for `image import`, `busybox_archive` a reproducible image for `image
//! load`, and `hello_image` the demo's archive.

use anyhow::{Context, Result};
use sha2::{Digest, Sha256};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The statically linked binary of Debian's busybox-static.
const BUSYBOX: &str = "/bin/busybox";

/// Returns a tar archive with busybox, symlinks for its applets, and /etc/passwd and /etc/group.
pub fn busybox_root() -> Result<Vec<u8>> {
    let program = fs::read(BUSYBOX).with_context(|| format!("{BUSYBOX}: is busybox-static installed?"))?;
    let list = Command::new(BUSYBOX)
        .arg("--list")
        .output()
        .context("cannot run busybox")?;
    let mut archive = tar::Builder::new(Vec::new());
    for dir in [
        "bin/",
        "etc/",
        "tmp/",
        "proc/",
        "sys/",
        "dev/",
        "home/",
        "home/user/",
    ] {
        let mut header = header(
            tar::EntryType::Directory,
            if dir == "tmp/" { 0o1777 } else { 0o755 },
            0,
        );
        archive.append_data(&mut header, dir, &[][..])?;
    }
    append_file(&mut archive, "bin/busybox", 0o755, &program)?;
    for applet in String::from_utf8(list.stdout)?
        .lines()
        .filter(|name| *name != "busybox")
    {
        let mut header = header(tar::EntryType::Symlink, 0o777, 0);
        archive.append_link(&mut header, format!("bin/{applet}"), "busybox")?;
    }
    append_file(
        &mut archive,
        "etc/passwd",
        0o644,
        b"root:x:0:0:root:/:/bin/sh\nuser:x:1000:1000:user:/home/user:/bin/sh\n",
    )?;
    append_file(
        &mut archive,
        "etc/group",
        0o644,
        b"root:x:0:\nuser:x:1000:\nextra:x:2000:user\n",
    )?;
    Ok(archive.into_inner()?)
}

/// Returns this machine's architecture as images and Debian name it.
pub fn oci_arch() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns `busybox:1` in the format of `docker save`. It has this machine's busybox, whatever `arch` claims.
pub fn busybox_archive(arch: &str) -> Result<Vec<u8>> {
    let layer = busybox_root()?;
    let config = serde_json::json!({
        "architecture": arch, "os": "linux", "config": {"Cmd": ["sh"]},
        "rootfs": {"type": "layers", "diff_ids": [format!("sha256:{}", hex::encode(Sha256::digest(&layer)))]},
    });
    let manifest =
        serde_json::json!([{"Config": "config.json", "RepoTags": ["busybox:1"], "Layers": ["layer.tar"]}]);
    let mut archive = tar::Builder::new(Vec::new());
    append_file(&mut archive, "layer.tar", 0o644, &layer)?;
    append_file(&mut archive, "config.json", 0o644, config.to_string().as_bytes())?;
    append_file(
        &mut archive,
        "manifest.json",
        0o644,
        manifest.to_string().as_bytes(),
    )?;
    Ok(archive.into_inner()?)
}

fn header(kind: tar::EntryType, mode: u32, size: u64) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(mode);
    header.set_size(size);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header
}

fn append_file(archive: &mut tar::Builder<Vec<u8>>, path: &str, mode: u32, bytes: &[u8]) -> Result<()> {
    let mut header = header(tar::EntryType::Regular, mode, bytes.len().try_into()?);
    archive.append_data(&mut header, path, bytes)?;
    Ok(())
}

/// Returns the path of the demo image, built by `cargo xtask image`.
pub fn hello_image(dist: &Path) -> Result<PathBuf> {
    let path = dist.join("hello.tar");
    path.exists()
        .then_some(path)
        .context("hello.tar is missing: run `cargo xtask image`")
}
