//! `shoal secret|config ls`.
//!
//! As in Docker, the `name` and `id` filters match by prefix.

use super::{Client, PayloadType};
use crate::{
    commands::now,
    connect::Connection,
    filter::{FilterArgs, label_matches},
    output::{ListArgs, print},
    response::{payload_summary, rpc_error},
    view::payload::{Summary, listing},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::PayloadKind;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LsArgs<N: PayloadType> {
    #[command(flatten)]
    filter: FilterArgs,
    #[command(flatten)]
    list: ListArgs,
    #[arg(skip)]
    noun: PhantomData<N>,
}

const FILTERS: &[&str] = &["id", "label", "name", "names", "stack"];

pub(super) async fn run<N: PayloadType>(client: &Client, args: LsArgs<N>) -> Result<()> {
    args.filter.check(FILTERS)?;
    let connection = client.connect().await?;
    let mut payloads = list_payloads(&connection, N::KIND).await?;
    payloads.retain(|summary| args.filter.accepts(|key, value| matches(summary, key, value)));
    print(&listing(N::KIND, &payloads, now()).render(&args.list)?)
}

pub(crate) async fn list_payloads(connection: &Connection, kind: PayloadKind) -> Result<Vec<Summary>> {
    let request = v1::ListPayloadsRequest {
        kind: v1::PayloadKind::from(kind).into(),
    };
    let response = connection.payloads().list_payloads(request).await;
    let payloads = response.map_err(rpc_error)?.into_inner().payloads.into_iter();
    payloads.map(payload_summary).collect()
}

fn matches(summary: &Summary, key: &str, value: &str) -> bool {
    let payload = &summary.payload;
    match key {
        "id" => payload.id.as_str().starts_with(value),
        "label" => label_matches(&payload.spec.labels, value),
        "names" => payload.spec.name == value,
        "stack" => summary.stack == value,
        _ => payload.spec.name.starts_with(value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::payload::summary;

    #[test]
    fn filters_match_like_docker() {
        let summary = summary(PayloadKind::Secret, "app_token");
        let id = summary.payload.id.to_string();
        for (key, value, expect) in [
            ("name", "app_", true),
            ("name", "token", false),
            ("names", "app_token", true),
            ("names", "app_", false),
            ("id", &id[..5], true),
            ("id", "-", false),
            ("label", "team=a", true),
            ("label", "team=b", false),
            ("stack", "app", true),
        ] {
            assert_eq!(matches(&summary, key, value), expect, "{key}={value}");
        }
    }
}
