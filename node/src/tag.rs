//! The node's tag: eight hex digits that mark every cgroup, link, name and process title that the node
//! creates on the host.
//!
//! The tag is chosen at random when the state directory is first used, and is stored there. It is not derived
//! from the path, because several nodes on one machine may use the same path. It is chosen while the
//! directory is locked, and never changes while anything that carries it runs.

use crate::files::{FileError, read_file, write_file};
use sha2::{Digest, Sha256};
use shoal_overlay_net::desired::Tag;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// The tag file. In the state directory it also records that directory's creation time. The copy in the run
/// directory is used if the state directory is lost.
const TAG_FILE: &str = "tag";
/// File in the run directory that names the state directory that owns its containers.
const OWNER_FILE: &str = "owner";
/// A state directory with this subdirectory but no [`TAG_FILE`] comes from an older release, which derived
/// the tag from the path.
const LEGACY_MARKER: &str = "worker";

/// A failure to determine the tag.
#[derive(Debug, thiserror::Error)]
pub enum TagError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error(
        "{path} holds {found:?}, expected eight hexadecimal digits: write the part after `shoal-` in \
         this node's cgroup names to it, or remove the file if none of the node's containers is running"
    )]
    Unreadable { path: PathBuf, found: String },
}

/// The content of the state directory's tag file.
#[derive(Debug, PartialEq, Eq)]
struct StoredTag {
    tag: Tag,
    /// Creation time of the directory when the file was written, in nanoseconds since the Unix epoch, if the
    /// file system records it.
    created: Option<u128>,
}

/// Returns the tag of a state directory, given by its canonical path. Chooses and stores one if there is
/// none.
pub(crate) fn load_or_create(state_dir: &Path, run_dir: &Path) -> Result<Tag, TagError> {
    let created = creation_time(state_dir);
    let is_copy =
        |stored: &StoredTag| stored.created.is_some() && created.is_some() && stored.created != created;
    let stored = read_stored(state_dir)?;
    if let Some(stored) = &stored
        && !is_copy(stored)
    {
        return Ok(stored.tag.clone());
    }
    let tag = if owner(run_dir)?.is_some_and(|owner| owner == state_dir) {
        // The state directory was removed or replaced, but its containers may still be running. Reuse their
        // tag.
        read_run_tag(run_dir)?.map_or_else(|| legacy_tag(state_dir), Ok)?
    } else if stored.is_none() && state_dir.join(LEGACY_MARKER).exists() {
        legacy_tag(state_dir)?
    } else {
        parse(
            &state_dir.join(TAG_FILE),
            &format!("{:08x}", rand::random::<u32>()),
        )?
    };
    let created = created.map(|created| format!(" {created}")).unwrap_or_default();
    write_file(&state_dir.join(TAG_FILE), format!("{tag}{created}\n").as_bytes())?;
    Ok(tag)
}

/// Records the tag and the owning state directory in a run directory.
pub(crate) fn mark_run_dir(run_dir: &Path, state_dir: &Path, tag: &Tag) -> Result<(), FileError> {
    write_file(&run_dir.join(TAG_FILE), format!("{tag}\n").as_bytes())?;
    write_file(&run_dir.join(OWNER_FILE), state_dir.as_os_str().as_bytes())
}

/// Returns the state directory that owns a run directory, if it was ever used.
pub(crate) fn owner(run_dir: &Path) -> Result<Option<PathBuf>, FileError> {
    Ok(read_file(&run_dir.join(OWNER_FILE))?.map(PathBuf::from))
}

/// Returns whether the tags show that a run directory belongs to another state directory, even if the paths
/// are equal.
pub(crate) fn has_other_owner(run_dir: &Path, state_dir: &Path) -> Result<bool, TagError> {
    let stored = read_stored(state_dir)?;
    let run_tag = read_run_tag(run_dir)?;
    Ok(stored
        .zip(run_tag)
        .is_some_and(|(stored, run_tag)| stored.tag != run_tag))
}

fn read_stored(state_dir: &Path) -> Result<Option<StoredTag>, TagError> {
    let path = state_dir.join(TAG_FILE);
    // A failing disk can leave the file empty or zeroed. The run directory has the tag of any running container.
    let Some(text) = read_file(&path)?.filter(|text| text.bytes().any(|byte| byte != 0)) else {
        return Ok(None);
    };
    let (tag, created) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
    Ok(Some(StoredTag {
        tag: parse(&path, tag)?,
        created: created.parse().ok(),
    }))
}

fn read_run_tag(run_dir: &Path) -> Result<Option<Tag>, TagError> {
    let path = run_dir.join(TAG_FILE);
    let text = read_file(&path)?;
    text.map(|text| parse(&path, text.trim())).transpose()
}

