//! `shoal up --watch`: copies changed files into a service's containers, restarts it, or deploys it again.
//!
//! A new task may start from the image, so it receives all files that have changed since the command began.

mod files;

use super::{
    Client,
    compose::{
        containers::{ProjectState, State},
        lifecycle,
    },
    destination::Destination,
};
use crate::{
    commands::{NodeArg, cp::upload, resolve::ContainerResolver},
    failure::{Exit, report},
    output::{note, note_line},
};
use anyhow::{Result, anyhow, ensure};
use files::WatchedFiles;
use shoal_compose::{Loaded, WatchAction, WatchRule};
use shoal_core::model::{Hook, Slot, Task, TaskId};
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
    /// The replicas and revisions in which each path has been removed. Doing it again would delete the program's new files.
    removals: BTreeMap<PathBuf, BTreeSet<(Slot, u64)>>,
}

impl Watcher {
    /// Starts to watch the files of the named services, or of all.
    pub(super) fn new(loaded: &Loaded, stack: &str, names: &[String]) -> Result<Self> {
        let rules = loaded
            .watch
            .iter()
            .filter(|rule| names.is_empty() || names.contains(&rule.service));
        let rules = rules
            .map(|rule| ActiveRule::new(rule, loaded, stack))
            .collect::<Result<Vec<_>>>()?;
        ensure!(
            !rules.is_empty(),
            "no service has `develop.watch`: add it, or omit --watch"
        );
        Ok(Self(rules))
    }

    /// Applies the rules until a signal arrives. `rebuild` deploys the services with these names in the compose file.
    pub(super) async fn run(
        mut self,
        destination: &Destination,
        mut rebuild: impl AsyncFnMut(Vec<String>) -> Result<()>,
    ) -> Result<()> {
        loop {
            let start = Instant::now();
            let changes = self
                .0
                .iter_mut()
                .map(|rule| rule.files.take_changes())
                .collect::<Result<Vec<_>>>()?;
            let pause = MIN_INTERVAL.max(start.elapsed() * IDLE_FACTOR);
            let mut rebuilt = BTreeSet::new();
            for (active, changes) in self.0.iter_mut().zip(changes) {
                match active.rule.action {
                    WatchAction::Rebuild => {
                        rebuilt.extend((!changes.is_empty()).then(|| active.rule.service.clone()));
                    }
                    _ => drop(tolerate(active.apply(destination, changes).await)?),
                }
            }
            if !rebuilt.is_empty() {
                tolerate(rebuild_and_check(destination, rebuilt, &mut rebuild).await)?;
            }
            tokio::time::sleep(pause).await;
        }
    }
}

/// Prints a failure that the next edit may correct, and returns whether there was none. A signal ends the command.
pub(super) fn tolerate(result: Result<()>) -> Result<bool> {
    match result {
        Err(error) if error.downcast_ref().is_none_or(|it: &Exit| it.0 < 128) => {
            report(&error).0.iter().for_each(|it| note(it));
            note_line("Waiting for the next change.");
            Ok(false)
        }
        result => result.map(|()| true),
    }
}

async fn rebuild_and_check(
    destination: &Destination,
    names: BTreeSet<String>,
    rebuild: &mut impl AsyncFnMut(Vec<String>) -> Result<()>,
) -> Result<()> {
    let before = super::up::services_named(destination, &names).await?;
    rebuild(names.iter().cloned().collect()).await?;
    for new in super::up::services_named(destination, &names).await? {
        if before
            .iter()
            .any(|old| (&old.id, old.revision) == (&new.id, new.revision))
        {
            let name = &new.spec.name;
            note_line(&format!(
                "shoal: warning: {name} is unchanged; check that its Dockerfile copies the watched files"
            ));
        }
    }
    Ok(())
}

