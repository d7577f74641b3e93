//! `shoal audit`: lists the calls that the managers have recorded.

use super::{Client, now};
use crate::{
    complete::{Names, names},
    failure::usage,
    output::{Column, ListArgs, Listing, note_line, print},
    response::rpc_error,
    units::{parse_time, rfc3339, rfc3339_nanos},
};
use anyhow::Result;
use shoal_api::{audit::MAX_RECORDS, v1};
use shoal_core::model::WallTime;
use std::collections::BTreeSet;

const COLUMNS: &[Column] = &[
    Column::hidden("ID", "ID"),
    Column::new("Time", "TIME"),
    Column::new("User", "USER"),
    Column::new("Call", "CALL"),
    Column::new("Object", "OBJECT"),
    Column::new("Result", "RESULT"),
    Column::new("Details", "DETAILS"),
    Column::hidden("Timestamp", "TIMESTAMP"),
    Column::hidden("Credential", "CREDENTIAL"),
    Column::hidden("Address", "ADDRESS"),
    Column::hidden("Manager", "MANAGER"),
];

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AuditArgs {
    /// Show calls since a timestamp (2026-01-02T13:23:37Z) or relative time (1d)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<WallTime>,
    /// Show calls before a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    until: Option<WallTime>,
    /// Only show this user's calls
    #[arg(long, add = names(Names::Users))]
    user: Option<String>,
    /// Only show calls whose name contains this text, such as exec or deploy
    #[arg(long, value_name = "TEXT")]
    call: Option<String>,
    /// Only show calls whose object's name contains this text
    #[arg(long, value_name = "TEXT")]
    object: Option<String>,
    /// Only show calls with this result
    #[arg(long, value_parser = ["ok", "failed", "denied", "unknown"])]
    result: Option<String>,
    /// Number of newest calls to show (default: 100, or all with --since)
    #[arg(short = 'n', long, value_name = "COUNT")]
    tail: Option<u32>,
    #[command(flatten)]
    list: ListArgs,
}

pub(crate) async fn run(client: &Client, args: AuditArgs) -> Result<()> {
    if args
        .since
        .zip(args.until)
        .is_some_and(|(since, until)| since > until)
    {
        return Err(usage("--until: expected a time after that of --since"));
    }
    let mut query = v1::AuditQuery {
        since: args.since.map(|time| time.0),
        until: args.until.map(|time| time.0),
        user: args.user.unwrap_or_default(),
        call: args.call.unwrap_or_default(),
        object: args.object.unwrap_or_default(),
        result: args.result.unwrap_or_default(),
        limit: 0,
    };
    let mut remaining = args
        .tail
        .unwrap_or(if args.since.is_some() { u32::MAX } else { 100 });
    let mut audit = client.connect().await?.audit();
    let mut pages = Vec::new();
    let mut warnings = BTreeSet::new();
    while remaining > 0 {
        query.limit = remaining.min(MAX_RECORDS);
        let page = audit.list(query.clone()).await.map_err(rpc_error)?.into_inner();
        remaining = if page.records.len() < query.limit as usize {
            0
        } else {
            remaining - query.limit
        };
        query.until = page.records.first().map(|oldest| oldest.wall);
        warnings.extend(page.warnings);
        pages.push(page.records);
    }
    let mut listing = Listing::new(COLUMNS);
    for it in pages.into_iter().rev().flatten() {
        let time = rfc3339(WallTime(it.wall - it.wall % 1_000_000_000));
        let exact = rfc3339_nanos(WallTime(it.wall));
        let row = [
            it.id,
            time,
            it.user,
            it.call,
            it.object,
            it.result,
            it.details,
            exact,
            it.credential,
            it.address,
            it.manager,
        ];
        listing.push(row.map(Into::into).into());
    }
    warnings
        .iter()
        .for_each(|warning| note_line(&format!("warning: {warning}")));
    print(&listing.render(&args.list)?)
}
