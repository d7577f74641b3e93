//! `shoal secret|config inspect`.
//!
//! Prints JSON in the format of Docker's API, or text with `--pretty`. A config's content is included; a
//! secret's never is.

use super::{Client, PayloadType};
use crate::{
    commands::{
        multi::{InspectFormat, Lookup},
        now,
    },
    complete::{Names, names},
    connect::Connection,
    response::{payload_summary, rpc_error},
    view::payload::{Summary, json, pretty},
};
use anyhow::{Context, Result};
use shoal_api::v1;
use shoal_core::model::PayloadKind;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InspectArgs<N: PayloadType> {
    #[arg(required = true, value_name = N::VALUE, help = "Names or IDs", add = names(Names::Payloads(N::KIND)))]
    references: Vec<String>,
    /// Output format: json, or a template such as '{{.Spec.Name}}'
    #[arg(
        short,
        long,
        value_name = "FORMAT",
        default_value = "json",
        hide_default_value = true
    )]
    format: InspectFormat,
    /// Print in a human-readable format
    #[arg(long, conflicts_with = "format")]
    pretty: bool,
    #[arg(skip)]
    noun: PhantomData<N>,
}

pub(super) async fn run<N: PayloadType>(client: &Client, args: InspectArgs<N>) -> Result<()> {
    let connection = client.connect().await?;
    let lookup = Lookup::resolve(args.references, async |reference| {
        find(&connection, N::KIND, reference).await
    })
    .await;
    if args.pretty {
        lookup.print_pretty(|summary| pretty(summary, now()))
    } else {
        lookup.print(&args.format, json)
    }
}

pub(super) async fn find(connection: &Connection, kind: PayloadKind, reference: String) -> Result<Summary> {
    let request = v1::GetPayloadRequest {
        kind: v1::PayloadKind::from(kind).into(),
        reference,
    };
    let response = connection.payloads().get_payload(request).await;
    let response = response.map_err(rpc_error)?.into_inner();
    let summary = payload_summary(response.payload.context("the manager sent no payload")?)?;
    Ok(Summary {
        content: response.content,
        ..summary
    })
}
