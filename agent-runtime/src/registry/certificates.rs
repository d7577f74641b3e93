//! The certificates that a node has for one registry, in a folder as Docker and containerd read it.
//!
//! `*.crt` are certificates of CAs, `NAME.cert` with `NAME.key` is what the node shows the registry. Read by `connections`
//! whenever the folder has changed.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::certificate::X509Certificate;
use x509_parser::prelude::FromDer;

/// Bytes of a file. A bundle of every CA that browsers know has a quarter of it.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// What a registry's folder has.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    /// Of CAs, those that count today.
    pub(super) roots: Vec<CertificateDer<'static>>,
    /// With their keys.
    pub(super) clients: Vec<Arc<CertifiedKey>>,
    /// The files of CAs, for errors: each with what is wrong with it.
    pub(super) root_files: Vec<String>,
    pub(super) client_files: Vec<String>,
}

/// A file cannot be used.
#[derive(Debug, Clone)]
pub(super) struct FileProblem {
    pub(super) file: PathBuf,
    pub(super) problem: String,
}

/// What tells a folder from the same one after a change: the names, sizes and times of its files.
pub(super) type Stamp = Vec<(PathBuf, Option<(u64, SystemTime)>)>;

/// The state of a folder; `None` if there is none.
pub(super) fn stamp(folder: &Path) -> Option<Stamp> {
    let entries = fs::read_dir(folder).ok()?;
    let mut files: Stamp = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .map(|path| {
            let found = fs::metadata(&path).ok();
            let state = found.and_then(|found| Some((found.len(), found.modified().ok()?)));
            (path, state)
        })
        .collect();
    files.sort();
    Some(files)
}

impl Certificates {
    /// Reads the files of a folder, in the order of their names.
    pub(super) fn read(files: &Stamp, provider: &CryptoProvider) -> Result<Self, FileProblem> {
        let mut all = Self::default();
        for (path, _) in files {
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => all.add_roots(path)?,
                Some("cert") => all.add_client(path, provider)?,
                Some("key") if !path.with_extension("cert").exists() => {
                    let problem = "expected its certificate beside it, as .cert (.crt is for CAs)";
                    return Err(problem_of(path, problem));
                }
                _ => {}
            }
        }
        Ok(all)
    }

    fn add_roots(&mut self, path: &Path) -> Result<(), FileProblem> {
        let (found, note) = certificates(path)?;
        // TLS libraries do not look at a root's dates; Docker does.
        self.roots
            .extend(found.into_iter().filter(|one| flaw(one).is_none()));
        self.root_files.push(format!("{}{note}", path.display()));
        Ok(())
    }

    fn add_client(&mut self, path: &Path, provider: &CryptoProvider) -> Result<(), FileProblem> {
        let key_path = path.with_extension("key");
        if !key_path.exists() {
            let problem = "expected its key beside it, as .key (certificates of CAs are called .crt)";
            return Err(problem_of(path, problem));
        }
        let (chain, note) = certificates(path)?;
        let key = PrivateKeyDer::from_pem_slice(&read(&key_path)?).map_err(|_unreadable| {
            let problem = "expected a private key in PEM format that needs no password";
            problem_of(&key_path, problem)
        })?;
        let pair = CertifiedKey::from_der(chain, key, provider).map_err(|error| {
            let problem = format!("it does not fit the certificate in {}: {error}", path.display());
            problem_of(&key_path, problem)
        })?;
        self.clients.push(Arc::new(pair));
        self.client_files.push(format!("{}{note}", path.display()));
        Ok(())
    }
}

/// The certificates of a file, and what is to be said of its first in brackets.
fn certificates(path: &Path) -> Result<(Vec<CertificateDer<'static>>, String), FileProblem> {
    let bytes = read(path)?;
    let found: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let found = found.unwrap_or_default();
    let is_readable = |one: &CertificateDer<'_>| X509Certificate::from_der(one).is_ok();
    match found.first() {
        Some(first) if found.iter().all(is_readable) => {
            let note = flaw(first).map(|flaw| format!(" ({flaw})")).unwrap_or_default();
            Ok((found, note))
        }
        _ => Err(problem_of(path, "expected certificates in PEM format")),
    }
}

/// Why a certificate does not count today.
pub(super) fn flaw(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, read) = X509Certificate::from_der(certificate).ok()?;
    let (validity, now) = (read.validity(), jiff::Timestamp::now().as_second());
    let day = |seconds: i64| {
        let time = jiff::Timestamp::from_second(seconds).unwrap_or_default();
        time.strftime("%Y-%m-%d").to_string()
    };
    let (begins, ends) = (validity.not_before.timestamp(), validity.not_after.timestamp());
    if ends < now {
        Some(format!("expired on {}", day(ends)))
    } else if begins > now {
        Some(format!("not valid before {}", day(begins)))
    } else {
        None
    }
}

fn read(path: &Path) -> Result<Vec<u8>, FileProblem> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| problem_of(path, error.to_string()))?;
    let mut limited = file.take(MAX_FILE_BYTES + 1);
    let read = limited.read_to_end(&mut bytes);
    read.map_err(|error| problem_of(path, error.to_string()))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(problem_of(
            path,
            format!("it is larger than {MAX_FILE_BYTES} bytes"),
        ));
    }
    // Windows adds a byte-order mark, and may write UTF-16. PEM is ASCII, so dropping all other bytes decodes both.
    if matches!(
        bytes[..],
        [0xef, 0xbb, 0xbf, ..] | [0xff, 0xfe, ..] | [0xfe, 0xff, ..]
    ) {
        bytes.retain(|byte| (1..0x80).contains(byte));
    }
    Ok(bytes)
}

fn problem_of(file: &Path, problem: impl Into<String>) -> FileProblem {
    FileProblem {
        file: file.to_owned(),
        problem: problem.into(),
    }
}
