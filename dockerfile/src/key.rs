//! Keys of the build cache: the same key, the same files.
//!
//! A key covers the step's parent and all that the step's result depends on, and no time: a file that was only touched
//! is the same file. Every part is hashed with its length, so that no two lists of parts look alike.

use crate::{
    action::{Copy, CopyOptions, MakeDirectory, Run},
    mode::ModeChange,
    mount::{CacheSharing, Mount, MountKind},
};
use sha2::{Digest, Sha256};
use std::fmt;

/// What stands for the files after a step.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key([u8; 32]);

/// A file that a step reads, from the root of its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FileEntry {
    pub path: Vec<u8>,
    /// Permission bits with set-user-ID, set-group-ID and sticky.
    pub mode: u32,
    pub owner: (u32, u32),
    pub content: FileContent,
}

/// What kind of file it is, with its content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FileContent {
    Directory,
    /// SHA-256 of its bytes.
    File([u8; 32]),
    /// Where it leads.
    Link(Vec<u8>),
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
    /// No files.
    #[must_use]
    pub fn scratch() -> Self {
        Parts::new("scratch").key()
    }

    /// The files of an image, by the digest of its topmost layer with all below.
    #[must_use]
    pub fn image(chain_id: &str) -> Self {
        Parts::new("image").text(chain_id).key()
    }

    /// The files that a step reads, in an order that depends on their paths alone.
    #[must_use]
    pub fn files(files: &[FileEntry]) -> Self {
        let mut parts = Parts::new("files");
        for file in files {
            parts.part(&file.path);
            parts.number(file.mode).number(file.owner.0).number(file.owner.1);
            match &file.content {
                FileContent::Directory => parts.text("directory"),
                FileContent::File(sha256) => parts.text("file").part(sha256),
                FileContent::Link(target) => parts.text("link").part(target),
            };
        }
        parts.key()
    }

    /// All files of a context, in whatever order they were found: by this a client and a node mean the same ones.
    #[must_use]
    pub fn context(mut files: Vec<FileEntry>) -> Self {
        files.sort_by(|a, b| a.path.cmp(&b.path));
        Self::files(&files)
    }

    /// WORKDIR on top of these files.
    #[must_use]
    pub fn make_directory(&self, step: &MakeDirectory) -> Self {
        Parts::after(self, "directory")
            .text(&step.path)
            .text(&step.user)
            .key()
    }

    /// COPY or ADD on top of these files; `sources` is the key of the files that it reads, URLs included.
    #[must_use]
    pub fn copy(&self, step: &Copy, sources: &Self) -> Self {
        let mut parts = Parts::after(self, if step.add { "add" } else { "copy" });
        parts.part(&sources.0).text(&step.target).text(&step.chown);
        parts.list(step.chmod.iter().map(ModeChange::text));
        parts.list(step.sources.iter().map(String::as_str));
        parts.list(step.urls.iter().chain(&step.checksum).map(String::as_str));
        parts.list(
            step.files
                .iter()
                .flat_map(|file| [file.name.as_str(), &file.content]),
        );
        // Steps without them keep the keys that they had in earlier releases.
        if step.options != CopyOptions::default() {
            parts.list(step.options.exclude.iter().map(String::as_str));
            parts.text(&format!("{:?} {:?}", step.options.parents, step.options.unpack));
        }
        for git in &step.repositories {
            parts.text(&git.url).text(&git.reference).text(&git.directory);
            parts.list(git.checksum.iter().map(String::as_str));
            parts
                .number(git.keep_git_dir.into())
                .number(git.submodules.into());
        }
        parts.key()
    }

    /// These files with what else is said of them.
    #[must_use]
    pub fn described(&self, words: &str) -> Self {
        Parts::after(self, "described").text(words).key()
    }

    /// RUN on top of these files; `binds` are the keys of the files of its binds, in the order of its mounts.
    #[must_use]
    pub fn run(&self, step: &Run, binds: &[Self]) -> Self {
        let mut parts = Parts::after(self, "run");
        parts.list(step.arguments.iter().map(String::as_str));
        parts.list(
            step.script
                .iter()
                .flat_map(|script| [script.name.as_str(), &script.content]),
        );
        parts.list(
            step.environment
                .iter()
                .flat_map(|(name, value)| [name.as_str(), value]),
        );
        parts.text(&step.user).text(&step.directory).text(&step.network);
        parts.list(
            step.hosts
                .iter()
                .flat_map(|(name, address)| [name.as_str(), address]),
        );
        for mount in &step.mounts {
            parts.mount(mount);
        }
        for bind in binds {
            parts.part(&bind.0);
        }
        parts.key()
    }
}

struct Parts(Sha256);

impl Parts {
    fn new(kind: &str) -> Self {
        let mut parts = Self(Sha256::new());
        parts.text("shoal-build-1").text(kind);
        parts
    }

    fn after(parent: &Key, kind: &str) -> Self {
        let mut parts = Self::new(kind);
        parts.part(&parent.0);
        parts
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

    /// Caches and secrets count by their ids: their contents change nothing that is kept.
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

    fn key(&mut self) -> Key {
        Key(std::mem::take(&mut self.0).finalize().into())
    }
}
