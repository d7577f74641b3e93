//! `docker update`: changes a container's restart policy and limits, also while it runs.
//!
//! As in Docker, a zero value keeps the current setting, and the other keys of `HostConfig` are ignored.

use super::{
    create::{restart_policy, verify_restart_policy},
    document::{is_empty, schema::HOST_CONFIG},
    kernel::Kernel,
    resolve::{ResolvedContainer, local_reference},
    resources,
};
use crate::{
    calls::App,
    error::ApiError,
    request::Request,
    response::{HttpResponse, json},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{LiveLimits, RestartCondition, RestartPolicy, Service};
use shoal_docker_json::Fields;

pub(super) async fn update(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let name = request.name();
    let version = request.version();
    let mut host = HOST_CONFIG.decode(&request.json().await?, "")?;
    if version < (1, 40) {
        host["PidsLimit"] = Value::Null;
    }
    verify_restart_policy(&host["RestartPolicy"])?;
    let warnings = resources::verify(&mut host, Kernel::get())?;
    let resolved = ResolvedContainer::get_standalone(&app, &name).await?;
    let service: Service = resolved.service.clone().unwrap_or_default().try_into()?;
    let conflict = |reason| {
        let message = format!("Cannot update container {}: {reason}", resolved.id);
        ApiError::new(StatusCode::CONFLICT, message)
    };
    let current = LiveLimits::of(&service.spec.task.container);
    let limits = resolve_limits(resources::read(&host), &current).map_err(conflict)?;
    let mut policy = RestartPolicy::default();
    let unless_stopped = restart_policy(
        &mut Fields::new("RestartPolicy", host["RestartPolicy"].clone())?,
        &mut policy,
    )?;
    if policy.condition != RestartCondition::None && service.spec.lifecycle.is_removed_at_end {
        return Err(conflict(
            "Restart policy cannot be updated because AutoRemove is enabled for the container",
        ));
    }
    if let Ok(container) = ResolvedContainer::Standalone(Box::new(resolved.clone())).running_task() {
        // Apply the limits before storing them, because the node may reject them. Send all of them, since an
        // earlier update may not have reached the node yet.
        let rpc = v1::ContainerLimitRequest {
            container,
            ..v1::ContainerLimitRequest::default()
        };
        let rpc = rpc.with_live_limits(limits.clone().or(current));
        app.shoald.local().container_limit(rpc).await?;
    }
    let rpc = v1::UpdateContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        restart: (!is_empty(&host["RestartPolicy"]["Name"])).then(|| policy.into()),
        unless_stopped,
        ..v1::UpdateContainerRequest::default()
    };
    app.shoald
        .containers()
        .update_container(rpc.with_live_limits(limits))
        .await?;
    Ok(json(
        &json!({"Warnings": (!warnings.is_empty()).then_some(warnings)}),
    ))
}

/// Returns the limits to change, or the reason why they conflict with the current ones.
fn resolve_limits(mut new: LiveLimits, current: &LiveLimits) -> Result<LiveLimits, &'static str> {
    let has_cpus = |limits: &LiveLimits| limits.limits.cpu.is_some();
    let has_period = |limits: &LiveLimits| limits.cgroup.cpu_period.is_some();
    let has_quota = |limits: &LiveLimits| limits.cgroup.cpu_quota.is_some_and(|quota| quota > 0);
    let memory = |limits: &LiveLimits| limits.limits.memory.and_then(|bytes| i64::try_from(bytes.0).ok());
    let kept_swap = current
        .memory_swap
        .filter(|swap| *swap > 0 && new.memory_swap.is_none());
    let conflicts = [
        (
            has_cpus(&new) && has_period(current),
            "Conflicting options: Nano CPUs cannot be updated as CPU Period has already been set",
        ),
        (
            has_cpus(&new) && has_quota(current),
            "Conflicting options: Nano CPUs cannot be updated as CPU Quota has already been set",
        ),
        (
            has_period(&new) && has_cpus(current),
            "Conflicting options: CPU Period cannot be updated as NanoCPUs has already been set",
        ),
        (
            has_quota(&new) && has_cpus(current),
            "Conflicting options: CPU Quota cannot be updated as NanoCPUs has already been set",
        ),
        (
            kept_swap.is_some() && memory(&new) > kept_swap,
            "Memory limit should be smaller than already set memoryswap limit, update the memoryswap at the same time",
        ),
    ];
    if let Some((_, reason)) = conflicts.into_iter().find(|(holds, _)| *holds) {
        return Err(reason);
    }
    // The default swap limit, twice the memory limit, stays as it is if the new memory limit fits into it.
    // Otherwise it follows the memory limit.
    if new.memory_swap.or(current.memory_swap).is_none() {
        let default = memory(current).map(|bytes| bytes.saturating_mul(2));
        new.memory_swap = default.filter(|swap| memory(&new).is_some_and(|memory| memory <= *swap));
    }
    Ok(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limits of a container after an update, as an inspection shows them.
    fn updated(created: &Value, update: &Value) -> Result<Value, &'static str> {
        let current = resources::read(created);
        Ok(resources::write(
            &resolve_limits(resources::read(update), &current)?.or(current),
        ))
    }

    #[test]
    fn changes_and_lifts_limits() {
        let created = json!({"Memory": 100 << 20, "PidsLimit": 32, "CpuQuota": 5000, "CpuShares": 7});
        for (update, key, expect) in [
            (json!({"PidsLimit": -1}), "PidsLimit", 0),
            (json!({"PidsLimit": 0}), "PidsLimit", 0),
            (json!({"CpuQuota": -1}), "CpuQuota", -1),
            (json!({"CpuPeriod": 2000}), "CpuQuota", 5000),
            (json!({"CpuPeriod": 2000}), "PidsLimit", 32),
            (json!({"MemorySwap": -1}), "MemorySwap", -1),
            (json!({"Memory": 50 << 20}), "MemorySwap", 200 << 20),
            (json!({"Memory": 300 << 20}), "MemorySwap", 600 << 20),
        ] {
            assert_eq!(updated(&created, &update).unwrap()[key], expect, "{update}");
        }
    }

    #[test]
    fn rejects_conflicts_with_current_limits() {
        let quota = updated(&json!({"CpuQuota": 5000}), &json!({"NanoCpus": 1_000_000_000}));
        assert!(quota.unwrap_err().contains("CPU Quota has already been set"));
        let created = json!({"Memory": 8 << 20, "MemorySwap": 9 << 20});
        let swap = updated(&created, &json!({"Memory": 10 << 20}));
        assert!(swap.unwrap_err().contains("update the memoryswap"));
    }
}
