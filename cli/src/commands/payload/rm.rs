//! `shoal secret|config rm`.
//!
//! The manager rejects the removal of a secret or config in use, and names the services that use it.

use super::{Client, PayloadType};
use crate::{
    commands::{multi::for_each_name, request_id},
    complete::{Names, names},
    connect::Connection,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::PayloadKind;
use std::marker::PhantomData;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RmArgs<N: PayloadType> {
    #[arg(required = true, value_name = N::VALUE, help = "Names or IDs", add = names(Names::Payloads(N::KIND)))]
    references: Vec<String>,
    #[arg(skip)]
    noun: PhantomData<N>,
}

pub(super) async fn run<N: PayloadType>(client: &Client, args: RmArgs<N>) -> Result<()> {
    let connection = client.connect().await?;
    for_each_name(&args.references, async |reference| {
        remove(&connection, N::KIND, reference.to_owned()).await
    })
    .await
}

pub(super) async fn remove(connection: &Connection, kind: PayloadKind, reference: String) -> Result<()> {
    let request = v1::RemovePayloadRequest {
        kind: v1::PayloadKind::from(kind).into(),
        reference,
        request_id: request_id(),
    };
    let response = connection.payloads().remove_payload(request).await;
    response.map(drop).map_err(rpc_error)
}