impl ActiveRule {
    fn new(rule: &WatchRule, loaded: &Loaded, stack: &str) -> Result<Self> {
        let build = loaded.builds.get(&rule.service);
        ensure!(
            build.is_some() || rule.action != WatchAction::Rebuild,
            "service {} has no `build`, so it cannot be rebuilt: use `action: restart` or `sync+restart`",
            rule.service
        );
        let build = if rule.action == WatchAction::Restart {
            None
        } else {
            build
        };
        let files = WatchedFiles::new(rule, build)?;
        Ok(Self {
            changed: if rule.initial_sync {
                files.all()
            } else {
                BTreeSet::new()
            },
            rule: rule.clone(),
            service: format!("{stack}_{}", rule.service),
            files,
            synced: BTreeSet::new(),
            failed: BTreeSet::new(),
            removals: BTreeMap::new(),
        })
    }

    /// Copies the changed files and restarts the service, as far as the rule asks for that.
    async fn apply(&mut self, destination: &Destination, changes: BTreeSet<PathBuf>) -> Result<()> {
        let copies = self.rule.action != WatchAction::Restart;
        if copies {
            self.changed.extend(changes.iter().cloned());
        }
        if !changes.is_empty() {
            self.failed.clear();
        }
        for path in &changes {
            self.removals.remove(&self.target(path));
        }
        if changes.is_empty() && self.changed.is_empty() {
            return Ok(());
        }
        let state = ProjectState::read(destination).await?;
        let Some(service) = state
            .services()
            .find(|service| service.spec.name == self.service && !service.is_stopped())
        else {
            return Ok(());
        };
        let containers = state.containers(&service.id);
        let services = std::slice::from_ref(service);
        if !changes.is_empty()
            && containers
                .iter()
                .any(|container| matches!(container.state(), State::Exited | State::Restarting))
        {
            // The previous edit has ended the program. It needs the correction before it can start.
            lifecycle::stop_in_order(destination, services, None).await?;
            for container in ProjectState::read(destination).await?.containers(&service.id) {
                let task = container.task.id.as_str();
                let paths = &self.changed;
                tolerate(self.upload(&destination.client, task, paths).await.map(drop))?;
            }
            return lifecycle::start_in_order(destination, services).await;
        }
        let synced = std::mem::take(&mut self.synced);
        for container in containers
            .iter()
            .filter(|container| container.state() == State::Running)
        {
            let id = &container.task.id;
            if !self.failed.contains(id) {
                let paths = if synced.contains(id) {
                    &changes
                } else {
                    &self.changed
                }
                .clone();
                if tolerate(self.copy(&destination.client, container.task, &paths).await)? {
                    self.synced.insert(id.clone())
                } else {
                    self.failed.insert(id.clone())
                };
            }
        }
        if !changes.is_empty() && self.rule.action != WatchAction::Sync {
            lifecycle::restart_now(destination, services, None).await?;
        }
        Ok(())
    }

    /// Copies the paths that exist into a container, which need not run. Returns the targets of the others.
    async fn upload(&self, client: &Client, task: &str, paths: &BTreeSet<PathBuf>) -> Result<Vec<PathBuf>> {
        if paths.is_empty() {
            return Ok(Vec::new());
        }
        let container = ContainerResolver::new(client, NodeArg::default())
            .await?
            .resolve(task)
            .await?;
        let is_dir = |path: &Path| path.symlink_metadata().is_ok_and(|it| it.is_dir());
        let mut present = Vec::new();
        let mut removed = Vec::new();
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
        Ok(removed)
    }

    async fn copy(&mut self, client: &Client, task: &Task, paths: &BTreeSet<PathBuf>) -> Result<()> {
        if paths.is_empty() || self.rule.action == WatchAction::Restart {
            return Ok(());
        }
        let layer = (task.slot.clone(), task.revision);
        let task = task.id.as_str();
        let mut removed = self.upload(client, task, paths).await?;
        removed.retain(|path| {
            self.removals
                .entry(path.clone())
                .or_default()
                .insert(layer.clone())
        });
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
        let target = &self.rule.target;
        let root = Path::new(&self.rule.path);
        let base = match root.parent() {
            Some(parent) if path == root && target.ends_with('/') => parent,
            _ => root,
        };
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
