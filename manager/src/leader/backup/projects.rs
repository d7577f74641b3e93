//! The project files in the backup of a single server, whose stacks mount them as host paths instead of shipping them.
//!
//! Each path is a tar archive with one top entry. Data folders are left out, since they have backups of their own.

use serde::{Deserialize, Serialize};
use shoal_core::{
    data::{host_paths, volumes::databases},
    model::{DataName, NodeId, PROJECT_FILES_LABEL},
    store::{StoreView, format},
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, BufWriter, Read as _, Write},
    path::{Path, PathBuf},
};

/// The name of the path in its archive.
const TOP: &str = "content";

/// Maximum size of all project files. Each backup copies them to the manager's disk.
const MAX_BYTES: u64 = 1 << 30;

/// The room that an entry takes in an archive, apart from its content.
const ENTRY_BYTES: u64 = 1024;

/// A project's file or folder in a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedPath {
    pub(crate) path: PathBuf,
    pub(crate) number: usize,
    pub(crate) bytes: u64,
}

/// The paths that a node's backup is to include.
#[derive(Debug, Default)]
pub(super) struct ProjectFiles {
    paths: BTreeSet<PathBuf>,
    data_folders: BTreeSet<PathBuf>,
}

impl ProjectFiles {
    pub(super) fn of(view: &StoreView, node: &NodeId) -> Self {
        // The previous release cannot read a backup that has them.
        if view.version() < format::KEPT_DATA {
            return Self::default();
        }
        let description = view.node(node).and_then(|node| node.description.as_ref());
        let recorded = description
            .into_iter()
            .flat_map(|description| description.data.keys());
        let data_folders = BTreeSet::from_iter(
            recorded
                .filter(|name| DataName::parse(name).is_folder())
                .map(PathBuf::from),
        );
        let mut paths = BTreeSet::new();
        for service in view.services() {
            let label = service.spec.labels.get(PROJECT_FILES_LABEL);
            let own: BTreeSet<String> = label
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default();
            let mounted = host_paths::binds(&service.spec.task.container).map(|(path, _)| path);
            paths.extend(mounted.filter(|path| own.contains(*path)).map(PathBuf::from));
        }
        let outer = paths.clone();
        paths.retain(|path| {
            !path.ancestors().any(|dir| data_folders.contains(dir))
                && !path.ancestors().skip(1).any(|dir| outer.contains(dir))
        });
        Self { paths, data_folders }
    }

    /// Archives the paths in `dir`. Returns them, and a warning for each that is left out or incomplete. Blocks.
    pub(super) fn save(&self, dir: &Path) -> (Vec<SavedPath>, Vec<String>) {
        let mut saved = Vec::<SavedPath>::new();
        let mut warnings = Vec::new();
        for (number, path) in self.paths.iter().enumerate() {
            let mut entry = SavedPath {
                path: path.clone(),
                number,
                bytes: 0,
            };
            let room = MAX_BYTES.saturating_sub(saved.iter().map(|entry| entry.bytes).sum());
            match self.write(path, &entry.archive(dir), room) {
                Ok(bytes) => {
                    entry.bytes = bytes;
                    saved.push(entry);
                    warnings.extend(missing_log(path));
                }
                Err(error) => {
                    drop(fs::remove_file(entry.archive(dir)));
                    warnings.push(format!(
                        "the project's {} is not in the backup: {error}",
                        path.display()
                    ));
                }
            }
        }
        (saved, warnings)
    }

    fn write(&self, path: &Path, archive: &Path, mut room: u64) -> io::Result<u64> {
        let mut builder = tar::Builder::new(BufWriter::new(File::create(archive)?));
        let mut pending = vec![(path.to_owned(), PathBuf::from(TOP), fs::metadata(path)?)];
        while let Some((path, name, metadata)) = pending.pop() {
            let too_large =
                || io::Error::other(format!("the projects' files exceed {} GiB", MAX_BYTES >> 30));
            room = room
                .checked_sub(metadata.len().saturating_add(ENTRY_BYTES))
                .ok_or_else(too_large)?;
            append(&mut builder, (&path, &name), &metadata)?;
            for entry in metadata
                .is_dir()
                .then(|| fs::read_dir(&path))
                .transpose()?
                .into_iter()
                .flatten()
            {
                let entry = entry?;
                if !self.data_folders.contains(&entry.path()) {
                    pending.push((entry.path(), name.join(entry.file_name()), entry.metadata()?));
                }
            }
        }
        builder.into_inner()?.flush()?;
        Ok(fs::metadata(archive)?.len())
    }
}

