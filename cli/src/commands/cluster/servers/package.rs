//! The release that is uploaded to servers: a .deb, a tarball, or this client's own installation.

use super::{Server, all_of};
use crate::{failure::hinted, output::note_line};
use anyhow::{Context, Result, ensure};
use flate2::read::MultiGzDecoder;
use futures::future::join_all;
use sha2::{Digest, Sha256};
use std::{
    fs,
    io::Read as _,
    path::{Component, Path},
};

const PROGRAMS: [&str; 2] = ["shoal", "shoald"];
const HELPERS: [&str; 6] = [
    "shoal-data",
    "shoal-docker",
    "shoal-http",
    "shoal-net",
    "shoal-shim",
    "shoal-spawn",
];

/// A package is held in memory. Even unoptimised programs fit.
const MAX_BYTES: u64 = 2 << 30;

/// A program names the versions of glibc that it needs within its first bytes.
const HEADER_BYTES: usize = 1 << 20;

pub(crate) struct Package {
    /// The .deb, or the uncompressed tarball.
    plain: Vec<u8>,
    /// The tarball as the user gave it.
    compressed: Option<Vec<u8>>,
    /// The mode, first byte, length and path of each file in the tarball, as `stage.sh` takes them.
    files: Vec<String>,
    is_deb: bool,
    /// The result of `uname -m` on the machines that run it, if that is known.
    machine: Option<&'static str>,
    /// The minor version of the oldest glibc 2 that runs it, if that is known.
    glibc: Option<u32>,
}

impl Package {
    pub(crate) fn read(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else {
            return own_installation()
                .and_then(|plain| Self::of_tarball(plain, None))
                .map_err(|error| {
                    hinted(
                        format!("cannot upload this client's installation: {error:#}"),
                        "Name a .deb or a tarball with --package.",
                    )
                });
        };
        let context = || format!("cannot read {}", path.display());
        let metadata = fs::metadata(path).with_context(context)?;
        let bytes = if metadata.is_file() && metadata.len() <= MAX_BYTES {
            fs::read(path).with_context(context)?
        } else {
            Vec::new()
        };
        if bytes.starts_with(&[0x1f, 0x8b]) {
            let mut plain = Vec::new();
            let unpacked = MultiGzDecoder::new(bytes.as_slice())
                .take(MAX_BYTES)
                .read_to_end(&mut plain);
            unpacked.with_context(context)?;
            return Self::of_tarball(plain, Some(bytes)).with_context(context);
        }
        ensure!(
            bytes.starts_with(b"!<arch>"),
            "expected Shoal's .deb or .tar.gz, found {}",
            path.display()
        );
        let architectures = [("_amd64.deb", "x86_64"), ("_arm64.deb", "aarch64")];
        let named = architectures
            .into_iter()
            .find(|(end, _)| path.to_string_lossy().ends_with(end));
        Ok(Self {
            plain: bytes,
            compressed: None,
            files: Vec::new(),
            is_deb: true,
            machine: named.map(|(_, machine)| machine),
            glibc: None,
        })
    }

    fn of_tarball(plain: Vec<u8>, compressed: Option<Vec<u8>>) -> Result<Self> {
        let mut files = Vec::new();
        let mut daemon = None;
        for entry in tar::Archive::new(plain.as_slice()).entries()? {
            let mut entry = entry?;
            let path = entry.path()?.into_owned();
            let parts = path
                .components()
                .filter(|part| *part != Component::CurDir)
                .skip(1);
            let names = parts.map(|part| match part {
                Component::Normal(name) => name.to_str(),
                _ => None,
            });
            let name = Option::<Vec<&str>>::from_iter(names)
                .context("it has a file outside its folder")?
                .join("/");
            if !name.starts_with("usr/") || entry.header().entry_type().is_dir() {
                continue;
            }
            ensure!(
                entry.header().entry_type().is_file(),
                "expected {name:?} to be a regular file"
            );
            let mode = entry.header().mode()? & 0o755;
            let start = entry.raw_file_position() + 1;
            files.extend([
                format!("{mode:o}"),
                start.to_string(),
                entry.size().to_string(),
                name.clone(),
            ]);
            if name == "usr/bin/shoald" {
                let header = daemon.insert(Vec::new());
                entry.by_ref().take(HEADER_BYTES as u64).read_to_end(header)?;
            }
        }
        let daemon = daemon.context("it has no usr/bin/shoald")?;
        Ok(Self {
            plain,
            compressed,
            files,
            is_deb: false,
            machine: machine_of(&daemon),
            glibc: glibc_of(&daemon),
        })
    }

