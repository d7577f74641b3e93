//! `shoal dev down`: stops the daemon, then all containers of its cluster.
//!
//! A stopped daemon leaves its containers running, as needed for upgrades. Cleanup is therefore a second
//! step, `shoald down`, which also works after a crash.

use super::{DevDirs, DirArgs, daemon, find_shoald, require_linux};
use crate::{
    connect::{dev_dirs::ordinary_user, local},
    failure::hinted,
    output::note,
};
use anyhow::{Context, Result};
use std::process::{Command, Stdio};

/// The environment variable that sets the daemon's log level.
const LOG_VAR: &str = "SHOAL_LOG";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DownArgs {
    /// Also remove all data of the cluster, including images, volumes and logs
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    folders: DirArgs,
}

pub(crate) async fn run(args: DownArgs) -> Result<()> {
    require_linux("shoal dev down")?;
    let dirs = args.folders.resolve()?;
    // The command must not act on another cluster than the one that the user's other commands reach.
    let is_default = args.folders.state_dir.is_none() && args.folders.run_dir.is_none();
    if is_default && ordinary_user().is_some() && local::cluster_socket().await == DevDirs::of_root().socket()
    {
        let mut hint = "Stop it with `sudo shoal dev down`.".to_owned();
        if args.purge && dirs.has_cluster() {
            hint += "\nYour stopped cluster without root is untouched. Once root's is down, this command removes yours.";
        }
        return Err(hinted("the running cluster belongs to root", hint));
    }
    tear_down(&dirs, args.purge, ProcessGroup::Terminal).await
}

/// The process group in which `shoald down` runs. It decides whether signals from the terminal reach it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessGroup {
    /// The terminal's foreground group: Ctrl-C interrupts the cleanup.
    Terminal,
    /// A new group. Used when Ctrl-C or a hangup triggered the cleanup, which such signals must not
    /// interrupt.
    Separate,
}

pub(super) async fn tear_down(dirs: &DevDirs, purge: bool, group: ProcessGroup) -> Result<()> {
    if !dirs.state_dir.exists() && !dirs.run_dir.exists() {
        note("There is no cluster to stop.");
        return Ok(());
    }
    if let Some(pid) = daemon::running_pid(dirs) {
        daemon::terminate(pid).await?;
    }
    let mut command = Command::new(find_shoald()?);
    // Pass `--dev`, as at startup, so that the settings of an installed daemon are ignored.
    command
        .args(["--dev", "down"])
        .arg("--state-dir")
        .arg(&dirs.state_dir)
        .arg("--run-dir")
        .arg(&dirs.run_dir)
        .stdin(Stdio::null());
    if purge {
        command.arg("--purge");
    }
    if group == ProcessGroup::Separate {
        set_new_process_group(&mut command);
    }
    // Show only problems, not each step.
    if std::env::var_os(LOG_VAR).is_none() {
        command.env(LOG_VAR, "warn");
    }
    let status = command.status().context("cannot run shoald down")?;
    if !status.success() {
        return Err(hinted(
            format!("the cleanup is incomplete ({status})"),
            "The output above lists what remains. Run `shoal dev down` again.",
        ));
    }
    note(if purge {
        "The cluster and its data are removed."
    } else {
        "The cluster is down. Its data is kept; --purge removes it."
    });
    if ordinary_user().is_some() && DevDirs::of_root().socket().exists() {
        note("Root's cluster still runs; `sudo shoal dev down` stops it.");
    }
    Ok(())
}

#[cfg(unix)]
fn set_new_process_group(command: &mut Command) {
    std::os::unix::process::CommandExt::process_group(command, 0);
}

#[cfg(not(unix))]
fn set_new_process_group(_command: &mut Command) {}
