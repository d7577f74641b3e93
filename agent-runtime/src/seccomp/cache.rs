//! Caches compiled filters in memory and on disk, keyed by profile, capabilities, architecture and kernel.
//!
//! Compiling takes tens of milliseconds, longer than a container start should. Each file has a version and a
//! checksum, and is regenerated if either does not match.

use std::collections::HashMap;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use sha2::{Digest, Sha256};

use super::compile::compile;
use super::profile::{Arch, KernelVersion, Profile};
use super::{Filter, SeccompError, SeccompProfile, docker_default};
use crate::caps::CapabilitySet;

/// Increment when a change to the compiler or the default profile alters the output for the same input.
const VERSION: u32 = 2;
const MAGIC: &[u8; 8] = b"shoalbpf";
/// Size of a cache file's header: magic, version, flags and checksum.
const HEADER_BYTES: usize = 8 + 4 + 4 + 32;
/// A program has at most 4,096 instructions of 8 bytes.
const MAX_FILE_BYTES: u64 = (HEADER_BYTES + 4096 * Filter::INSTRUCTION_BYTES) as u64;
/// Maximum filters cached in memory. A node uses few distinct ones, and each takes about 10 kB.
const MAX_IN_MEMORY: usize = 64;
/// Maximum filters cached on disk; further ones are not stored. It is safe to empty the directory at any
/// time.
const MAX_ON_DISK: usize = 256;

type Key = [u8; 32];

/// Compiles and caches filters. There is one per runtime.
#[derive(Debug)]
pub struct SeccompFilters {
    directory: PathBuf,
    native: Option<Arch>,
    kernel: KernelVersion,
    compiled: Mutex<HashMap<Key, Filter>>,
    /// Default-profile filters by capabilities. Avoids hashing the whole profile to compute a key.
    defaults: Mutex<HashMap<CapabilitySet, Filter>>,
}

impl SeccompFilters {
    /// Creates a cache that stores its files in `directory`, which is created on demand.
    pub fn new(directory: PathBuf, kernel: KernelVersion) -> Self {
        Self {
            directory,
            native: Arch::native(),
            kernel,
            compiled: Mutex::default(),
            defaults: Mutex::default(),
        }
    }

    /// Returns the filter for a profile and a bounding set, or `None` if unconfined.
    ///
    /// Blocks for tens of milliseconds on a cache miss.
    pub fn filter(
        &self,
        profile: &SeccompProfile,
        capabilities: CapabilitySet,
    ) -> Result<Option<Filter>, SeccompError> {
        match profile {
            SeccompProfile::Unconfined => Ok(None),
            SeccompProfile::Custom(profile) => self.get_or_compile(profile, capabilities).map(Some),
            SeccompProfile::Default => self.default_filter(capabilities).map(Some),
        }
    }

    fn default_filter(&self, capabilities: CapabilitySet) -> Result<Filter, SeccompError> {
        // Hold the lock while compiling, as in `get_or_compile`.
        let mut defaults = self.defaults.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(filter) = defaults.get(&capabilities) {
            return Ok(filter.clone());
        }
        let filter = self.get_or_compile(docker_default(), capabilities)?;
        if defaults.len() >= MAX_IN_MEMORY {
            defaults.clear();
        }
        defaults.insert(capabilities, filter.clone());
        Ok(filter)
    }

    fn get_or_compile(&self, profile: &Profile, capabilities: CapabilitySet) -> Result<Filter, SeccompError> {
        let native = self.native.ok_or(SeccompError::Architecture)?;
        let key = key(profile, capabilities, native, self.kernel);
        // Hold the lock while compiling, so that concurrent starts compile only once.
        let mut compiled = self.compiled.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(filter) = compiled.get(&key) {
            return Ok(filter.clone());
        }
        let path = self.directory.join(format!("{}.bpf", hex::encode(key)));
        let filter = match read(&path) {
            Some(filter) => filter,
            None => {
                let filter = compile(profile, capabilities, native, self.kernel)?;
                if let Err(error) = write(&self.directory, &path, &filter) {
                    tracing::warn!(path = %path.display(), %error, "failed to cache seccomp filter on disk");
                }
                filter
            }
        };
        if compiled.len() >= MAX_IN_MEMORY {
            compiled.clear();
        }
        compiled.insert(key, filter.clone());
        Ok(filter)
    }
}

fn key(profile: &Profile, capabilities: CapabilitySet, native: Arch, kernel: KernelVersion) -> Key {
    let mut hash = Sha256::new();
    // The key hashes `Debug` output, which is stable only within one build. Recompiling filters after an
    // upgrade is acceptable.
    let rules: Vec<_> = profile.rules_for(capabilities, native, kernel).collect();
    let head = (
        VERSION,
        env!("CARGO_PKG_VERSION"),
        libseccomp::get_api(),
        profile.default_action,
        profile.load_flags,
        profile.architectures(native),
    );
    hash.update(format!("{head:?} {rules:?}"));
    hash.finalize().into()
}

fn read(path: &Path) -> Option<Filter> {
    let mut bytes = Vec::new();
    fs::File::open(path)
        .ok()?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)
        .ok()?;
    let program = bytes.get(HEADER_BYTES..)?;
    let is_valid = bytes.starts_with(MAGIC)
        && bytes[8..12] == VERSION.to_le_bytes()
        && program.len() % Filter::INSTRUCTION_BYTES == 0
        && !program.is_empty()
        && bytes.len() as u64 <= MAX_FILE_BYTES
        && bytes[16..HEADER_BYTES] == checksum(&bytes[8..16], program);
    if !is_valid {
        return None;
    }
    let flags = u32::from_le_bytes(bytes[12..16].try_into().ok()?);
    Some(Filter::new(program.to_vec(), flags))
}

fn checksum(head: &[u8], program: &[u8]) -> [u8; 32] {
    let mut hash = Sha256::new();
    hash.update(head);
    hash.update(program);
    hash.finalize().into()
}

fn write(directory: &Path, path: &Path, filter: &Filter) -> std::io::Result<()> {
    fs::create_dir_all(directory)?;
    if fs::read_dir(directory)?.take(MAX_ON_DISK).count() >= MAX_ON_DISK {
        return Ok(());
    }
    let mut bytes = Vec::with_capacity(HEADER_BYTES + filter.program().len());
    bytes.extend_from_slice(MAGIC);
    bytes.extend_from_slice(&VERSION.to_le_bytes());
    bytes.extend_from_slice(&filter.load_flags().to_le_bytes());
    let sum = checksum(&bytes[8..16], filter.program());
    bytes.extend_from_slice(&sum);
    bytes.extend_from_slice(filter.program());
    // No sync is needed: a torn file fails its checksum and is regenerated.
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    fs::write(&temporary, &bytes)?;
    fs::rename(&temporary, path)
}
