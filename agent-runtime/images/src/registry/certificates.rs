//! Reads the TLS certificates of one registry from a directory in Docker's `certs.d` layout.
//!
//! `*.crt` files are CA certificates. `NAME.cert` with `NAME.key` is a client certificate.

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

/// Maximum file size, about four times that of a full browser CA bundle.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// The certificates configured for a registry.
#[derive(Debug, Default)]
pub(super) struct Certificates {
    /// The CA certificates that are currently valid.
    pub(super) roots: Vec<CertificateDer<'static>>,
    /// Client certificates with their keys.
    pub(super) clients: Vec<Arc<CertifiedKey>>,
    /// CA file names for error messages, each with its validity problem, if any.
    pub(super) root_files: Vec<String>,
    pub(super) client_files: Vec<String>,
}

/// A certificate or key file that cannot be used.
#[derive(Debug, Clone)]
pub(super) struct CertFileError {
    pub(super) file: PathBuf,
    pub(super) problem: String,
}

/// The names, sizes and modification times of a directory's files, used to detect changes.
pub(super) type DirStamp = Vec<(PathBuf, Option<(u64, SystemTime)>)>;

/// Returns the stamp of `dir`, or `None` if it cannot be listed.
pub(super) fn dir_stamp(dir: &Path) -> Option<DirStamp> {
    let entries = fs::read_dir(dir).ok()?;
    let mut files: DirStamp = entries
        .filter_map(|entry| Some(entry.ok()?.path()))
        .map(|path| {
            let metadata = fs::metadata(&path).ok();
            let state = metadata.and_then(|metadata| Some((metadata.len(), metadata.modified().ok()?)));
            (path, state)
        })
        .collect();
    files.sort();
    Some(files)
}

impl Certificates {
    /// Reads the listed files in name order.
    pub(super) fn read(files: &DirStamp, provider: &CryptoProvider) -> Result<Self, CertFileError> {
        let mut all = Self::default();
        for (path, _) in files {
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => all.add_roots(path)?,
                Some("cert") => all.add_client(path, provider)?,
                Some("key") if !path.with_extension("cert").exists() => {
                    let problem = "expected its certificate beside it, as .cert (.crt is for CAs)";
                    return Err(file_error(path, problem));
                }
                _ => {}
            }
        }
        Ok(all)
    }

    pub(super) fn add_roots(&mut self, path: &Path) -> Result<(), CertFileError> {
        let (certs, note) = read_certificates(path)?;
        // Skip expired and not yet valid CA certificates, as Docker does. TLS libraries do not check this for
        // roots.
        self.roots
            .extend(certs.into_iter().filter(|cert| validity_problem(cert).is_none()));
        self.root_files.push(format!("{}{note}", path.display()));
        Ok(())
    }

    fn add_client(&mut self, path: &Path, provider: &CryptoProvider) -> Result<(), CertFileError> {
        let key_path = path.with_extension("key");
        if !key_path.exists() {
            let problem = "expected its key beside it, as .key (certificates of CAs are called .crt)";
            return Err(file_error(path, problem));
        }
        self.add_pair(path, &key_path, provider)
    }

    pub(super) fn add_pair(
        &mut self,
        path: &Path,
        key_path: &Path,
        provider: &CryptoProvider,
    ) -> Result<(), CertFileError> {
        let (chain, note) = read_certificates(path)?;
        let key = PrivateKeyDer::from_pem_slice(&read(key_path)?).map_err(|_unreadable| {
            let problem = "expected a private key in PEM format that needs no password";
            file_error(key_path, problem)
        })?;
        let pair = CertifiedKey::from_der(chain, key, provider).map_err(|error| {
            let problem = format!("it does not match the certificate in {}: {error}", path.display());
            file_error(key_path, problem)
        })?;
        self.clients.push(Arc::new(pair));
        self.client_files.push(format!("{}{note}", path.display()));
        Ok(())
    }
}

/// Returns the certificates in a file, and a parenthesised note if the first one is not currently valid.
fn read_certificates(path: &Path) -> Result<(Vec<CertificateDer<'static>>, String), CertFileError> {
    let bytes = read(path)?;
    let certs: Result<Vec<CertificateDer<'static>>, _> = CertificateDer::pem_slice_iter(&bytes).collect();
    let certs = certs.unwrap_or_default();
    let is_readable = |cert: &CertificateDer<'_>| X509Certificate::from_der(cert).is_ok();
    match certs.first() {
        Some(first) if certs.iter().all(is_readable) => {
            let note = validity_problem(first)
                .map(|problem| format!(" ({problem})"))
                .unwrap_or_default();
            Ok((certs, note))
        }
        _ => Err(file_error(path, "expected certificates in PEM format")),
    }
}

/// Returns the problem if a certificate has expired or is not yet valid.
pub(super) fn validity_problem(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, read) = X509Certificate::from_der(certificate).ok()?;
    let validity = read.validity();
    let now = jiff::Timestamp::now().as_second();
    let day = |seconds: i64| {
        let time = jiff::Timestamp::from_second(seconds).unwrap_or_default();
        time.strftime("%Y-%m-%d").to_string()
    };
    let begins = validity.not_before.timestamp();
    let ends = validity.not_after.timestamp();
    if ends < now {
        Some(format!("expired on {}", day(ends)))
    } else if begins > now {
        Some(format!("not valid before {}", day(begins)))
    } else {
        None
    }
}

fn read(path: &Path) -> Result<Vec<u8>, CertFileError> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| file_error(path, error.to_string()))?;
    let mut limited = file.take(MAX_FILE_BYTES + 1);
    let read = limited.read_to_end(&mut bytes);
    read.map_err(|error| file_error(path, error.to_string()))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(file_error(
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

fn file_error(file: &Path, problem: impl Into<String>) -> CertFileError {
    CertFileError {
        file: file.to_owned(),
        problem: problem.into(),
    }
}
