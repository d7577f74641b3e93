//! The worker's interface to a container runtime, as a trait so that the I/O layer can be tested with a fake.
//!
//! `NodeRuntime` is the real implementation. Every operation is idempotent, and errors are messages for the
//! user.

use crate::data::host_paths::MountWait;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::health::{HealthPlan, ProbeResult};
use crate::tasks::hooks::HookResult;
use crate::tasks::payloads::PayloadError;
use crate::tasks::task::{ExistingContainer, Failure, ImageFacts, StartedProcess};
use shoal_agent_runtime::{ContainerId, ContainerWrites, Exit, Signal};
use shoal_core::model::{Hook, TaskId};
use shoal_images::image::Progress;
use std::collections::BTreeSet;
use std::future::Future;
use std::path::PathBuf;

/// Operations on containers, each identified by its task and attempt.
pub trait TaskRuntime: Send + Sync + 'static {
    /// Returns whether the task's images are completely present.
    fn has_image(&self, task: &AssignedTask) -> impl Future<Output = bool> + Send;
    /// Pulls the task's images unless they are present, reporting progress. Safe to cancel at any point.
    fn fetch(
        &self,
        task: &AssignedTask,
        progress: &Progress,
    ) -> impl Future<Output = Result<ImageFacts, Failure>> + Send;
    /// Creates the task's missing bind source directories, unless another node has them. An error means that
    /// the task must wait, and contains the reason.
    fn prepare_paths(&self, task: &AssignedTask) -> impl Future<Output = Result<(), MountWait>> + Send;
    /// Prepares the task's secrets and configs for one of its containers.
    fn prepare_payloads(
        &self,
        id: &ContainerId,
        task: &AssignedTask,
    ) -> impl Future<Output = Result<(), PayloadError>> + Send;
    /// Gives the anonymous volumes of an existing container to the task's replica, if that keeps them now.
    fn adopt_volumes(&self, _id: &ContainerId, _task: &AssignedTask) -> impl Future<Output = ()> + Send {
        std::future::ready(())
    }
    /// Tells the managers that all tasks' volumes have been adopted.
    fn confirm_adoption(&self) {}
    /// Releases the task's secrets and configs. Call this once the task will not be restarted.
    fn forget_payloads(&self, task: &TaskId);
    /// Returns the health check, shell and stop signal of the task's image, or the defaults if the image is
    /// gone.
    fn inspect(&self, task: &AssignedTask) -> impl Future<Output = ImageFacts> + Send;
    fn create(
        &self,
        id: &ContainerId,
        task: &AssignedTask,
        attempt: u32,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Returns the path of a created container's network namespace.
    fn namespace(&self, id: &ContainerId) -> impl Future<Output = Result<PathBuf, Failure>> + Send;
    /// Checks that the published ports of a task on the host network are free.
    fn check_ports(&self, task: &AssignedTask) -> impl Future<Output = Result<(), Failure>> + Send;
    fn start(&self, id: &ContainerId) -> impl Future<Output = Result<StartedProcess, Failure>> + Send;
    fn kill(&self, id: &ContainerId, signal: Signal) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Unpauses a container. Does nothing if it is not paused.
    fn resume(&self, id: &ContainerId) -> impl Future<Output = ()> + Send;
    /// Applies the task's current limits to its running container.
    fn limit(
        &self,
        id: &ContainerId,
        task: &AssignedTask,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
    fn wait(&self, id: &ContainerId) -> impl Future<Output = Result<Exit, Failure>> + Send;
    fn probe(&self, id: &ContainerId, plan: &HealthPlan) -> impl Future<Output = ProbeResult> + Send;
    /// Runs a hook to completion. Dropping the future kills the hook.
    fn hook(&self, id: &ContainerId, hook: &Hook) -> impl Future<Output = HookResult> + Send;
    /// Removes a container and its anonymous volumes: those that `task` declares or, without a task, all that
    /// are named after the container.
    fn remove(
        &self,
        id: &ContainerId,
        task: Option<&AssignedTask>,
    ) -> impl Future<Output = Result<(), Failure>> + Send;
    /// Returns the writable layers that are kept for reuse by a later container.
    fn layers(&self) -> impl Future<Output = Vec<ContainerId>> + Send;
    /// Removes a layer and its anonymous volumes, unless a container still uses it.
    fn remove_layer(&self, layer: &ContainerId) -> impl Future<Output = ()> + Send;
    fn list(&self) -> impl Future<Output = Result<Vec<(ContainerId, ExistingContainer)>, Failure>> + Send;
    /// Returns the IDs of all containers, which is much cheaper than `list`.
    fn container_ids(&self) -> impl Future<Output = Result<BTreeSet<ContainerId>, Failure>> + Send;
    /// Returns the data that a container can write to, which is none once its last process has exited.
    fn writes(&self, id: &ContainerId) -> impl Future<Output = Result<ContainerWrites, Failure>> + Send;
    /// Returns the containers that have logs on this node.
    fn logged(&self) -> impl Future<Output = Vec<ContainerId>> + Send;
}
