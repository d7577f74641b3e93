//! Runs a hook and waits for its result. A failed run stays as a service, so that its logs can be read.

use crate::driver::DriverHandle;
use shoal_core::{
    model::TaskState,
    request::{HookRun, Request, RoutingChange},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Allows for pulling the image, and for a provider that takes minutes to confirm a change.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) async fn run(handle: &DriverHandle, run: HookRun) -> Result<(), String> {
    let job = run.job.clone();
    let name = run.name.clone();
    let start = Instant::now();
    let propose = |change| handle.propose_unattended(Request::ChangeRouting(change), None);
    propose(RoutingChange::RunHook(run))
        .await
        .map_err(|error| format!("cannot start the hook {job}: {error}"))?;
    let result = loop {
        sleep(POLL_INTERVAL).await;
        let view = handle.view();
        let service = view
            .service_by_name(&name)
            .ok_or_else(|| format!("the run of the hook {job} was removed"))?;
        let task = view.tasks_of_service(&service.id).next().cloned();
        let reason = task.as_ref().and_then(|it| {
            it.status
                .error
                .clone()
                .or(it.wait.as_ref().map(|it| it.detail.clone()))
        });
        let reason = reason.map(|it| format!(": {it}")).unwrap_or_default();
        match task.map(|it| it.status.state) {
            Some(TaskState::Complete) => break Ok(()),
            Some(state) if state.is_terminal() => {
                return Err(format!(
                    "the hook {job} has failed{reason}; see `shoal service logs {name}`"
                ));
            }
            _ if start.elapsed() > TIMEOUT => {
                break Err(format!("the hook {job} has not ended within {TIMEOUT:?}{reason}"));
            }
            _ => {}
        }
    };
    // If this fails, the next run replaces the service.
    drop(propose(RoutingChange::EndHook(name)).await);
    result
}
