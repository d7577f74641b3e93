//! A node's keys on disk: the current one and, during a rotation, the next one.
//!
//! The engine rotates them. Other nodes learn the next key before it is used, so connections are not
//! interrupted.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::{KeyError, PrivateKey, PublicKey};

/// Age at which a key is rotated.
const KEY_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// How far the clock may be set back without forcing a key rotation. Peers accept any handshake with a later
/// timestamp than the last one, so a small step is harmless.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(4);

/// A node's keys.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The file of the current key. Related files have the same name with other extensions.
    path: PathBuf,
    own: PrivateKey,
    next: Option<PrivateKey>,
    clock_set_back: bool,
}

impl Keys {
    /// Loads the keys, generating the current one if its file is missing.
    pub fn open(path: &Path) -> Result<Self, KeyError> {
        let last_use = modified(&path.with_extension("clock"));
        let clock_set_back = last_use.is_some_and(|last| last > SystemTime::now() + CLOCK_TOLERANCE);
        if clock_set_back {
            tracing::warn!("the system clock was set back; rotating the WireGuard key");
        }
        Ok(Self {
            own: match PrivateKey::load_or_create(path) {
                Err(KeyError::Length { .. }) => {
                    tracing::error!("the WireGuard key is damaged; generating a new one");
                    fs::rename(path, path.with_extension("damaged"))
                        .map_err(|source| failed(path, source))?;
                    PrivateKey::load_or_create(path)?
                }
                loaded => loaded?,
            },
            next: PrivateKey::load(&path.with_extension("next")),
            path: path.to_owned(),
            clock_set_back,
        })
    }

    /// Returns the current key.
    pub fn own(&self) -> &PrivateKey {
        &self.own
    }

    /// Returns the next public key, if a rotation is in progress.
    pub fn next(&self) -> Option<PublicKey> {
        self.next.as_ref().map(PrivateKey::public)
    }

    /// Generates and stores the next key, unless one exists.
    pub(crate) fn prepare(&mut self) -> Result<PublicKey, KeyError> {
        if let Some(next) = self.next() {
            return Ok(next);
        }
        let path = self.path.with_extension("next");
        let write = || {
            let next = PrivateKey::random()?;
            next.write(&path).map(|()| next)
        };
        let next = write().map_err(|source| failed(&path, source))?;
        let public = next.public();
        self.next = Some(next);
        Ok(public)
    }

    /// Makes the next key the current one. Does nothing if there is no next key.
    pub(crate) fn use_next(&mut self) -> Result<(), KeyError> {
        let Some(next) = self.next.clone() else {
            return Ok(());
        };
        let renamed = fs::rename(self.path.with_extension("next"), &self.path);
        renamed.map_err(|source| failed(&self.path, source))?;
        (self.own, self.next) = (next, None);
        self.clock_set_back = false;
        Ok(())
    }

    /// Returns whether the key is due for rotation: it is too old, is dated in the future, or the clock was
    /// set back.
    pub(crate) fn is_old(&self, now: SystemTime) -> bool {
        let since = modified(&self.path);
        self.clock_set_back
            || since.is_some_and(|since| {
                since > now + CLOCK_TOLERANCE
                    || now.duration_since(since).is_ok_and(|age| age >= KEY_LIFETIME)
            })
    }

    /// Returns whether the clock was set back since the key was last used.
    ///
    /// Peers then reject this node's handshakes as replays, so the key is rotated soon. It stays in use until
    /// a manager has announced the next one, because handshakes that peers initiate still work.
    pub(crate) fn clock_was_set_back(&self) -> bool {
        self.clock_set_back
    }

    /// Records that the key was in use at `now`.
    pub(crate) fn record_use(&self, now: SystemTime) {
        let path = self.path.with_extension("clock");
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let noted = file.and_then(|file| file.set_modified(now));
        if let Err(error) = noted {
            tracing::debug!(%error, "cannot record when the WireGuard key was used");
        }
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|file| file.modified()).ok()
}

fn failed(path: &Path, source: io::Error) -> KeyError {
    KeyError::File {
        path: path.to_owned(),
        source,
    }
}

#[cfg(test)]
mod tests {
    use super::{KEY_LIFETIME, Keys};
    use std::time::{Duration, SystemTime};

    #[test]
    fn next_key_persists_until_used() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wireguard.key");
        let mut keys = Keys::open(&path).unwrap();
        let first = keys.own().public();
        let next = keys.prepare().unwrap();
        assert_eq!(keys.prepare().unwrap(), next);
        let mut again = Keys::open(&path).unwrap();
        assert_eq!((again.own().public(), again.next()), (first, Some(next)));
        again.use_next().unwrap();
        assert_eq!((again.own().public(), again.next()), (next, None));
        again.use_next().unwrap();
        let last = Keys::open(&path).unwrap();
        assert_eq!((last.own().public(), last.next()), (next, None));
        let now = SystemTime::now();
        assert!(!last.is_old(now) && last.is_old(now + KEY_LIFETIME));
        assert!(last.is_old(now - KEY_LIFETIME), "the key is dated in the future");
    }

    #[test]
    fn clock_set_back_keeps_key_until_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wireguard.key");
        let keys = Keys::open(&path).unwrap();
        let now = SystemTime::now();
        keys.record_use(now);
        let same = Keys::open(&path).unwrap().own().public();
        assert_eq!(same, keys.own().public());
        // Pretend that the last use was tomorrow.
        keys.record_use(now + Duration::from_secs(86_400));
        let mut behind = Keys::open(&path).unwrap();
        assert_eq!(behind.own().public(), same);
        assert!(behind.is_old(now));
        behind.prepare().unwrap();
        behind.use_next().unwrap();
        assert!(!behind.is_old(SystemTime::now()));
    }
}
