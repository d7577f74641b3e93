//! The build steps that the builder executes. All values are expanded and validated.

use crate::{mode::ModeChange, mount::Mount, plan::Source, repository::Repository};

/// One evaluated instruction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub line: u32,
    /// The instruction as written in the Dockerfile.
    pub text: String,
    /// The entry for the image's history. ONBUILD has none.
    pub created_by: Option<String>,
    pub action: Action,
}

/// The effect of a step on the file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// No effect: the step only changes settings.
    Configure,
    MakeDirectory(MakeDirectory),
    Copy(Copy),
    Run(Run),
}

/// A WORKDIR step, which creates its directory if missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MakeDirectory {
    /// Absolute, normalised path.
    pub path: String,
    /// Owner of a new directory: the current USER.
    pub user: String,
}

/// A COPY or ADD step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Copy {
    /// Whether this is ADD, which unpacks archives.
    pub add: bool,
    pub from: Source,
    /// Path patterns relative to the root of `from`. An empty one is the root itself.
    pub sources: Vec<String>,
    pub urls: Vec<String>,
    /// Expected digest of the URL's content: `sha256:…`.
    pub checksum: Option<String>,
    pub repositories: Vec<Repository>,
    /// Inline files from here-documents.
    pub files: Vec<AddedFile>,
    /// Absolute, normalised path. A trailing slash marks a directory.
    pub target: String,
    /// `user[:group]`, names or numbers; empty for root.
    pub chown: String,
    pub chmod: Option<ModeChange>,
    pub options: CopyOptions,
}

impl Copy {
    /// Returns a COPY without flags of all files of `from` to the root.
    #[must_use]
    pub fn everything(from: Source) -> Self {
        Self {
            add: false,
            from,
            sources: vec![String::new()],
            urls: Vec::new(),
            checksum: None,
            repositories: Vec::new(),
            files: Vec::new(),
            target: "/".to_owned(),
            chown: String::new(),
            chmod: None,
            options: CopyOptions::default(),
        }
    }
}

/// The `--exclude`, `--parents` and `--unpack` options of COPY and ADD.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyOptions {
    /// Patterns in `.dockerignore` syntax, relative to the copied directory or to the parent of a copied
    /// file.
    pub exclude: Vec<String>,
    /// With `--parents`, the number of leading directories to strip from each source.
    pub parents: Option<Vec<usize>>,
    /// Whether ADD unpacks archives. By default, only those that were not downloaded.
    pub unpack: Option<bool>,
}

/// A file defined by a here-document.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddedFile {
    pub name: String,
    pub content: String,
}

/// A RUN step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Run {
    pub arguments: Vec<String>,
    /// A script to mount as an executable file in [`Script::DIRECTORY`].
    pub script: Option<Script>,
    /// Environment variables, sorted by name.
    pub environment: Vec<(String, String)>,
    /// Proxy variables, which are excluded from the image and the cache key.
    pub proxies: Vec<(String, String)>,
    /// `user[:group]`; empty for root.
    pub user: String,
    /// Absolute working directory.
    pub directory: String,
    pub mounts: Vec<Mount>,
    /// `none`, `host`, or empty for the default network with egress.
    pub network: String,
    /// Additional (host name, address) entries. Set by the builder, not by the Dockerfile.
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
