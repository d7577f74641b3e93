//! `shoal stack quota set`, `ls` and `rm`: bound the memory, CPUs and replicas of stacks.

use super::Client;
use crate::{
    commands::{request_id, service::print_warnings},
    complete::{Names, names},
    output::{Column, ListArgs, Listing, one_line, print},
    response::rpc_error,
    units::parse_cpus,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    model::{Bytes, CpuNanos, Quota},
    plan::quota::Resource,
};

const COLUMNS: &[Column] = &[
    Column::new("Stack", "STACK"),
    Column::new("Memory", "MEMORY"),
    Column::new("CPUs", "CPUS"),
    Column::new("Replicas", "REPLICAS"),
];

#[derive(Clone, Debug, clap::Subcommand)]
pub(crate) enum QuotaCommand {
    /// Set or change the quota of a stack, which need not exist yet
    Set(SetArgs),
    /// List the quotas, and how much of them is in use
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove the quota of a stack
    #[command(visible_alias = "remove")]
    Rm {
        /// Stack name
        #[arg(add = names(Names::Stacks))]
        stack: String,
    },
}

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("bound").required(true).multiple(true))]
pub(crate) struct SetArgs {
    /// Sum of the memory limits of all replicas (0 = unlimited)
    #[arg(long, value_name = "BYTES", group = "bound")]
    memory: Option<Bytes>,
    /// Sum of the CPU limits of all replicas (0 = unlimited)
    #[arg(long, value_parser = parse_cpus, group = "bound")]
    cpus: Option<CpuNanos>,
    /// Number of replicas of all services (0 = unlimited)
    #[arg(long, value_name = "COUNT", group = "bound")]
    replicas: Option<u32>,
    /// Stack name
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn run(client: &Client, command: QuotaCommand) -> Result<()> {
    let mut control = client.connect().await?.control();
    match command {
        QuotaCommand::Set(args) => {
            let quota = Quota {
                memory: args.memory,
                cpu: args.cpus,
                replicas: args.replicas,
            };
            let request = v1::SetQuotaRequest {
                stack: args.stack.clone(),
                quota: Some(quota.into()),
                request_id: request_id(),
            };
            let response = control.set_quota(request).await.map_err(rpc_error)?;
            print_warnings(&response.into_inner().warnings);
            print(&format!("{}\n", one_line(&args.stack)))
        }
        QuotaCommand::Ls(list) => {
            let response = control.list_quotas(v1::ListQuotasRequest {}).await;
            print(&listing(response.map_err(rpc_error)?.into_inner().quotas).render(&list)?)
        }
        QuotaCommand::Rm { stack } => {
            let request = v1::RemoveQuotaRequest {
                stack: stack.clone(),
                request_id: request_id(),
            };
            control.remove_quota(request).await.map_err(rpc_error)?;
            print(&format!("{}\n", one_line(&stack)))
        }
    }
}

fn listing(summaries: Vec<v1::QuotaSummary>) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    for summary in summaries {
        let quota = Quota::from(summary.quota.unwrap_or_default());
        let cell = |resource: Resource, used: u64| {
            let allowed = resource.allowed(&quota).map(|allowed| resource.format(allowed));
            format!(
                "{} / {}",
                resource.format(used),
                allowed.as_deref().unwrap_or("unlimited")
            )
            .into()
        };
        listing.push(vec![
            summary.stack.into(),
            cell(Resource::Memory, summary.used_memory_bytes),
            cell(Resource::Cpu, summary.used_cpu_nanos),
            cell(Resource::Replicas, summary.used_replicas),
        ]);
    }
    listing
}
