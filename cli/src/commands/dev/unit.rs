//! `shoal dev install` and `uninstall`: a systemd user unit that starts the rootless cluster at every login.

use super::{DevDirs, daemon, find_shoald, up};
use crate::{connect::dev_dirs::ordinary_user, failure::hinted, output::note};
use anyhow::{Context, Result, ensure};
use std::{env, ffi::OsStr, fs, path::PathBuf, process::Command};

/// The daemon orders its scope before the unit of this name.
const NAME: &str = "shoal-dev.service";

pub(super) async fn install(args: &up::DaemonArgs) -> Result<()> {
    let file = unit_file()?;
    let dirs = args.folders.resolve()?;
    let text = unit_text(find_shoald()?.as_os_str(), &dirs, &args.flags())?;
    systemctl(&["show-environment"]).map_err(|error| {
        hinted(
            error.to_string(),
            "A user unit needs a systemd login session. Without one, use `shoal dev up --detach`.",
        )
    })?;
    let written = fs::create_dir_all(file.with_file_name("")).and_then(|()| fs::write(&file, text));
    written.with_context(|| format!("cannot write {}", file.display()))?;
    systemctl(&["daemon-reload"])?;
    systemctl(&["stop", NAME])?;
    // The unit's daemon adopts the containers of one that was started by hand.
    if let Some(pid) = daemon::running_pid(&dirs) {
        daemon::terminate(pid).await?;
    }
    start()?;
    up::wait_until_ready(&dirs, None).await?;
    systemctl(&["enable", NAME])?;
    note(&format!(
        "The cluster is up, and {NAME} starts it at every login. To keep it running while you are logged out, run \
         `loginctl enable-linger`."
    ));
    Ok(())
}

pub(super) fn uninstall() -> Result<()> {
    let file = unit_file()?;
    if !file.exists() {
        note("No unit is installed.");
        return Ok(());
    }
    systemctl(&["disable", NAME])?;
    fs::remove_file(&file).with_context(|| format!("cannot remove {}", file.display()))?;
    systemctl(&["daemon-reload"])?;
    note("The unit is removed. A running cluster stays up until `shoal dev down`.");
    Ok(())
}

/// Starts the unit if it is installed for these directories, and returns whether it is.
pub(super) fn start_if_installed(dirs: &DevDirs) -> Result<bool> {
    let text = unit_file().ok().and_then(|file| fs::read_to_string(file).ok());
    let is_installed = text
        .zip(dir_flags(dirs).ok())
        .is_some_and(|(text, flags)| text.contains(&flags));
    if is_installed {
        start()?;
    }
    Ok(is_installed)
}

fn start() -> Result<()> {
    systemctl(&["start", NAME]).map_err(|error| {
        let mut log = Command::new("journalctl");
        let log = log
            .args([
                "--user",
                "--identifier=shoald",
                "--lines=3",
                "--output=cat",
                "--quiet",
            ])
            .output();
        hinted(
            error.to_string(),
            log.map(|log| String::from_utf8_lossy(&log.stdout).trim().to_owned())
                .unwrap_or_default(),
        )
    })
}

fn unit_file() -> Result<PathBuf> {
    if ordinary_user().is_none() {
        return Err(hinted(
            "the unit is for the rootless cluster of an ordinary user on Linux",
            "Run the command without sudo. A server uses shoald.service.",
        ));
    }
    let config = env::var_os("XDG_CONFIG_HOME")
        .map(PathBuf::from)
        .filter(|dir| dir.is_absolute());
    let config = config.or_else(|| Some(env::home_dir()?.join(".config")));
    Ok(config
        .context("cannot find your home directory: set HOME")?
        .join("systemd/user")
        .join(NAME))
}

fn unit_text(program: &OsStr, dirs: &DevDirs, flags: &[String]) -> Result<String> {
    let program = quote(program)?;
    let dirs = dir_flags(dirs)?;
    let flags: Result<Vec<_>> = flags.iter().map(|flag| quote(flag.as_ref())).collect();
    let flags = flags?.join(" ");
    Ok(format!(
        r#"# Written by `shoal dev install`.
[Unit]
Description=Shoal's rootless cluster

[Service]
Type=notify
SyslogIdentifier=shoald
ExecStart=:{program} --dev {dirs} {flags}
Restart=on-failure
RestartSec=1
TimeoutStartSec=15min
# Containers outlive a restart of the daemon. At logout or shutdown, they are stopped as their services specify.
KillMode=process
ExecStopPost=:/bin/sh -c '[ "$(systemctl --user is-system-running)" != stopping ] || exec "$@"' sh {program} --dev down {dirs}
TimeoutStopSec=30min

[Install]
WantedBy=default.target
"#
    ))
}

fn dir_flags(dirs: &DevDirs) -> Result<String> {
    Ok(format!(
        "--state-dir {} --run-dir {}",
        quote(dirs.state_dir.as_ref())?,
        quote(dirs.run_dir.as_ref())?
    ))
}

/// Quotes a word of a command line as systemd.syntax(7) describes. The command's prefix `:` leaves `$` alone.
fn quote(word: &OsStr) -> Result<String> {
    let text = word.to_str().filter(|text| !text.contains(char::is_control));
    let text = text.with_context(|| {
        format!(
            "expected UTF-8 without control characters for a unit file, found {:?}",
            word.to_string_lossy()
        )
    })?;
    Ok(format!(
        "\"{}\"",
        text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")
    ))
}

fn systemctl(args: &[&str]) -> Result<()> {
    let output = Command::new("systemctl").arg("--user").args(args).output();
    let output = output.context("cannot run systemctl")?;
    let printed = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "`systemctl --user {}` failed: {}",
        args.join(" "),
        printed.trim()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_stay_text_in_the_unit() {
        let dirs = |state: &str| DevDirs {
            state_dir: state.into(),
            run_dir: "/run/user/7/shoal-dev".into(),
        };
        let text = unit_text(
            "/my bin/shoald".as_ref(),
            &dirs(r#"/home/100% "a\b"/$x"#),
            &["--a=b c".to_owned()],
        )
        .unwrap();
        let expected = r#"ExecStart=:"/my bin/shoald" --dev --state-dir "/home/100%% \"a\\b\"/$x" --run-dir "/run/user/7/shoal-dev" "--a=b c""#;
        assert!(text.lines().any(|line| line == expected), "{text}");
        unit_text("shoald".as_ref(), &dirs("/a\nExecStart=b"), &[]).unwrap_err();
    }
}
