//! `shoal dev …`: a single-node cluster on this machine that needs no installation.
//!
//! `up` starts the `shoald` next to this program. `down` stops it and, unlike a crash, all its containers.
//! For a user other than root, the daemon enters a user namespace by itself.

mod daemon;
mod down;
mod unit;
mod up;

use super::Client;
use crate::{args::examples, connect::dev_dirs::DevDirs};
use anyhow::Result;
use std::{
    env,
    path::{Path, PathBuf},
};

pub(crate) use up::start_if_stopped;

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum DevCommand {
    /// Start the cluster, or resume it with its existing data
    #[command(after_help = examples::DEV_UP)]
    Up(up::UpArgs),
    /// Stop the cluster and all its containers
    #[command(after_help = examples::DEV_DOWN)]
    Down(down::DownArgs),
    /// Start your rootless cluster now and at every login, as a systemd user unit
    Install(up::DaemonArgs),
    /// Remove that unit; the cluster and its data stay
    Uninstall,
    /// Run the daemon in a new session
    #[command(hide = true)]
    Detached(daemon::DetachedArgs),
}

pub(crate) async fn run(client: &Client, command: DevCommand) -> Result<()> {
    match command {
        DevCommand::Up(args) => up::run(client, args).await,
        DevCommand::Down(args) => down::run(args).await,
        DevCommand::Install(args) => unit::install(&args).await,
        DevCommand::Uninstall => unit::uninstall(),
        DevCommand::Detached(args) => daemon::run_detached(&args),
    }
}

// The directories of the `dev` cluster.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct DirArgs {
    /// Directory for persistent data [default: ~/.local/share/shoal-dev, for root /var/lib/shoal-dev]
    #[arg(long, env = "SHOAL_STATE_DIR", value_name = "FOLDER")]
    state_dir: Option<PathBuf>,
    /// Directory for sockets [default: shoal-dev in the session's runtime directory, for root /run/shoal-dev]
    #[arg(long, env = "SHOAL_RUN_DIR", value_name = "FOLDER")]
    run_dir: Option<PathBuf>,
}

impl DirArgs {
    /// Returns the directories as absolute paths, since the daemon may have a different working directory.
    fn resolve(&self) -> Result<DevDirs> {
        let default = DevDirs::of_user().unwrap_or_else(DevDirs::of_root);
        Ok(DevDirs {
            state_dir: std::path::absolute(self.state_dir.as_ref().unwrap_or(&default.state_dir))?,
            run_dir: std::path::absolute(self.run_dir.as_ref().unwrap_or(&default.run_dir))?,
        })
    }
}

/// Finds `shoald` next to this program, or else on PATH.
fn find_shoald() -> Result<PathBuf> {
    let sibling = env::current_exe()
        .ok()
        .and_then(|exe| Some(exe.parent()?.join("shoald")));
    if let Some(found) = sibling.filter(|path| path.is_file()) {
        return Ok(found);
    }
    let path = env::var_os("PATH").unwrap_or_default();
    env::split_paths(&path)
        .map(|dir| dir.join("shoald"))
        .find(|candidate| candidate.is_file())
        .ok_or_else(|| {
            crate::failure::hinted(
                "cannot find shoald next to shoal or on PATH",
                "Install both (`make install`), or add the directory of shoald to PATH.",
            )
        })
}

/// Fails on a system that cannot run the daemon. Called before anything is started.
fn require_linux(command: &str) -> Result<()> {
    if cfg!(target_os = "linux") {
        return Ok(());
    }
    Err(crate::failure::hinted(
        format!("{command} needs Linux: the daemon runs on no other system"),
        "Connect to a cluster with `shoal context import`.",
    ))
}

/// Returns the last lines that the daemon logged after byte offset `from`, to explain a failed start.
fn log_tail(path: &Path, from: u64) -> String {
    const MAX_LINES: usize = 20;
    // The log may be large, so read only its end.
    const MAX_BYTES: u64 = 16 << 10;
    use std::io::{Read, Seek, SeekFrom};
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path).and_then(|mut file| {
        let length = file.metadata()?.len();
        file.seek(SeekFrom::Start(from.max(length.saturating_sub(MAX_BYTES))))?;
        file.take(MAX_BYTES).read_to_end(&mut bytes)
    });
    if let Err(error) = read {
        return format!("(no log: {error})");
    }
    let text = String::from_utf8_lossy(&bytes);
    // Omit the backtrace, which does not help users; it remains in the log.
    let lines: Vec<_> = text
        .lines()
        .take_while(|line| *line != "Stack backtrace:")
        .collect();
    lines[lines.len().saturating_sub(MAX_LINES)..].join("\n")
}
