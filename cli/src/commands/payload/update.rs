//! `shoal secret|config update NAME FILE|-`.
//!
//! New content creates a new version, and the managers update the services that use it.

use super::{Client, PayloadType, content::Source, inspect::find};
use crate::{
    commands::{conflict::retry_on_conflict, request_id, service::print_warnings},
    complete::{Names, names},
    output::{note, print},
    spec::{Pair, parse_pair, unmatched},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::Labels;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpdateArgs<N: PayloadType> {
    #[command(flatten)]
    force: crate::journal::Force,
    /// Add or update a label
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label_add: Vec<Pair>,
    /// Remove a label
    #[arg(long, value_name = "KEY")]
    label_rm: Vec<String>,
    /// Read the new content from this environment variable
    #[arg(long, value_name = "NAME")]
    env: Option<String>,
    #[arg(value_name = N::VALUE, help = "Name or ID", add = names(Names::Payloads(N::KIND)))]
    reference: String,
    /// File with the new content, or - for standard input
    #[arg(value_name = "FILE|-", required_unless_present_any = ["env", "label_add", "label_rm"], conflicts_with = "env")]
    file: Option<String>,
    #[arg(skip)]
    noun: PhantomData<N>,
}

pub(super) async fn run<N: PayloadType>(client: &Client, args: UpdateArgs<N>) -> Result<()> {
    args.force.apply();
    let source = Source::from_args(args.file.as_ref(), args.env.as_ref());
    let content = source.map(|source| source.read(N::KIND, &|name| std::env::var_os(name)));
    let content = content.transpose()?;
    let connection = client.connect().await?;
    let mut users = Vec::new();
    let response = retry_on_conflict(async || {
        let current = find(&connection, N::KIND, args.reference.clone()).await?;
        users = current.services;
        print_warnings(&unmatched(
            "label",
            &args.label_rm,
            current.payload.spec.labels.keys(),
        ));
        let request = v1::UpdatePayloadRequest {
            kind: v1::PayloadKind::from(N::KIND).into(),
            reference: current.payload.id.to_string(),
            version: current.payload.meta.version.0,
            labels: update_labels(current.payload.spec.labels, &args.label_add, &args.label_rm),
            content: content.clone(),
            request_id: request_id(),
        };
        Ok(connection.payloads().update_payload(request).await)
    })
    .await?;
    print_warnings(&response.warnings);
    print(&format!("{}\n", args.reference))?;
    if let Some(message) = update_note(content.is_some(), &users, &response.services) {
        note(&message);
    }
    Ok(())
}

fn update_labels(mut labels: Labels, added: &[Pair], removed: &[String]) -> Labels {
    crate::spec::remove_keys(&mut labels, removed);
    let added = added.iter().cloned();
    labels.extend(added.map(|Pair { key, value }| (key, value.unwrap_or_default())));
    labels
}

/// Returns a note on which services were updated, if new content was given.
fn update_note(has_content: bool, users: &[String], updated: &[String]) -> Option<String> {
    match (has_content, users, updated) {
        (false, ..) | (true, [], []) => None,
        (true, _, []) => Some("The content is the same: no service is updated.".to_owned()),
        (true, _, updated) => Some(format!("Services updated with it: {}", updated.join(", "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_added_and_removed() {
        let labels = |pairs: &[(&str, &str)]| -> Labels {
            let pairs = pairs.iter();
            pairs
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect()
        };
        let added = [parse_pair("b=3").unwrap(), parse_pair("c").unwrap()];
        let before = labels(&[("a", "1"), ("b", "2")]);
        assert_eq!(
            update_labels(before, &added, &["a".to_owned()]),
            labels(&[("b", "3"), ("c", "")])
        );
    }

    #[test]
    fn note_lists_updated_services() {
        let names = |names: &[&str]| -> Vec<String> { names.iter().map(|name| (*name).to_owned()).collect() };
        for (has_content, users, updated, expect) in [
            (true, &["web", "db"][..], &["web", "db"][..], Some("web, db")),
            (true, &["web"], &[], Some("the same")),
            (true, &[], &[], None),
            (false, &["web"], &[], None),
        ] {
            let message = update_note(has_content, &names(users), &names(updated));
            match (message, expect) {
                (Some(message), Some(expect)) => assert!(message.contains(expect), "{message}"),
                (message, expect) => assert_eq!(message.as_deref(), expect),
            }
        }
    }
}