    /// Fails if the server's facts show that it cannot install or run the package.
    pub(crate) fn check(&self, server: &Server) -> Result<()> {
        let fail =
            |problem: String, remedy: &str| Err(hinted(format!("{}: {problem}", server.destination), remedy));
        let machine = server.fact("machine");
        let glibc = server.fact("glibc");
        let minor = glibc
            .split('.')
            .nth(1)
            .and_then(|minor| minor.parse::<u32>().ok());
        let other_package = "Name a package for it with --package.";
        if self.is_deb && server.lacks("dpkg") {
            fail("it has no dpkg".to_owned(), "Name the tarball with --package.")
        } else if let Some(needed) = self.machine.filter(|needed| *needed != machine) {
            fail(
                format!("the programs are for {needed}, and do not run on this {machine} server"),
                other_package,
            )
        } else if let Some((needed, _)) = self.glibc.zip(minor).filter(|(needed, found)| needed > found) {
            fail(
                format!("the programs need glibc 2.{needed}, and do not run on this server's {glibc}"),
                other_package,
            )
        } else if server
            .fact("cache-options")
            .split(',')
            .any(|option| option == "noexec")
        {
            fail(
                "/var/cache/shoal is mounted with noexec, so the programs cannot be checked".to_owned(),
                "Mount it with exec.",
            )
        } else if !server.fact("read-only").is_empty() {
            fail(
                "/usr is read-only".to_owned(),
                "Install Shoal and start shoald there yourself, and repeat the command.",
            )
        } else {
            Ok(())
        }
    }

    /// Uploads the package, and checks that each server can run it. Returns its version.
    pub(crate) async fn stage(&self, servers: &[&Server]) -> Result<semver::Version> {
        all_of(servers.iter().map(|server| self.check(server)))?;
        let can_unpack = !servers.iter().any(|server| server.lacks("gzip"));
        let (kind, bytes) = match &self.compressed {
            Some(compressed) if can_unpack => ("tar.gz", compressed),
            _ => (if self.is_deb { "deb" } else { "tar" }, &self.plain),
        };
        note_line(&format!("Uploading {} MiB to each server", bytes.len() >> 20));
        let checksum: String = Sha256::digest(bytes)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let args = Vec::from_iter(
            [kind, &checksum]
                .into_iter()
                .chain(self.files.iter().map(String::as_str)),
        );
        let uploads = servers
            .iter()
            .map(|server| server.feed(include_str!("stage.sh"), &args, bytes.as_slice()));
        let line = all_of(join_all(uploads).await)?.pop().unwrap_or_default();
        line.split(' ')
            .nth(1)
            .unwrap_or_default()
            .parse()
            .context("the package has no version")
    }
}

/// Reads `e_machine` of an ELF file.
fn machine_of(program: &[u8]) -> Option<&'static str> {
    match program.strip_prefix(b"\x7fELF")?.get(14..16)? {
        [62, 0] => Some("x86_64"),
        [183, 0] => Some("aarch64"),
        _ => None,
    }
}

fn glibc_of(program: &[u8]) -> Option<u32> {
    let names = program
        .split(|byte| *byte == 0)
        .filter_map(|name| name.strip_prefix(b"GLIBC_2."));
    names
        .filter_map(|version| str::from_utf8(version).ok()?.split('.').next()?.parse().ok())
        .max()
}

fn own_installation() -> Result<Vec<u8>> {
    let own = fs::canonicalize(std::env::current_exe()?)?;
    let mut archive = tar::Builder::new(Vec::new());
    archive.mode(tar::HeaderMode::Deterministic);
    for (folder, names) in [("bin", &PROGRAMS[..]), ("libexec/shoal", &HELPERS)] {
        for name in names {
            let places = [
                own.with_file_name(name),
                own.with_file_name("../libexec/shoal").join(name),
            ];
            let path = places
                .iter()
                .find(|it| it.is_file())
                .with_context(|| format!("it has no {name}"))?;
            archive.append_path_with_name(path, format!("shoal/usr/{folder}/{name}"))?;
        }
    }
    for (path, text) in [
        (
            "lib/systemd/system/shoald.service",
            include_str!("../../../../../packaging/shoald.service"),
        ),
        (
            "share/shoal/needrestart.conf",
            include_str!("../../../../../packaging/needrestart.conf"),
        ),
    ] {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, format!("shoal/usr/{path}"), text.as_bytes())?;
    }
    Ok(archive.into_inner()?)
}
