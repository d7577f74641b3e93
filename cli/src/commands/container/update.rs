//! `shoal update`: changes the restart policy and resource limits of containers.
//!
//! The managers reject changes that cannot be applied to a running container.

use super::{ContainerNodeArg, get_container};
use crate::{
    commands::{Client, request_id, run::RestartArg},
    complete::{Names, names},
    connect::Connection,
    failure::Failures,
    output::print,
    response::rpc_error,
    units::parse_cpus,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{Bytes, CpuNanos, Limits};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Restart policy to apply when the container exits: no, on-failure[:MAX], always or unless-stopped
    #[arg(long, value_name = "POLICY")]
    restart: Option<RestartArg>,
    /// Memory limit
    #[arg(short, long, value_name = "BYTES")]
    memory: Option<Bytes>,
    /// Number of CPUs
    #[arg(long, value_parser = parse_cpus)]
    cpus: Option<CpuNanos>,
    /// CPU shares (relative weight; default 1024)
    #[arg(short = 'c', long, value_name = "NUMBER")]
    cpu_shares: Option<u64>,
    /// CPUs in which to allow execution (e.g., 0-2,4)
    #[arg(long, value_name = "CPUS")]
    cpuset_cpus: Option<String>,
    /// Maximum number of processes and threads; -1 or 0 removes the limit
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true)]
    pids_limit: Option<i64>,
    #[command(flatten)]
    of: ContainerNodeArg,
    /// Container names or IDs
    #[arg(required = true, value_name = "CONTAINER", add = names(Names::Containers))]
    containers: Vec<String>,
}

pub(crate) async fn update(client: &Client, args: UpdateArgs) -> Result<()> {
    let connection = client.connect().await?;
    let mut failures = Failures::default();
    let limits = Limits {
        cpu: args.cpus,
        memory: args.memory,
        pids: args.pids_limit.map(|limit| u64::try_from(limit).unwrap_or(0)),
    };
    for name in &args.containers {
        let container = args.of.container(name);
        if let Err(error) = apply_limits(&connection, &container, limits, &args).await {
            failures.add(error);
            continue;
        }
        let request = v1::UpdateContainerRequest {
            container: Some(container),
            request_id: request_id(),
            restart: args.restart.map(|restart| restart.policy.into()),
            unless_stopped: args.restart.is_some_and(|restart| restart.unless_stopped),
            limits: Some(limits.into()),
            memory_swap: None,
            cpu_shares: args.cpu_shares,
            cpuset: args.cpuset_cpus.clone(),
            cgroup: None,
            io_weight: None,
        };
        match connection.containers().update_container(request).await {
            Ok(_) => print(&format!("{name}\n"))?,
            Err(status) => failures.add(rpc_error(status)),
        }
    }
    failures.finish()
}

/// Applies the new limits to a running container on its node, which may reject them.
async fn apply_limits(
    connection: &Connection,
    container: &v1::ContainerReference,
    limits: Limits,
    args: &UpdateArgs,
) -> Result<()> {
    let (summary, _) = get_container(connection, container.clone()).await?;
    if summary.phase() != v1::ContainerPhase::Running {
        return Ok(());
    }
    let node = connection.clone().for_node(&summary.node)?;
    let request = v1::ContainerLimitRequest {
        container: summary.id,
        limits: Some(limits.into()),
        memory_swap: None,
        cpu_shares: args.cpu_shares,
        cpuset: args.cpuset_cpus.clone(),
        cgroup: None,
        io_weight: None,
    };
    let limited = node.local().container_limit(request).await;
    limited.map(drop).map_err(rpc_error)
}