/// Returns a warning for a SQLite database that is mounted alone, since its container has its write-ahead log.
fn missing_log(path: &Path) -> Option<String> {
    let mut start = [0; databases::SQLITE_PROBE_BYTES];
    let mut file = path.is_file().then(|| File::open(path))?.ok()?;
    file.read_exact(&mut start).ok()?;
    databases::has_write_ahead_log(&start).then(|| {
        format!(
            "the backup lacks the newest commits of the SQLite database {}; move it into a folder, and mount that folder",
            path.display()
        )
    })
}

fn append(
    builder: &mut tar::Builder<impl Write>,
    (path, name): (&Path, &Path),
    metadata: &fs::Metadata,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_metadata(metadata);
    if metadata.is_file() {
        // The archive must stay readable if the file changes its length meanwhile.
        let content = File::open(path)?.chain(io::repeat(0)).take(metadata.len());
        builder.append_data(&mut header, name, content)
    } else if metadata.is_symlink() {
        builder.append_link(&mut header, name, fs::read_link(path)?)
    } else if metadata.is_dir() {
        builder.append_data(&mut header, name, io::empty())
    } else {
        Ok(())
    }
}

impl SavedPath {
    /// Returns the path of its archive in a backup's directory.
    pub(crate) fn archive(&self, dir: &Path) -> PathBuf {
        dir.join(format!("project-{}.tar", self.number))
    }

    /// Creates the path from its archive in `dir`, unless this machine has it. Blocks.
    pub(crate) fn restore(&self, dir: &Path) -> io::Result<()> {
        let (Some(parent), false) = (self.path.parent(), self.path.try_exists()?) else {
            return Ok(());
        };
        fs::create_dir_all(parent)?;
        let staged = tempfile::tempdir_in(parent)?;
        let mut archive = tar::Archive::new(io::BufReader::new(File::open(self.archive(dir))?));
        archive.set_preserve_permissions(true);
        archive.set_preserve_ownerships(true);
        archive.unpack(staged.path())?;
        if !staged.path().join(TOP).try_exists()? {
            // It was a socket or a device.
            return Ok(());
        }
        fs::rename(staged.path().join(TOP), &self.path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_without_its_log_is_saved_with_a_warning() {
        let dir = tempfile::tempdir().unwrap();
        let [logged, plain] = ["logged.db", "plain.db"].map(|name| dir.path().join(name));
        fs::write(&logged, "SQLite format 3\0\x10\0\x02\x02").unwrap();
        fs::write(&plain, "SQLite format 3\0\x10\0\x01\x01").unwrap();
        let files = ProjectFiles {
            paths: [logged, plain].into(),
            ..ProjectFiles::default()
        };
        let (saved, warnings) = files.save(dir.path());
        assert_eq!(saved.len(), 2);
        assert!(
            matches!(warnings.as_slice(), [only] if only.contains("logged.db")),
            "{warnings:?}"
        );
    }

    #[test]
    fn missing_files_come_back_without_their_data_folders() {
        let dir = tempfile::tempdir().unwrap();
        let [site, conf, gone] = ["app/site", "app/nginx.conf", "app/gone"].map(|name| dir.path().join(name));
        fs::create_dir_all(site.join("uploads")).unwrap();
        fs::write(site.join("index.html"), "page").unwrap();
        std::os::unix::fs::symlink("index.html", site.join("home.html")).unwrap();
        fs::write(&conf, "old").unwrap();
        let files = ProjectFiles {
            paths: [site.clone(), conf.clone(), gone].into(),
            data_folders: [site.join("uploads")].into(),
        };
        let (saved, warnings) = files.save(dir.path());
        assert!(
            matches!(warnings.as_slice(), [only] if only.contains("app/gone")),
            "{warnings:?}"
        );

        fs::remove_dir_all(&site).unwrap();
        fs::write(&conf, "new").unwrap();
        saved
            .iter()
            .try_for_each(|entry| entry.restore(dir.path()))
            .unwrap();
        assert_eq!(fs::read_to_string(site.join("home.html")).unwrap(), "page");
        assert!(!site.join("uploads").exists());
        assert_eq!(fs::read_to_string(&conf).unwrap(), "new");
    }
}
