//! Secrets and configs of a container, as files that never touch a disk.
//!
//! Each container gets its own tmpfs. It stays detached until `shoal-spawn` mounts it in the container's
//! mount namespace, so nothing leaks if the daemon dies. Each file is then bind-mounted to its target.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;

use rustix::fs::{Gid, Mode, OFlags, Uid, fchmod, fchown, openat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, FsPickFlags, MountAttrFlags, fsconfig_create, fsconfig_reconfigure,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, fspick,
};
use serde::{Deserialize, Serialize};
use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::layout::{self, RunDir};
use zeroize::Zeroizing;

use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;

/// Linux's limit for one variable, with its name, `=` and a NUL.
const MAX_VARIABLE_BYTES: usize = 128 << 10;

/// Metadata of a secret or config file. The content is not part of the spec.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadFile {
    /// Absolute path in the container.
    pub target: PathBuf,
    /// The environment variable that gets the content. There is then no file at `target`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub variable: Option<String>,
    /// Owning user.
    pub uid: u32,
    /// Owning group.
    pub gid: u32,
    /// Permission bits.
    pub mode: u32,
    /// Whether this is a config, whose content may be shown.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_public: bool,
}

/// The contents of a container's [`PayloadFile`]s, in the same order. Zeroed on drop.
pub type Contents = Vec<Zeroizing<Vec<u8>>>;

/// One container's payload files on a detached tmpfs, which lives as long as this value or the container.
#[derive(Debug)]
pub struct PayloadFiles {
    mount: OwnedFd,
    files: Vec<PayloadFile>,
}

impl PayloadFiles {
    /// Creates a read-only tmpfs with the files. Blocks while copying.
    pub fn make(files: Vec<PayloadFile>, contents: &Contents) -> io::Result<Self> {
        let fs_context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        // `noswap` needs Linux 6.4. On older kernels, the files may be swapped out.
        let _older_kernel = fsconfig_set_flag(&fs_context, "noswap");
        // Programs recognise the mount by the source that Docker gives it.
        fsconfig_set_string(&fs_context, "source", "tmpfs")?;
        fsconfig_set_string(&fs_context, "mode", "0700")?;
        fsconfig_create(&fs_context)?;
        let flags = MountAttrFlags::MOUNT_ATTR_NOSUID | MountAttrFlags::MOUNT_ATTR_NODEV;
        let mount = fsmount(&fs_context, FsMountFlags::FSMOUNT_CLOEXEC, flags)?;
        for (number, (file, content)) in files.iter().zip(contents).enumerate() {
            write(&mount, number, file, content)?;
        }
        let fs_context = fspick(
            &mount,
            "",
            FsPickFlags::FSPICK_EMPTY_PATH | FsPickFlags::FSPICK_CLOEXEC,
        )?;
        fsconfig_set_flag(&fs_context, "ro")?;
        fsconfig_reconfigure(&fs_context)?;
        Ok(Self { mount, files })
    }

    /// Copies the files to a new tmpfs for another container. Blocking.
    pub fn copy(&self) -> io::Result<Self> {
        self.copy_as(self.files.clone())
    }

    /// Copies the files for a container with a user namespace. A tmpfs cannot be idmapped before Linux 6.3.
    pub(crate) fn shifted(&self, range: IdRange) -> io::Result<Self> {
        let shift = |id: u32| {
            let beyond = || {
                format!(
                    "expected an owner below {} in a user namespace, found {id}",
                    IdRange::SIZE
                )
            };
            range.host_id(id).ok_or_else(|| io::Error::other(beyond()))
        };
        let mut files = self.files.clone();
        for file in &mut files {
            (file.uid, file.gid) = (shift(file.uid)?, shift(file.gid)?);
        }
        self.copy_as(files)
    }

    fn copy_as(&self, files: Vec<PayloadFile>) -> io::Result<Self> {
        let contents: io::Result<Contents> = (0..self.files.len()).map(|number| self.read(number)).collect();
        Self::make(files, &contents?)
    }

