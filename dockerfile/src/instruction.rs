//! Instructions as values, before their variables are expanded.
//!
//! What is read here may still not be carried out: a step says so once a build needs it.

use crate::{heredoc::Heredoc, settings::HealthCheck};

/// A stage: FROM and what follows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stage {
    pub(crate) line: u32,
    /// Lowercase.
    pub(crate) name: Option<String>,
    /// An image or an earlier stage, with variables.
    pub(crate) base: String,
    pub(crate) platform: Option<String>,
    pub(crate) instructions: Vec<Numbered>,
}

/// An instruction with its place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Numbered {
    pub(crate) line: u32,
    /// As it stands in the file, its lines joined.
    pub(crate) text: String,
    pub(crate) instruction: Instruction,
    /// Why it is not carried out, though it is a right one.
    pub(crate) refusal: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Instruction {
    Arg(Vec<(String, Option<String>)>),
    Cmd(Command),
    Copy(CopySpec),
    Entrypoint(Command),
    Env(Vec<(String, String)>),
    Expose(Vec<String>),
    HealthCheck(HealthCheck),
    Label(Vec<(String, String)>),
    Maintainer(String),
    OnBuild(String),
    Run(RunSpec),
    Shell(Vec<String>),
    StopSignal(String),
    User(String),
    Volume(Vec<String>),
    WorkDir(String),
}

/// A program with its arguments, or a line for the shell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Exec(Vec<String>),
    Shell(String),
}

/// COPY and ADD.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopySpec {
    /// ADD: archives are unpacked and URLs fetched.
    pub(crate) add: bool,
    /// A stage's name or number, or an image.
    pub(crate) from: Option<String>,
    pub(crate) chown: String,
    pub(crate) chmod: String,
    pub(crate) checksum: String,
    pub(crate) exclude: Vec<String>,
    pub(crate) parents: bool,
    pub(crate) unpack: Option<bool>,
    pub(crate) keep_git_dir: bool,
    pub(crate) sources: Vec<String>,
    pub(crate) contents: Vec<Heredoc>,
    pub(crate) target: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RunSpec {
    pub(crate) command: Command,
    pub(crate) heredocs: Vec<Heredoc>,
    pub(crate) mounts: Vec<MountSpec>,
    /// Without a network of its own, or the host's.
    pub(crate) network: Option<String>,
}

/// `--mount`, as it is written; `from` is known before anything else.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountSpec {
    pub(crate) text: String,
    pub(crate) from: Option<String>,
}
