//! What a step does to files, for the builder to carry out.
//!
//! Plain values: everything in them is expanded, joined and checked.

use crate::{mode::ModeChange, mount::Mount, plan::Source, repository::Repository};

/// One instruction, ready to be carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub line: u32,
    /// As it stands in the file.
    pub text: String,
    /// For the image's history.
    pub created_by: String,
    pub action: Action,
}

/// What a step does to files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Nothing: only settings changed.
    Configure,
    MakeDirectory(MakeDirectory),
    Copy(Copy),
    Run(Run),
}

/// WORKDIR: a directory that may exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MakeDirectory {
    /// Absolute and clean.
    pub path: String,
    /// Its owner, as USER has it.
    pub user: String,
}

/// COPY or ADD.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// ADD: archives are unpacked.
    pub add: bool,
    pub from: Source,
    /// Patterns of paths from the root of `from`, without a slash in front; empty for the root itself.
    pub sources: Vec<String>,
    pub urls: Vec<String>,
    /// What the file behind the URL must have: `sha256:…`.
    pub checksum: Option<String>,
    pub repositories: Vec<Repository>,
    /// Files that stand in the Dockerfile.
    pub files: Vec<AddedFile>,
    /// Absolute and clean; a slash at its end says that it is a directory.
    pub target: String,
    /// `user[:group]`, names or numbers; empty for root.
    pub chown: String,
    pub chmod: Option<ModeChange>,
    pub options: CopyOptions,
}

/// Which files of its sources a COPY or ADD takes, and how much of their paths.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyOptions {
    /// Lines of an ignore file, from the directory that is copied, or the one of a file.
    pub exclude: Vec<String>,
    /// Of each source, how many of its leading directories the target does not get; absent where it gets none.
    pub parents: Option<Vec<usize>>,
    /// ADD: whether archives are unpacked. Absent: those that were not fetched.
    pub unpack: Option<bool>,
}

/// A file whose content stands in the Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedFile {
    pub name: String,
    pub content: String,
}

/// RUN.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub arguments: Vec<String>,
    /// Shown to the program as an executable file of the directory [`Script::DIRECTORY`].
    pub script: Option<Script>,
    /// Names and values, sorted.
    pub environment: Vec<(String, String)>,
    /// Further variables, which no image and no cache key depends on.
    pub proxies: Vec<(String, String)>,
    /// `user[:group]`; empty for root.
    pub user: String,
    /// Absolute.
    pub directory: String,
    pub mounts: Vec<Mount>,
    /// `none`, `host`, or empty for a network that reaches out.
    pub network: String,
    /// Further names with their addresses. The file says nothing of them: they are the builder's to add.
    pub hosts: Vec<(String, String)>,
}

/// A here-document that begins with `#!`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    pub name: String,
    pub content: String,
}

impl Script {
    pub const DIRECTORY: &str = "/dev/pipes";
}
