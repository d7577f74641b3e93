//! The keys of a node on its disk: the one in use and, while that is being replaced, the next one.
//!
//! The engine replaces them. Other nodes hear of the next key before it is used, so that connections go on.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::{KeyError, PrivateKey, PublicKey};

/// A key is replaced after this long.
const LIFE: Duration = Duration::from_secs(24 * 3600);
/// A clock that is set back by less does no harm: other nodes take a handshake that is later than the last one.
const SET_BACK: Duration = Duration::from_secs(4);

/// A node's keys.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The file of the one in use. Others stand beside it.
    path: PathBuf,
    own: PrivateKey,
    next: Option<PrivateKey>,
    clock_set_back: bool,
}

impl Keys {
    /// Reads the key from a file, or makes one if there is no such file.
    pub fn open(path: &Path) -> Result<Self, KeyError> {
        let last_use = modified(&path.with_extension("clock"));
        let clock_set_back = last_use.is_some_and(|last| last > SystemTime::now() + SET_BACK);
        if clock_set_back {
            tracing::warn!("the clock of this host was set back; its networks get a new key");
        }
        Ok(Self {
            own: PrivateKey::keep(path)?,
            next: PrivateKey::find(&path.with_extension("next")),
            path: path.to_owned(),
            clock_set_back,
        })
    }

    /// The one in use.
    pub fn own(&self) -> &PrivateKey {
        &self.own
    }

    /// What others may know of the next one, if there is one.
    pub fn next(&self) -> Option<PublicKey> {
        self.next.as_ref().map(PrivateKey::public)
    }

    /// Makes the next key, unless there is one.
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

    /// The next key becomes the one in use; without one nothing changes.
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

    /// Whether the key in use has been there for long enough. One that seems to be from the future has been, too.
    pub(crate) fn is_old(&self, now: SystemTime) -> bool {
        let since = modified(&self.path);
        self.clock_set_back
            || since.is_some_and(|since| {
                since > now + SET_BACK || now.duration_since(since).is_ok_and(|age| age >= LIFE)
            })
    }

    /// Whether the clock was set back since the key was last used. Peers then take this node's handshakes for replays, so the key
    /// is replaced soon. It stays in use until a manager has announced the next one: handshakes that peers begin still work.
    pub(crate) fn clock_was_set_back(&self) -> bool {
        self.clock_set_back
    }

    /// Notes that the key was in use at this time.
    pub(crate) fn note_use(&self, now: SystemTime) {
        let path = self.path.with_extension("clock");
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(path);
        let noted = file.and_then(|file| file.set_modified(now));
        if let Err(error) = noted {
            tracing::debug!(%error, "cannot note when the key of this node was used");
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
    use super::{Keys, LIFE};
    use std::time::{Duration, SystemTime};

    #[test]
    fn the_next_key_outlives_the_process_until_it_is_used() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("wireguard.key");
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
        assert!(!last.is_old(now) && last.is_old(now + LIFE));
        assert!(last.is_old(now - LIFE), "the clock was wrong when it was made");
    }

    #[test]
    fn a_clock_that_was_set_back_keeps_the_key_until_it_is_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("wireguard.key");
        let keys = Keys::open(&path).unwrap();
        let now = SystemTime::now();
        keys.note_use(now);
        let same = Keys::open(&path).unwrap().own().public();
        assert_eq!(same, keys.own().public());
        // As if that had been tomorrow.
        keys.note_use(now + Duration::from_secs(86_400));
        let mut behind = Keys::open(&path).unwrap();
        assert_eq!(behind.own().public(), same);
        assert!(behind.is_old(now));
        behind.prepare().unwrap();
        behind.use_next().unwrap();
        assert!(!behind.is_old(SystemTime::now()));
    }
}