/// Derives the tag from the path, as earlier releases did.
fn legacy_tag(state_dir: &Path) -> Result<Tag, TagError> {
    let digest = Sha256::digest(state_dir.as_os_str().as_bytes());
    parse(state_dir, &hex::encode(digest.get(..4).unwrap_or_default()))
}

fn parse(path: &Path, text: &str) -> Result<Tag, TagError> {
    text.parse().map_err(|_not_a_tag| TagError::Unreadable {
        path: path.to_owned(),
        found: text.chars().take(100).collect(),
    })
}

/// Returns a directory's creation time, which differs for a copy.
fn creation_time(dir: &Path) -> Option<u128> {
    let created = std::fs::metadata(dir).and_then(|found| found.created()).ok()?;
    created
        .duration_since(UNIX_EPOCH)
        .ok()
        .map(|since| since.as_nanos())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    struct Host {
        root: tempfile::TempDir,
    }

    impl Host {
        fn new() -> Self {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir(root.path().join("state")).unwrap();
            fs::create_dir(root.path().join("run")).unwrap();
            Self { root }
        }

        fn state(&self) -> PathBuf {
            self.root.path().join("state")
        }

        fn run(&self) -> PathBuf {
            self.root.path().join("run")
        }

        /// Determines the tag as a starting daemon does.
        fn tag(&self) -> Tag {
            let tag = load_or_create(&self.state(), &self.run()).unwrap();
            mark_run_dir(&self.run(), &self.state(), &tag).unwrap();
            tag
        }

        fn restart_machine(&self) {
            fs::remove_dir_all(self.run()).unwrap();
            fs::create_dir(self.run()).unwrap();
        }
    }

    #[test]
    fn tag_survives_moving_the_directory() {
        let host = Host::new();
        let tag = host.tag();
        assert_eq!(host.tag(), tag);
        host.restart_machine();
        let elsewhere = host.root.path().join("elsewhere");
        fs::rename(host.state(), &elsewhere).unwrap();
        assert_eq!(load_or_create(&elsewhere, &host.run()).unwrap(), tag);
        assert_ne!(Host::new().tag(), tag);
    }

    #[test]
    fn legacy_directory_keeps_path_derived_tag() {
        let host = Host::new();
        fs::create_dir(host.state().join(LEGACY_MARKER)).unwrap();
        let tag = host.tag();
        assert_eq!(tag, legacy_tag(&host.state()).unwrap());
        fs::rename(host.state(), host.root.path().join("elsewhere")).unwrap();
        fs::rename(host.root.path().join("elsewhere"), host.state()).unwrap();
        assert_eq!(host.tag(), tag);
    }

    #[test]
    fn copy_gets_new_tag() {
        let host = Host::new();
        let tag = host.tag();
        assert!(
            creation_time(&host.state()).is_some(),
            "this file system does not record creation times"
        );
        // Timestamps are coarse, so create hosts until one's state directory has a different creation time.
        let mut later = std::iter::repeat_with(Host::new);
        let other = later.find(|other| creation_time(&other.state()) != creation_time(&host.state()));
        let other = other.unwrap();
        fs::copy(host.state().join(TAG_FILE), other.state().join(TAG_FILE)).unwrap();
        let own = other.tag();
        assert_ne!(own, tag);
        assert_eq!((other.tag(), host.tag()), (own, tag));
    }

    #[test]
    fn recovers_tag_from_run_dir() {
        let host = Host::new();
        let tag = host.tag();
        fs::remove_dir_all(host.state()).unwrap();
        fs::create_dir(host.state()).unwrap();
        assert_eq!(host.tag(), tag);
        // An earlier release recorded only the owner's path.
        fs::remove_file(host.run().join(TAG_FILE)).unwrap();
        fs::remove_file(host.state().join(TAG_FILE)).unwrap();
        assert_eq!(host.tag(), legacy_tag(&host.state()).unwrap());
    }

    #[test]
    fn detects_run_dir_of_other_host() {
        let host = Host::new();
        let other = Host::new();
        assert!(!has_other_owner(&host.run(), &host.state()).unwrap());
        host.tag();
        other.tag();
        assert!(!has_other_owner(&host.run(), &host.state()).unwrap());
        assert!(has_other_owner(&host.run(), &other.state()).unwrap());
    }

    #[test]
    fn rejects_malformed_tag() {
        let host = Host::new();
        fs::write(host.state().join(TAG_FILE), "../../x 5\n").unwrap();
        let error = load_or_create(&host.state(), &host.run())
            .unwrap_err()
            .to_string();
        assert!(error.contains("holds \"../../x\", expected eight"), "{error}");
    }
}
