//! The release that is uploaded to servers: a .deb, a tarball, or this client's own installation.

use super::{Server, all_of};
use crate::{failure::hinted, output::note_line};
use anyhow::{Context, Result, bail};
use futures::future::join_all;
use sha2::{Digest, Sha256};
use std::{fs, path::Path};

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

pub(crate) struct Package {
    kind: &'static str,
    bytes: Vec<u8>,
}

impl Package {
    pub(crate) fn read(path: Option<&Path>) -> Result<Self> {
        let Some(path) = path else {
            let bytes = own_installation().map_err(|error| {
                hinted(
                    format!("cannot upload this client's installation: {error:#}"),
                    "Name a .deb or a tarball with --package.",
                )
            })?;
            return Ok(Self { kind: "tar", bytes });
        };
        let context = || format!("cannot read {}", path.display());
        let metadata = fs::metadata(path).with_context(context)?;
        let bytes = if metadata.is_file() && metadata.len() <= MAX_BYTES {
            fs::read(path).with_context(context)?
        } else {
            Vec::new()
        };
        let kind = match bytes.as_slice() {
            [0x1f, 0x8b, ..] => "tar",
            it if it.starts_with(b"!<arch>") => "deb",
            _ => bail!("expected Shoal's .deb or .tar.gz, found {}", path.display()),
        };
        Ok(Self { kind, bytes })
    }

    /// Uploads the package, and checks that each server can run it. Returns its version.
    pub(crate) async fn stage(&self, servers: &[&Server]) -> Result<semver::Version> {
        note_line(&format!(
            "Uploading {} MiB to each server",
            self.bytes.len() >> 20
        ));
        let checksum: String = Sha256::digest(&self.bytes)
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect();
        let args = [self.kind, &checksum];
        let uploads = servers
            .iter()
            .map(|it| it.feed(include_str!("stage.sh"), &args, self.bytes.as_slice()));
        let line = all_of(join_all(uploads).await)?.pop().unwrap_or_default();
        line.split(' ')
            .nth(1)
            .unwrap_or_default()
            .parse()
            .context("the package has no version")
    }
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
    let (unit, mut header) = (
        include_bytes!("../../../../../packaging/shoald.service"),
        tar::Header::new_gnu(),
    );
    header.set_size(unit.len() as u64);
    header.set_mode(0o644);
    archive.append_data(
        &mut header,
        "shoal/usr/lib/systemd/system/shoald.service",
        unit.as_slice(),
    )?;
    Ok(archive.into_inner()?)
}
