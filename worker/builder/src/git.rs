//! Executes ADD of git repositories by running the node's `git` in a temporary directory.
//!
//! Git gets none of the node's configuration, keys or passwords, and may use only the HTTP(S) and git
//! protocols, also for submodules. Each build resolves the branch or tag at the server; files are fetched
//! only if the step is not cached.

use crate::{copy::CopyOperation, selection::escape_pattern, stage::StageBuilder, tree};
use shoal_dockerfile::{Copy, CopyOptions, Repository, Source};
use shoal_images::building::WorkDirectory;
use shoal_images::{error_chain, image::Images};
use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};

/// Timeout of one git command, enough to fetch a very large commit on a slow link. Stalled HTTP transfers
/// fail after a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// Environment variables passed from the daemon to git: `PATH` and the proxy settings.
const INHERITED_ENV: [&str; 9] = [
    "PATH",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "ALL_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "all_proxy",
    "no_proxy",
];

const GIT_ENV: [(&str, &str); 6] = [
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_ALLOW_PROTOCOL", "http:https:git"),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_HTTP_LOW_SPEED_LIMIT", "1"),
    ("GIT_HTTP_LOW_SPEED_TIME", "60"),
    ("LC_ALL", "C"),
];

/// Runs git with a fixed umask, so that file modes do not depend on the daemon's. Reflogs are disabled
/// because they would leak the node's name into the image.
const RUN_GIT: &str = r#"umask 022; exec git -c core.logAllRefUpdates=false -c maintenance.auto=false "$@""#;

/// The shell's exit code for "command not found".
const NOT_FOUND: i32 = 127;

/// A checkout of one commit. Removed on drop.
#[derive(Debug)]
pub(crate) struct Checkout {
    directory: WorkDirectory,
    repository: Repository,
}

impl StageBuilder<'_> {
    /// Resolves each repository's reference to its current object ID, which becomes part of the step's cache
    /// key.
    pub(crate) async fn pin_repositories(&self, step: &mut Copy) -> Result<(), String> {
        for repository in &mut step.repositories {
            if !repository.is_pinned() {
                let directory = self.git_directory()?;
                let id = Git::start(directory.path(), repository)?.resolve().await?;
                repository.checksum = Some(id);
            }
        }
        Ok(())
    }

    pub(crate) async fn check_out(&self, step: &Copy) -> Result<Vec<Checkout>, String> {
        let mut checkouts = Vec::new();
        for repository in &step.repositories {
            let status = format!("fetching {}#{}", repository.public_url(), repository.reference);
            self.builder.send_status(status).await;
            checkouts.push(Checkout::fetch(self.builder.runtime.images(), repository).await?);
        }
        Ok(checkouts)
    }

    fn git_directory(&self) -> Result<WorkDirectory, String> {
        let directory = self.builder.runtime.images().work_directory();
        directory.map_err(|error| error_chain(&error))
    }
}

impl Checkout {
    pub(crate) async fn fetch(images: &Images, repository: &Repository) -> Result<Self, String> {
        let directory = images.work_directory().map_err(|error| error_chain(&error))?;
        Git::start(directory.path(), repository)?.check_out().await?;
        Ok(Self {
            directory,
            repository: repository.clone(),
        })
    }

    /// Copies the checkout to the step's target. Blocks.
    pub(crate) fn copy(&self, operation: &CopyOperation<'_>) -> Result<(), String> {
        let repository = &self.repository;
        let root = self.directory.path();
        let source = tree::open_root(root)?;
        if tree::open_directory(&source, Path::new(&repository.directory)).is_err() {
            let url = repository.public_url();
            return Err(format!("{url} has no directory {}", repository.directory));
        }
        let mut exclude = operation.step.options.exclude.clone();
        if !repository.keep_git_dir {
            let removed = std::fs::remove_dir_all(root.join(".git"));
            removed.map_err(|error| format!("cannot remove the .git directory: {error}"))?;
            // Also exclude the `.git` file that each submodule has.
            exclude.push("**/.git".to_owned());
        }
        let step = Copy {
            from: Source::Context,
            sources: vec![escape_pattern(&repository.directory)],
            files: Vec::new(),
            options: CopyOptions {
                exclude,
                ..CopyOptions::default()
            },
            ..operation.step.clone()
        };
        let operation = CopyOperation {
            source: &source,
            step: &step,
            ..*operation
        };
        operation.execute()
    }
}

/// Runs git for one repository.
struct Git<'a> {
    directory: PathBuf,
    repository: &'a Repository,
    /// A shell that leads git's process group and kills the group when its stdin closes, that is, when this
    /// value is dropped or the daemon dies.
    watchdog: Child,
}

impl<'a> Git<'a> {
    fn start(directory: &Path, repository: &'a Repository) -> Result<Self, String> {
        let watchdog = Command::new("/bin/sh")
            .args(["-c", "read -r line; kill -s KILL 0"])
            .process_group(0)
            .stdin(Stdio::piped())
            .spawn();
        Ok(Self {
            directory: directory.to_owned(),
            repository,
            watchdog: watchdog.map_err(|error| format!("cannot run /bin/sh for git: {error}"))?,
        })
    }

