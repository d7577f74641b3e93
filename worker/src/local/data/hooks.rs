//! Runs the hooks of a backup. They are skipped only for a service that does not run while the files are read.

use super::{DataJob, JobFailure, JobResult, sources::DataSource};
use crate::data::ledger::mounts_data;
use crate::session::board::PostedReport;
use crate::tasks::commands::run_hook;
use crate::tasks::hooks::describe_failure;
use shoal_agent_runtime::{ContainerId, ContainerState};
use shoal_api::v1;
use shoal_core::model::{BackupHooks, DesiredState, Hook, TaskState};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The time limit of one hook. It allows for a dump of a large database.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3600);

/// How long hooks wait for a task that is starting, or that was stopped for the backup.
pub(super) const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The hooks of a backup by service. The empty name stands for any container that mounts the volumes.
#[derive(Debug, Default)]
pub(super) struct HookPlan {
    pub(super) active: Vec<(String, BackupHooks)>,
    /// The services whose `pre_backup` hooks are not needed, because their files are at rest.
    skipped: Vec<String>,
}

impl DataJob {
    /// Waits for the services that are starting, and then decides whose hooks run.
    pub(super) async fn plan_hooks(
        &self,
        sources: &[DataSource],
        entries: &[v1::ServiceHooks],
    ) -> JobResult<HookPlan> {
        let deadline = Instant::now() + START_TIMEOUT;
        while Instant::now() < deadline && entries.iter().any(|entry| self.is_starting(&entry.service)) {
            sleep(POLL_INTERVAL).await;
        }
        let mut plan = HookPlan::default();
        for entry in entries {
            let hooks: BackupHooks = entry.hooks.clone().unwrap_or_default().try_into()?;
            if self.hook_container(sources, &entry.service).await?.is_some() {
                plan.active.push((entry.service.clone(), hooks));
            } else if !hooks.pre.is_empty() {
                plan.skipped.push(entry.service.clone());
            }
        }
        Ok(plan)
    }

    /// Fails if a service runs although its hooks were skipped.
    pub(super) async fn check_skipped(&self, sources: &[DataSource], plan: &HookPlan) -> JobResult<()> {
        for service in &plan.skipped {
            if let Some(id) = self.hook_container(sources, service).await? {
                return Err(JobFailure(format!(
                    "container {} started during the backup, so its pre_backup hooks have not run; repeat the backup",
                    self.container_name(&id)
                )));
            }
        }
        Ok(())
    }

    /// Returns whether no task of the service runs on this node, and one is about to. A restart after a failure does
    /// not count, so that a service that keeps crashing can still be backed up.
    fn is_starting(&self, service: &str) -> bool {
        let mut tasks = self.worker.board.all();
        tasks.retain(|PostedReport { task, .. }| {
            let is_concerned = match service {
                "" => self.volumes.iter().any(|it| mounts_data(task, &it.name)),
                name => task.service_name == name,
            };
            is_concerned && matches!(task.desired, DesiredState::Ready | DesiredState::Running)
        });
        tasks.iter().all(|it| it.report.state != TaskState::Running)
            && tasks.iter().any(|PostedReport { task, report, .. }| {
                report.state < TaskState::Running && report.attempt == 0 && task.hold.is_zero()
            })
    }

    /// Returns a running container of the service that mounts the volumes.
    async fn hook_container(&self, sources: &[DataSource], service: &str) -> JobResult<Option<ContainerId>> {
        let posted = self.worker.board.all();
        let is_of_service = |id: &ContainerId| {
            posted
                .iter()
                .any(|posted| posted.container == *id && posted.task.service_name == service)
        };
        let mut users = self.users(sources).await?;
        users.retain(|user| {
            user.state == ContainerState::Running && (service.is_empty() || is_of_service(&user.id))
        });
        Ok(users
            .into_iter()
            .max_by_key(|user| user.writes)
            .map(|user| user.id))
    }

    /// Runs hooks in order, after waiting for at most `wait` until the service has a running container.
    pub(super) async fn run_hooks(
        &self,
        sources: &[DataSource],
        service: &str,
        (kind, hooks): (&str, &[Hook]),
        wait: Duration,
    ) -> JobResult<()> {
        let deadline = Instant::now() + wait;
        for (index, hook) in hooks.iter().enumerate() {
            let container = loop {
                match self.hook_container(sources, service).await? {
                    Some(container) => break container,
                    None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                    None => {
                        return Err(JobFailure(format!(
                            "{kind}[{index}] was not run, because its container has stopped"
                        )));
                    }
                }
            };
            let result = timeout(HOOK_TIMEOUT, run_hook(&self.runtime, &container, hook)).await;
            let result = result.or(Err(JobFailure(format!(
                "{kind}[{index}] did not end within an hour"
            ))))?;
            if result.exit_code != Some(0) {
                return Err(JobFailure(describe_failure(kind, (index, hook), &result)));
            }
        }
        Ok(())
    }
}
