//! Build cache keys. Equal keys imply equal files.
//!
//! A key covers the step's parent and everything that the result depends on, but no file times. Each part is
//! hashed with its length, so different part lists cannot collide.

use crate::{
    action::{Copy, MakeDirectory, Run},
    mode::ModeChange,
    mount::{CacheSharing, Mount, MountKind},
};
use sha2::{Digest, Sha256};
use std::fmt;

/// The version of the rules by which steps change files. Raise it whenever the same step gives another result,
/// so that the results of earlier releases are not reused.
const STEP_RULES_VERSION: u32 = 3;

/// The cache key of the file system after a step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key([u8; 32]);

/// A file that a step reads. Its path is relative to the source root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    pub path: Vec<u8>,
    /// Permission bits, including set-user-ID, set-group-ID and sticky.
    pub mode: u32,
    pub owner: (u32, u32),
    pub content: FileContent,
    /// The extended attributes for which [`FileEntry::keeps_attribute`] holds, sorted by name.
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

impl FileEntry {
    /// Returns whether builds copy the extended attribute `name`. Layers store no others.
    #[must_use]
    pub fn keeps_attribute(name: &[u8]) -> bool {
        name == b"security.capability" || name.starts_with(b"user.") && !name.starts_with(b"user.overlay.")
    }
}

/// The type and content of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileContent {
    Directory,
    /// A regular file with the SHA-256 of its content.
    File([u8; 32]),
    /// A symlink with its target.
    Link(Vec<u8>),
    /// A further name of the regular file that was listed earlier under this path.
    HardLink(Vec<u8>),
    Fifo,
    /// A device with its major and minor number.
    Device {
        is_block: bool,
        number: (u32, u32),
    },
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({self})")
    }
}

impl Key {
    /// Returns the key of an empty file system.
    #[must_use]
    pub fn scratch() -> Self {
        KeyHasher::new("scratch").finish()
    }

    /// Returns the key of an image's files, given a string that identifies its layers.
    #[must_use]
    pub fn image(chain_id: &str) -> Self {
        KeyHasher::new("image").text(chain_id).finish()
    }

    /// Returns the key of a list of files, whose order must depend only on their paths.
    #[must_use]
    pub fn files(files: &[FileEntry]) -> Self {
        let mut hasher = KeyHasher::new("files");
        for file in files {
            hasher.part(&file.path);
            hasher.number(file.mode).number(file.owner.0).number(file.owner.1);
            match &file.content {
                FileContent::Directory => hasher.text("directory"),
                FileContent::File(sha256) => hasher.text("file").part(sha256),
                FileContent::Link(target) => hasher.text("link").part(target),
                FileContent::HardLink(first) => hasher.text("hard link").part(first),
                FileContent::Fifo => hasher.text("fifo"),
                FileContent::Device { is_block, number } => {
                    let kind = if *is_block { "block" } else { "character" };
                    hasher.text(kind).number(number.0).number(number.1)
                }
            };
            for (name, value) in &file.attributes {
                // The empty part cannot be mistaken for the next file's path.
                hasher.text("").part(name).part(value);
            }
        }
        hasher.finish()
    }

    /// Returns the key of a whole build context, regardless of file order. A client and a node compare these
    /// keys to find out whether they have the same context.
    #[must_use]
    pub fn context(mut files: Vec<FileEntry>) -> Self {
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Self::files(&files)
    }

    /// Returns the key after a WORKDIR step.
    #[must_use]
    pub fn make_directory(&self, step: &MakeDirectory) -> Self {
        KeyHasher::with_parent(self, "directory")
            .text(&step.path)
            .text(&step.user)
            .finish()
    }