    /// Returns the object ID of the reference on the server.
    async fn resolve(&self) -> Result<String, String> {
        let Repository { url, reference, .. } = self.repository;
        // Create a repository so that git does not read the configuration of one in a parent directory.
        self.run(&["init", "--quiet", "--template="]).await?;
        let listed = self.run(&["ls-remote", "--", url, reference]).await?;
        // Try the prefixes in the same order as `git fetch`.
        let id = ["", "refs/", "refs/tags/", "refs/heads/"]
            .iter()
            .find_map(|prefix| {
                let ending = format!("\t{prefix}{reference}");
                listed.lines().find_map(|line| line.strip_suffix(&ending))
            });
        id.map(str::to_owned).ok_or_else(|| {
            let url = self.repository.public_url();
            format!("{url} has no branch or tag {reference}; a commit is named by all 40 digits")
        })
    }

    async fn check_out(&self) -> Result<(), String> {
        let Repository { url, reference, .. } = self.repository;
        self.run(&["init", "--quiet", "--template="]).await?;
        self.run(&["remote", "add", "--", "origin", url]).await?;
        self.run(&[
            "fetch",
            "--quiet",
            "--depth=1",
            "--no-tags",
            "--",
            "origin",
            reference,
        ])
        .await?;
        self.verify().await?;
        self.run(&["checkout", "--quiet", "--detach", "FETCH_HEAD"])
            .await?;
        if self.repository.submodules && self.directory.join(".gitmodules").exists() {
            self.run(&[
                "submodule",
                "--quiet",
                "update",
                "--init",
                "--recursive",
                "--depth=1",
            ])
            .await?;
        }
        if self.repository.keep_git_dir {
            self.prepare_git_dir().await?;
        }
        Ok(())
    }

    async fn verify(&self) -> Result<(), String> {
        let Some(expected) = &self.repository.checksum else {
            return Ok(());
        };
        let ids = self
            .run(&["rev-parse", "FETCH_HEAD^{commit}", "FETCH_HEAD"])
            .await?;
        if ids.lines().any(|id| id.starts_with(expected)) {
            return Ok(());
        }
        Err(format!(
            "{} of {} is the commit {}, expected {expected}",
            self.repository.reference,
            self.repository.public_url(),
            ids.lines().next().unwrap_or_default()
        ))
    }

    /// Prepares `.git` for the image: adds the fetched tag and removes credentials.
    async fn prepare_git_dir(&self) -> Result<(), String> {
        let git_dir = self.directory.join(".git");
        let failed = |error| format!("cannot prepare the .git directory: {error}");
        let fetched = std::fs::read_to_string(git_dir.join("FETCH_HEAD")).map_err(failed)?;
        let tag = fetched
            .split_once("\ttag '")
            .and_then(|(_, rest)| rest.split_once("' of "));
        if let Some((tag, _)) = tag {
            self.run(&["update-ref", &format!("refs/tags/{tag}"), "FETCH_HEAD"])
                .await?;
        }
        let url = self.repository.public_url();
        self.run(&["remote", "set-url", "--", "origin", &url]).await?;
        // Update the submodules' URLs too: relative ones were derived from the URL that contained the
        // password.
        self.run(&["submodule", "--quiet", "sync", "--recursive"]).await?;
        // Rebuild the index below: it records this checkout's times and inodes, which would make the image
        // irreproducible.
        for file in ["FETCH_HEAD", "index"] {
            std::fs::remove_file(git_dir.join(file)).map_err(failed)?;
        }
        self.run(&["read-tree", "HEAD"]).await.map(drop)
    }

    /// Runs git and returns its standard output.
    async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let url = self.repository.public_url();
        let group = self.watchdog.id().and_then(|id| i32::try_from(id).ok());
        let inherited = INHERITED_ENV
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        let running = Command::new("/bin/sh")
            .args(["-c", RUN_GIT, "git"])
            .args(arguments)
            .current_dir(&self.directory)
            .env_clear()
            .envs(inherited)
            .envs(GIT_ENV)
            // Keep curl from reading the account's `.netrc`.
            .env("HOME", "/nonexistent")
            .process_group(group.unwrap_or(0))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(COMMAND_TIMEOUT, running).await;
        let minutes = COMMAND_TIMEOUT.as_secs() / 60;
        let output = output.map_err(|_elapsed| format!("cannot fetch {url} within {minutes} minutes"))?;
        let output = output.map_err(|error| format!("cannot run git for {url}: {error}"))?;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Some(NOT_FOUND) => Err(format!(
                "fetching {url} needs the program git; install it on this node"
            )),
            _ => {
                let stderr = String::from_utf8_lossy(&output.stderr);
                let stderr = stderr.trim().replace(&self.repository.url, &url);
                Err(format!("cannot fetch {url}: {stderr}"))
            }
        }
    }
}
