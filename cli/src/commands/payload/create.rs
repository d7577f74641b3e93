//! `shoal secret|config create NAME FILE|-`.
//!
//! Prints the new ID.

use super::{Client, PayloadType, content::Source};
use crate::{
    commands::request_id,
    output::print,
    response::rpc_error,
    spec::{Pair, parse_pair, unsupported},
};
use anyhow::{Context, Result};
use clap::ValueEnum;
use shoal_api::v1;
use shoal_core::model::PayloadSpec;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs<N: PayloadType> {
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_pair, help = format!("Label of the {}", N::NAME))]
    label: Vec<Pair>,
    /// Template driver; expands templates such as {{.Node.Hostname}} for each task
    #[arg(long, value_name = "DRIVER")]
    template_driver: Option<TemplateDriver>,
    /// Read the content from this environment variable
    #[arg(long, value_name = "NAME")]
    env: Option<String>,
    #[arg(short, long, hide = true, value_parser = unsupported("secrets are stored in the cluster; other drivers are not supported"))]
    driver: Option<String>,
    #[arg(value_name = N::VALUE, help = "Name")]
    name: String,
    /// File with the content, or - for standard input
    #[arg(
        value_name = "FILE|-",
        required_unless_present = "env",
        conflicts_with = "env"
    )]
    file: Option<String>,
    #[arg(skip)]
    noun: PhantomData<N>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum TemplateDriver {
    Golang,
}

pub(super) async fn run<N: PayloadType>(client: &Client, args: CreateArgs<N>) -> Result<()> {
    let source = Source::from_args(args.file.as_ref(), args.env.as_ref()).context("there is no content")?;
    let content = source.read(N::KIND, &|name| std::env::var_os(name))?;
    let labels = args.label.into_iter();
    let spec = PayloadSpec {
        kind: N::KIND,
        name: args.name,
        labels: labels
            .map(|Pair { key, value }| (key, value.unwrap_or_default()))
            .collect(),
        template: args.template_driver.is_some(),
    };
    let request = v1::CreatePayloadRequest {
        spec: Some(spec.into()),
        content,
        request_id: request_id(),
    };
    let connection = client.connect().await?;
    let response = connection.payloads().create_payload(request).await;
    print(&format!("{}\n", response.map_err(rpc_error)?.into_inner().id))
}
