//! `shoal secret|config prune`.
//!
//! Secrets and configs that belong to a stack are kept; they are removed with the stack. If a service starts
//! using one during the prune, the manager rejects its removal.

use super::{Client, PayloadType, ls::list_payloads, rm::remove};
use crate::{
    failure::Failures,
    filter::{Filter, FilterArgs, label_matches},
    output::print,
    terminal::confirm_or_require_force,
};
use anyhow::Result;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs<N: PayloadType> {
    /// Do not prompt for confirmation; required without a terminal
    #[arg(short, long)]
    force: bool,
    /// Filter by label=KEY[=VALUE]
    #[arg(long, value_name = "FILTER")]
    filter: Vec<Filter>,
    #[arg(skip)]
    noun: PhantomData<N>,
}

pub(super) async fn run<N: PayloadType>(client: &Client, args: PruneArgs<N>) -> Result<()> {
    let filter = FilterArgs::from(args.filter);
    filter.check(&["label"])?;
    if !confirm_or_require_force(args.force, &format!("all {} that no service uses", N::NAMES))? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let mut payloads = list_payloads(&connection, N::KIND).await?;
    payloads.retain(|summary| {
        let labels = &summary.payload.spec.labels;
        summary.is_unused()
            && !summary.payload.spec.is_generated()
            && filter.accepts(|_, value| label_matches(labels, value))
    });
    let mut failures = Failures::default();
    let mut text = String::new();
    for summary in payloads {
        let payload = summary.payload;
        if failures
            .record(remove(&connection, N::KIND, payload.id.to_string()).await)
            .is_some()
        {
            text.push_str(&format!("{}\n", payload.spec.name));
        }
    }
    if !text.is_empty() {
        print(&format!("Deleted {}:\n{text}", N::NAMES))?;
    }
    failures.finish()
}
