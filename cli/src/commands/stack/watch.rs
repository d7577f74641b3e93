//! `shoal up --watch`: copies changed files into containers, or deploys again.
//!
//! A new task starts from the image, so it receives all files that have changed since the command began.

mod files;

use super::Client;
use crate::{
    commands::service::{WaitArgs, force_update},
    commands::{
        NodeArg,
        cp::upload,
        resolve::ContainerResolver,
        service::{get_service, list_tasks},
    },
    failure::{Exit, report},
    output::{note, note_line},
};
use anyhow::{Result, anyhow, ensure};
use files::WatchedFiles;
use shoal_api::v1;
use shoal_compose::{Loaded, WatchAction, WatchRule};
use shoal_core::model::{Hook, TaskId, TaskState};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

const MIN_INTERVAL: Duration = Duration::from_millis(250);
/// Listing a large tree takes at most this fraction of the time.
const IDLE_FACTOR: u32 = 10;
/// Keeps the command line of `rm` short.
const REMOVALS_PER_COMMAND: usize = 100;

pub(super) struct Watcher(Vec<ActiveRule>);

struct ActiveRule {
    rule: WatchRule,
    /// The service's full name.
    service: String,
    files: WatchedFiles,
    /// The paths that may differ from the image.
    changed: BTreeSet<PathBuf>,
    /// The tasks that have all of them.
    synced: BTreeSet<TaskId>,
    /// The tasks whose copy has failed. The next change retries it.
    failed: BTreeSet<TaskId>,
}

impl Watcher {
    pub(super) fn new(loaded: &Loaded, stack: &str) -> Result<Self> {
        ensure!(
            !loaded.watch.is_empty(),
            "no service has `develop.watch`: add it, or omit --watch"
        );
        let rules = loaded.watch.iter().map(|rule| {
            let build = loaded.builds.get(&rule.service);
            ensure!(build.is_some() || matches!(rule.action, WatchAction::Sync | WatchAction::Restart), "service {} has no `build`, and a restart discards copied files: mount {} and use `action: restart`", rule.service, rule.path);
            let files = WatchedFiles::new(rule, build.filter(|_| rule.action != WatchAction::Restart))?;
            let changed = if rule.initial_sync { files.all() } else { BTreeSet::new() };
            Ok(ActiveRule { rule: rule.clone(), service: format!("{stack}_{}", rule.service), files, changed, synced: BTreeSet::new(), failed: BTreeSet::new() })
        });
        rules.collect::<Result<_>>().map(Self)
    }

