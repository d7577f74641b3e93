//! ADD of git repositories, fetched by the node's `git` program into a directory of their own.
//!
//! Git gets none of the node's settings, keys or passwords, and speaks only HTTP and its own protocol, also for submodules.
//! Each build asks the server which commit a branch or tag is; files are fetched only for a step that is not cached.

use crate::{
    build::chain,
    copy::{self, Copying},
    stage::StageBuilder,
    tree,
};
use shoal_agent_runtime::building::WorkDirectory;
use shoal_dockerfile::{Copy, CopyOptions, Repository, Source};
use std::{
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};

/// Enough for one commit of a very large repository on a slow line. Stalled HTTP transfers end after a minute.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30 * 60);

/// What git gets of the daemon's environment: the way to servers and to its own helpers.
const INHERITED: [&str; 9] = [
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

const SETTINGS: [(&str, &str); 6] = [
    ("GIT_CONFIG_NOSYSTEM", "1"),
    ("GIT_ALLOW_PROTOCOL", "http:https:git"),
    ("GIT_TERMINAL_PROMPT", "0"),
    ("GIT_HTTP_LOW_SPEED_LIMIT", "1"),
    ("GIT_HTTP_LOW_SPEED_TIME", "60"),
    ("LC_ALL", "C"),
];

/// Files get git's usual modes whatever the daemon's mask is; reflogs would put the node's name into an image.
const RUN_GIT: &str = r#"umask 022; exec git -c core.logAllRefUpdates=false -c maintenance.auto=false "$@""#;

/// The shell's exit code for a program that it does not find.
const NOT_FOUND: i32 = 127;

/// The files of one commit; gone with the value.
#[derive(Debug)]
pub(crate) struct Checkout {
    directory: WorkDirectory,
    repository: Repository,
}

impl StageBuilder<'_> {
    /// Gives each repository of the step the id that its reference has at the moment, which the step's key includes.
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
            let said = format!("fetching {}#{}", repository.public_url(), repository.reference);
            self.builder.say(said).await;
            let directory = self.git_directory()?;
            Git::start(directory.path(), repository)?.check_out().await?;
            checkouts.push(Checkout {
                directory,
                repository: repository.clone(),
            });
        }
        Ok(checkouts)
    }

    fn git_directory(&self) -> Result<WorkDirectory, String> {
        let directory = self.builder.runtime.images().work_directory();
        directory.map_err(|error| chain(&error))
    }
}

impl Checkout {
    /// Copies the files as another step does a directory of the context. Blocks.
    pub(crate) fn copy(&self, copying: &Copying<'_>) -> Result<(), String> {
        let (repository, root) = (&self.repository, self.directory.path());
        let source = tree::open_root(root)?;
        if tree::open_directory(&source, Path::new(&repository.directory)).is_err() {
            let url = repository.public_url();
            return Err(format!("{url} has no directory {}", repository.directory));
        }
        let mut exclude = copying.step.options.exclude.clone();
        if !repository.keep_git_dir {
            let removed = std::fs::remove_dir_all(root.join(".git"));
            removed.map_err(|error| format!("cannot remove the .git directory: {error}"))?;
            // Each submodule has a file of this name.
            exclude.push("**/.git".to_owned());
        }
        let step = Copy {
            from: Source::Context,
            sources: vec![copy::literal(&repository.directory)],
            files: Vec::new(),
            options: CopyOptions::default(),
            ..copying.step.clone()
        };
        copy::copy(&Copying {
            source: &source,
            step: &step,
            exclude: &copy::excluded(&exclude)?,
            ..*copying
        })
    }
}

/// Runs git for one repository.
struct Git<'a> {
    directory: PathBuf,
    repository: &'a Repository,
    /// Leads the process group of git and its helpers, and kills it when its input closes: when this value is dropped, or the
    /// daemon dies.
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

    /// The id that the reference has on the server.
    async fn resolve(&self) -> Result<String, String> {
        let Repository { url, reference, .. } = self.repository;
        // Without a repository of its own, git would read the settings of one further up.
        self.run(&["init", "--quiet", "--template="]).await?;
        let listed = self.run(&["ls-remote", "--", url, reference]).await?;
        // In the order in which `git fetch` tries them.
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

    /// Leaves a `.git` directory that knows its tag and holds no password.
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
        // Submodules with relative addresses have inherited the password.
        self.run(&["submodule", "--quiet", "sync", "--recursive"]).await?;
        // The index has the times and inodes of this checkout, which would make each build another image.
        for file in ["FETCH_HEAD", "index"] {
            std::fs::remove_file(git_dir.join(file)).map_err(failed)?;
        }
        self.run(&["read-tree", "HEAD"]).await.map(drop)
    }

    /// Returns the standard output of a command that succeeded.
    async fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let url = self.repository.public_url();
        let group = self.watchdog.id().and_then(|id| i32::try_from(id).ok());
        let inherited = INHERITED
            .iter()
            .filter_map(|name| Some((name, std::env::var_os(name)?)));
        let running = Command::new("/bin/sh")
            .args(["-c", RUN_GIT, "git"])
            .args(arguments)
            .current_dir(&self.directory)
            .env_clear()
            .envs(inherited)
            .envs(SETTINGS)
            // Curl would find `.netrc` in the account's home otherwise.
            .env("HOME", "/nonexistent")
            .process_group(group.unwrap_or(0))
            .stdin(Stdio::null())
            .kill_on_drop(true)
            .output();
        let output = tokio::time::timeout(COMMAND_TIMEOUT, running).await;
        let minutes = COMMAND_TIMEOUT.as_secs() / 60;
        let output = output.map_err(|_late| format!("cannot fetch {url} within {minutes} minutes"))?;
        let output = output.map_err(|error| format!("cannot run git for {url}: {error}"))?;
        match output.status.code() {
            Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            Some(NOT_FOUND) => Err(format!(
                "ADD of {url} needs the program git; install it on this node"
            )),
            _ => {
                let said = String::from_utf8_lossy(&output.stderr);
                let said = said.trim().replace(&self.repository.url, &url);
                Err(format!("cannot fetch {url}: {said}"))
            }
        }
    }
}