    /// Returns the environment variables, each without a final line break. An error does not show the content.
    pub(crate) fn variables(&self) -> io::Result<Vec<(String, String)>> {
        let named = self.files.iter().enumerate();
        let named = named.filter_map(|(number, file)| Some((number, file.variable.as_ref()?)));
        let variables = named.map(|(number, name)| {
            let content = self.read(number)?;
            let text = str::from_utf8(&content).ok();
            let text = text.filter(|text| !text.contains('\0') && name.len() + text.len() + 2 <= MAX_VARIABLE_BYTES);
            let text = text.ok_or_else(|| {
                io::Error::other(format!("expected UTF-8 text of less than 128 KiB without a NUL for {name}; mount it as a file instead"))
            })?;
            let line = text.strip_suffix("\r\n").or(text.strip_suffix('\n'));
            Ok((name.clone(), line.unwrap_or(text).to_owned()))
        });
        variables.collect()
    }

    fn read(&self, number: usize) -> io::Result<Zeroizing<Vec<u8>>> {
        let flags = OFlags::RDONLY | OFlags::CLOEXEC;
        let mut file = File::from(openat(&self.mount, number.to_string(), flags, Mode::empty())?);
        // Reserve the full size, so that no reallocation leaves secret data in freed memory.
        let size = usize::try_from(file.metadata()?.len()).unwrap_or_default();
        let mut content = Zeroizing::new(Vec::with_capacity(size + 1));
        file.read_to_end(&mut content)?;
        Ok(content)
    }

    /// Returns whether these are the files that `spec` lists.
    pub(crate) fn matches_spec(&self, spec: &ContainerSpec) -> bool {
        self.files == spec.payloads
    }

    /// Returns the detached mount, for `shoal-spawn` to attach.
    pub(crate) fn mount(&self) -> BorrowedFd<'_> {
        self.mount.as_fd()
    }
}

fn write(directory: &OwnedFd, number: usize, payload: &PayloadFile, content: &[u8]) -> io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
    let mut file = File::from(openat(directory, number.to_string(), flags, Mode::RUSR)?);
    file.write_all(content)?;
    fchown(
        &file,
        Some(Uid::from_raw(payload.uid)),
        Some(Gid::from_raw(payload.gid)),
    )?;
    // Set the mode last, because chown clears the setuid and setgid bits.
    fchmod(&file, Mode::from_raw_mode(payload.mode))?;
    Ok(())
}

/// Returns `spec` with a bind mount added for each payload file.
pub(crate) fn with_mounts(spec: &ContainerSpec, directory: &RunDir) -> ContainerSpec {
    let mut spec = spec.clone();
    let dir = directory.join(layout::PAYLOADS);
    let files = spec
        .payloads
        .iter()
        .enumerate()
        .filter(|(_, file)| file.variable.is_none());
    let mounts = files.map(|(number, file)| Mount {
        kind: MountKind::Bind,
        source: dir.join(number.to_string()).display().to_string(),
        target: file.target.clone(),
        read_only: true,
        options: vec!["nosuid".to_owned(), "nodev".to_owned()],
    });
    spec.mounts.extend(mounts);
    spec
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn files_are_read_only_and_can_be_copied() {
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let file = |target: &str, mode| PayloadFile {
            variable: None,
            target: target.into(),
            uid: 5,
            gid: 6,
            mode,
            is_public: false,
        };
        let files = vec![file("/run/secrets/a", 0o400), file("/etc/run.sh", 0o4755)];
        let contents: Contents = vec![b"hunter2".to_vec().into(), vec![7; 100_000].into()];
        let original = PayloadFiles::make(files, &contents).unwrap();
        let copied = original.copy().unwrap();
        // The copy must not depend on the original.
        drop(original);
        for (number, mode) in [(0, 0o400), (1, 0o4755)] {
            let open = |flags| openat(&copied.mount, number.to_string(), flags, Mode::empty());
            assert_eq!(open(OFlags::WRONLY).err(), Some(rustix::io::Errno::ROFS));
            let mut opened = File::from(open(OFlags::RDONLY).unwrap());
            let metadata = opened.metadata().unwrap();
            assert_eq!(
                (metadata.uid(), metadata.gid(), metadata.mode() & 0o7777),
                (5, 6, mode)
            );
            let mut content = Vec::new();
            opened.read_to_end(&mut content).unwrap();
            assert_eq!(content, *contents[number]);
        }
    }
}
