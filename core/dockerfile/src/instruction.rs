//! Parsed instructions, before variable expansion.

use crate::{heredoc::Heredoc, settings::HealthCheck};

/// A FROM and the instructions that follow it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stage {
    pub(crate) line: u32,
    /// The FROM instruction as written.
    pub(crate) text: String,
    /// The `AS` name, in lowercase.
    pub(crate) name: Option<String>,
    /// An image or an earlier stage. May contain variables.
    pub(crate) base: String,
    pub(crate) platform: Option<String>,
    pub(crate) instructions: Vec<LocatedInstruction>,
}

/// An instruction with its line and source text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocatedInstruction {
    pub(crate) line: u32,
    /// The source text, with continuation lines joined.
    pub(crate) text: String,
    pub(crate) instruction: Instruction,
    /// The error to report on evaluation if the instruction is valid but unsupported.
    pub(crate) unsupported: Option<String>,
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

/// A command in exec form or shell form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Exec(Vec<String>),
    Shell(String),
}

/// A COPY or ADD instruction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopySpec {
    /// Whether this is ADD, which unpacks archives and fetches URLs.
    pub(crate) add: bool,
    /// A stage name or index, or an image.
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
    /// `none` or `host`. `None` is the default network.
    pub(crate) network: Option<String>,
}

/// An unexpanded `--mount` value. `from` is extracted early because stage planning needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MountSpec {
    pub(crate) text: String,
    pub(crate) from: Option<String>,
}
