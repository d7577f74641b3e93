//! `shoal service history`: lists the retained revisions of a service, newest first.
//!
//! The manager computes the differences; this file only formats them.

use super::Client;
use crate::{
    commands::now,
    complete::{Names, names},
    output::{Column, ListArgs, Listing, print},
    response::rpc_error,
    units::ago,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::WallTime;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HistoryArgs {
    /// Service name or ID
    #[arg(add = names(Names::Services))]
    pub(crate) service: String,
    #[command(flatten)]
    list: ListArgs,
}

const COLUMNS: &[Column] = &[
    Column::new("Revision", "REVISION"),
    Column::new("Created", "CREATED"),
    Column::new("Image", "IMAGE"),
    Column::new("Status", "STATUS"),
    Column::new("Outcome", "OUTCOME"),
    Column::new("Changes", "CHANGES"),
    Column::hidden("Digest", "DIGEST"),
];

pub(crate) async fn run(client: &Client, args: HistoryArgs) -> Result<()> {
    let connection = client.connect().await?;
    let request = v1::ServiceHistoryRequest {
        reference: args.service,
    };
    let response = connection.control().service_history(request).await;
    let history = response.map_err(rpc_error)?.into_inner();
    print(&listing(&history, now()).render(&args.list)?)
}

fn listing(history: &v1::ServiceHistoryResponse, now: WallTime) -> Listing {
    let mut listing = Listing::new(COLUMNS);
    for revision in history.revisions.iter().rev() {
        let status = if revision.number == history.current {
            "current"
        } else if Some(revision.number) == history.previous {
            "previous"
        } else {
            ""
        };
        let created = revision.meta.as_ref().map(|meta| WallTime(meta.created_at));
        listing.push(vec![
            revision.number.into(),
            created.map(|at| ago(at, now)).unwrap_or_default().into(),
            revision.image.as_str().into(),
            status.into(),
            outcome_name(revision.outcome()).into(),
            revision.changes.join(", ").into(),
            revision.image_digest.as_deref().unwrap_or_default().into(),
        ]);
    }
    listing
}

fn outcome_name(outcome: v1::Outcome) -> &'static str {
    match outcome {
        v1::Outcome::Unspecified | v1::Outcome::Unproven => "unproven",
        v1::Outcome::Failed => "failed",
        v1::Outcome::Good => "good",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_newest_first_with_changes() {
        let revision = |number: u64, image: &str, changes: &[&str]| v1::RevisionSummary {
            number,
            meta: Some(v1::Meta::default()),
            image: image.to_owned(),
            image_digest: None,
            outcome: if number == 1 {
                v1::Outcome::Failed
            } else {
                v1::Outcome::Good
            }
            .into(),
            changes: changes.iter().map(|change| (*change).to_owned()).collect(),
        };
        let history = v1::ServiceHistoryResponse {
            current: 2,
            previous: Some(3),
            revisions: vec![
                revision(1, "web:1", &[]),
                revision(2, "web:2", &["image: web:1 -> web:2", "ports"]),
                revision(3, "web:2", &["forced"]),
            ],
            ..v1::ServiceHistoryResponse::default()
        };
        let minutes = 5 * 60 * 1_000_000_000;
        let text = listing(&history, WallTime(minutes))
            .render(&ListArgs::default())
            .unwrap();
        assert_eq!(
            text,
            "REVISION   CREATED         IMAGE     STATUS     OUTCOME   CHANGES\n\
             3          5 minutes ago   web:2     previous   good      forced\n\
             2          5 minutes ago   web:2     current    good      image: web:1 -> web:2, ports\n\
             1          5 minutes ago   web:1                failed\n"
        );
    }
}
