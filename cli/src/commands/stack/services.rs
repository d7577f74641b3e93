//! `shoal stack services`.
//!
//! The same list as `service ls`, for one stack.

use super::Client;
use crate::{
    commands::service::{FILTERS, matches},
    complete::{Names, names},
    filter::FilterArgs,
    output::{ListArgs, print},
    response::{rpc_error, service_summary},
    view::service::{Summary, listing},
};
use anyhow::Result;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ServicesArgs {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
    /// Stack name
    #[arg(add = names(Names::Stacks))]
    stack: String,
}

pub(crate) async fn run(client: &Client, args: ServicesArgs) -> Result<()> {
    args.filter.check(FILTERS)?;
    let connection = client.connect().await?;
    let request = v1::GetStackRequest {
        reference: args.stack,
    };
    let response = connection
        .control()
        .get_stack(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let mut services: Vec<Summary> = response
        .services
        .into_iter()
        .map(service_summary)
        .collect::<Result<_>>()?;
    services.retain(|summary| args.filter.accepts(|key, value| matches(summary, key, value)));
    services.sort_by(|a, b| a.service.spec.name.cmp(&b.service.spec.name));
    print(&listing(&services, false).render(&args.list)?)
}