    /// Returns the key after a COPY or ADD step. `sources` is the key of the files that it reads, including
    /// downloads.
    #[must_use]
    pub fn copy(&self, step: &Copy, sources: &Self) -> Self {
        let mut hasher = KeyHasher::with_parent(self, if step.add { "add" } else { "copy" });
        hasher.part(&sources.0).text(&step.target).text(&step.chown);
        hasher.list(step.chmod.iter().map(ModeChange::text));
        hasher.list(step.sources.iter().map(String::as_str));
        hasher.list(step.urls.iter().chain(&step.checksum).map(String::as_str));
        hasher.list(
            step.files
                .iter()
                .flat_map(|file| [file.name.as_str(), &file.content]),
        );
        hasher.list(step.options.exclude.iter().map(String::as_str));
        hasher.text(&format!("{:?} {:?}", step.options.parents, step.options.unpack));
        for git in &step.repositories {
            hasher.text(&git.url).text(&git.reference).text(&git.directory);
            hasher.list(git.checksum.iter().map(String::as_str));
            hasher
                .number(git.keep_git_dir.into())
                .number(git.submodules.into());
        }
        hasher.finish()
    }

    /// Returns a key derived from this one and `extra`.
    #[must_use]
    pub fn with_extra(&self, extra: &str) -> Self {
        KeyHasher::with_parent(self, "described").text(extra).finish()
    }

    /// Returns the key after a RUN step. `binds` holds the keys of the sources of its bind and cache mounts, in order.
    #[must_use]
    pub fn run(&self, step: &Run, binds: &[Self]) -> Self {
        let mut hasher = KeyHasher::with_parent(self, "run");
        hasher.list(step.arguments.iter().map(String::as_str));
        hasher.list(
            step.script
                .iter()
                .flat_map(|script| [script.name.as_str(), &script.content]),
        );
        hasher.list(
            step.environment
                .iter()
                .flat_map(|(name, value)| [name.as_str(), value]),
        );
        hasher.text(&step.user).text(&step.directory).text(&step.network);
        hasher.list(
            step.hosts
                .iter()
                .flat_map(|(name, address)| [name.as_str(), address]),
        );
        for mount in &step.mounts {
            hasher.mount(mount);
        }
        for bind in binds {
            hasher.part(&bind.0);
        }
        hasher.finish()
    }
}

struct KeyHasher(Sha256);

impl KeyHasher {
    fn new(kind: &str) -> Self {
        let mut hasher = Self(Sha256::new());
        hasher.text("shoal-build-1").text(kind);
        hasher
    }

    fn with_parent(parent: &Key, kind: &str) -> Self {
        let mut hasher = Self::new(kind);
        hasher.number(STEP_RULES_VERSION).part(&parent.0);
        hasher
    }

    fn part(&mut self, bytes: &[u8]) -> &mut Self {
        self.0.update((bytes.len() as u64).to_be_bytes());
        self.0.update(bytes);
        self
    }

    fn text(&mut self, text: &str) -> &mut Self {
        self.part(text.as_bytes())
    }

    fn number(&mut self, number: u32) -> &mut Self {
        self.part(&number.to_be_bytes())
    }

    fn list<'a>(&mut self, texts: impl Iterator<Item = &'a str>) {
        let texts: Vec<&str> = texts.collect();
        self.part(&(texts.len() as u64).to_be_bytes());
        for text in texts {
            self.text(text);
        }
    }

    /// Hashes a mount. Caches and secrets contribute only their IDs, not their contents.
    fn mount(&mut self, mount: &Mount) {
        self.text(&mount.target).number(u32::from(mount.read_only));
        match &mount.kind {
            MountKind::Bind { source, .. } => self.text("bind").text(source),
            MountKind::Cache { id, sharing, .. } => self.text("cache").text(id).number(match sharing {
                CacheSharing::Shared => 0,
                CacheSharing::Private => 1,
                CacheSharing::Locked => 2,
            }),
            MountKind::Tmpfs { .. } => self.text("tmpfs"),
            MountKind::Secret { id, env, .. } => {
                self.text("secret").text(id).text(env.as_deref().unwrap_or(""))
            }
        };
    }

    fn finish(&mut self) -> Key {
        Key(std::mem::take(&mut self.0).finalize().into())
    }
}
