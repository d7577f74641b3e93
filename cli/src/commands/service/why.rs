//! `shoal service why`: shows what a service is waiting for, since when, and who needs to act, and then its timeline.
//!
//! The manager provides the reasons; this file only formats them.

use super::{
    Client,
    timeline::{self, RangeArgs},
};
use crate::{
    complete::{Names, names},
    connect::Connection,
    output::{Column, ListArgs, Listing, one_line, print},
    response::rpc_error,
    units::human_duration,
    view::short_id,
};
use anyhow::Result;
use shoal_api::v1::{self, slot::Slot};
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct WhyArgs {
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
    #[command(flatten)]
    range: RangeArgs,
    #[command(flatten)]
    list: ListArgs,
}

const COLUMNS: &[Column] = &[
    Column::new("Task", "TASK"),
    Column::new("Slot", "SLOT"),
    Column::new("Code", "WAITS FOR"),
    Column::new("Age", "SINCE"),
    Column::new("Owner", "WHO MUST ACT"),
    Column::new("Node", "NODE"),
    Column::new("Detail", "DETAIL"),
];

pub(crate) async fn run(client: &Client, args: WhyArgs) -> Result<()> {
    let with_summary = args.list.format.is_none() && !args.list.quiet;
    let connection = client.connect().await?;
    // A format applies to one table: the timeline if a range is given, and otherwise the reasons.
    if with_summary || !args.range.is_given() {
        print(&explain(&connection, args.service.clone(), &args.list, with_summary).await?)?;
    }
    if with_summary || args.range.is_given() {
        timeline::show(&connection, args.service, args.range, &args.list).await?;
    }
    Ok(())
}

/// Returns the command's output for a service.
pub(crate) async fn explain(
    connection: &Connection,
    reference: String,
    list: &ListArgs,
    with_summary: bool,
) -> Result<String> {
    let request = v1::ServiceWhyRequest { reference };
    let response = connection
        .control()
        .service_why(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    let mut listing = Listing::new(COLUMNS);
    for reason in &response.reasons {
        let slot = match reason.slot.as_ref().and_then(|slot| slot.slot.as_ref()) {
            Some(Slot::Replica(number)) => number.to_string(),
            Some(Slot::Node(node)) => short_id(node, false),
            None => String::new(),
        };
        listing.push(vec![
            short_id(reason.task.as_deref().unwrap_or_default(), list.quiet).into(),
            slot.into(),
            reason.code.as_str().into(),
            human_duration(Duration::from_nanos(reason.age_ns))
                .to_lowercase()
                .into(),
            reason.owner.as_str().into(),
            short_id(reason.node.as_deref().unwrap_or_default(), false).into(),
            reason.detail.as_str().into(),
        ]);
    }
    if !with_summary {
        return listing.render(list);
    }
    let mut text = format!(
        "{}: {} of {} running. {}\n",
        response.name,
        response.running,
        response.desired,
        one_line(&response.summary)
    );
    let request = v1::ExplainRequest {
        reference: response.id,
    };
    let explanation = connection
        .automation()
        .explain(request)
        .await
        .map_err(rpc_error)?;
    text.extend(
        explanation
            .get_ref()
            .lines
            .iter()
            .map(|line| one_line(line) + "\n"),
    );
    if !response.reasons.is_empty() {
        text.push_str(&listing.render(list)?);
    }
    Ok(text)
}