    pub(super) async fn run(
        mut self,
        client: &Client,
        mut deploy: impl AsyncFnMut() -> Result<()>,
    ) -> Result<()> {
        loop {
            let start = Instant::now();
            let changes = self
                .0
                .iter_mut()
                .map(|it| it.files.take_changes())
                .collect::<Result<Vec<_>>>()?;
            let (pause, mut replaced) = (MIN_INTERVAL.max(start.elapsed() * IDLE_FACTOR), BTreeMap::new());
            for (it, changes) in self.0.iter_mut().zip(changes) {
                if it.rule.action == WatchAction::Sync {
                    it.sync(client, changes).await?;
                } else if !changes.is_empty() {
                    *replaced.entry(it.service.clone()).or_default() |=
                        it.rule.action == WatchAction::Restart;
                }
            }
            if !replaced.is_empty() {
                tolerate(redeploy(client, replaced, &mut deploy).await)?;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Prints a failure that the next edit may correct. A signal ends the command.
fn tolerate(result: Result<()>) -> Result<()> {
    match result {
        Err(error) if error.downcast_ref().is_none_or(|it: &Exit| it.0 < 128) => {
            report(&error).0.iter().for_each(|it| note(it));
            note_line("Waiting for the next change.");
            Ok(())
        }
        result => result,
    }
}

/// `services` has, for each name, whether it restarts even if nothing in it has changed.
async fn redeploy(
    client: &Client,
    services: BTreeMap<String, bool>,
    deploy: &mut impl AsyncFnMut() -> Result<()>,
) -> Result<()> {
    let (connection, mut revisions) = (client.connect().await?, Vec::new());
    for name in services.keys() {
        revisions.push(get_service(&connection, name).await?.revision);
    }
    deploy().await?;
    for ((name, restarts), revision) in services.iter().zip(revisions) {
        match get_service(&connection, name).await?.revision == revision {
            true if *restarts => force_update(client, name, WaitArgs::default()).await?,
            true => note_line(&format!(
                "shoal: warning: {name} is unchanged; check that its Dockerfile copies the watched files"
            )),
            false => {}
        }
    }
    Ok(())
}

impl ActiveRule {
    async fn sync(&mut self, client: &Client, changes: BTreeSet<PathBuf>) -> Result<()> {
        self.changed.extend(changes.iter().cloned());
        self.failed.retain(|_| changes.is_empty());
        if self.changed.is_empty() {
            return Ok(());
        }
        let request = v1::ListTasksRequest {
            service: self.service.clone(),
            current_only: true,
            ..Default::default()
        };
        let tasks = list_tasks(&client.connect().await?, request).await?;
        let synced = std::mem::take(&mut self.synced);
        for task in tasks
            .iter()
            .map(|it| &it.task)
            .filter(|it| matches!(it.status.state, TaskState::Starting | TaskState::Running))
        {
            if !self.failed.contains(&task.id) {
                let result = self
                    .copy(
                        client,
                        task.id.as_str(),
                        if synced.contains(&task.id) {
                            &changes
                        } else {
                            &self.changed
                        },
                    )
                    .await;
                if result.is_ok() {
                    &mut self.synced
                } else {
                    &mut self.failed
                }
                .insert(task.id.clone());
                tolerate(result)?;
            }
        }
        // The previous edit may have ended the program.
        if tasks.is_empty() && !changes.is_empty() {
            let wait = WaitArgs {
                detach: true,
                quiet: false,
            };
            tolerate(force_update(client, &self.service, wait).await)?;
        }
        Ok(())
    }

    async fn copy(&self, client: &Client, task: &str, paths: &BTreeSet<PathBuf>) -> Result<()> {
        if paths.is_empty() {
            return Ok(());
        }
        let container = ContainerResolver::new(client, NodeArg::default())
            .await?
            .resolve(task)
            .await?;
        let is_dir = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
        let (mut present, mut removed) = (Vec::new(), Vec::new());
        // A folder that is removed or replaced takes its files with it.
        for path in paths
            .iter()
            .filter(|it| it.ancestors().skip(1).all(|it| !paths.contains(it) || is_dir(it)))
        {
            let target = self.target(path);
            if path.symlink_metadata().is_err() {
                removed.push(target);
            } else if !is_dir(path)
                || self.files.was_link(path)
                || !upload::is_directory(&container, &target.to_string_lossy()).await
            {
                // An existing folder stays, since it may be a link of the image.
                present.push((path.clone(), target));
            }
        }
        upload::sync(&container, present).await?;
        for chunk in removed.chunks(REMOVALS_PER_COMMAND) {
            let command = ["rm", "-rf"]
                .map(str::to_owned)
                .into_iter()
                .chain(chunk.iter().map(|it| it.display().to_string()))
                .collect();
            exec(
                client,
                task,
                &Hook {
                    command,
                    user: Some("0".to_owned()),
                    ..Hook::default()
                },
            )
            .await?;
        }
        note_line(&format!(
            "Synced {} changed paths to {}",
            paths.len(),
            self.service
        ));
        match &self.rule.exec {
            Some(hook) => exec(client, task, hook).await,
            None => Ok(()),
        }
    }

    fn target(&self, path: &Path) -> PathBuf {
        let (target, root) = (&self.rule.target, Path::new(&self.rule.path));
        let base = root
            .parent()
            .filter(|_| path == root && target.ends_with('/'))
            .unwrap_or(root);
        Path::new(target)
            .iter()
            .chain(path.iter().skip(base.iter().count()))
            .collect()
    }
}

async fn exec(client: &Client, task: &str, hook: &Hook) -> Result<()> {
    let result = crate::commands::exec::run_hook(client, task, hook).await;
    result.map_err(|error| anyhow!("{:?} has failed in the container: {error:#}", hook.command))
}
