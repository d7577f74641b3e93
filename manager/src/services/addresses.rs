//! The `FloatingAddresses` service: creates, lists and removes floating addresses.

use super::{control::write::parse_request_id, invalid, volumes::RpcResult};
use crate::leader::floating::{AddressKeeper, Assignment};
use crate::services::author::Author;
use shoal_api::v1::{self, floating_addresses_server::FloatingAddresses};
use shoal_core::{
    model::{FloatingAddress, FloatingSpec},
    request::{AddressChange, Request as Write, RoutingChange},
    routing::floating,
};
use std::net::IpAddr;
use tonic::{Request, Response, Status};

#[derive(Debug)]
pub(crate) struct AddressesService(AddressKeeper);

#[tonic::async_trait]
impl FloatingAddresses for AddressesService {
    async fn create_address(
        &self,
        request: Request<v1::CreateAddressRequest>,
    ) -> RpcResult<v1::CreateAddressResponse> {
        let author = &Author::of(&request)?;
        let message = request.into_inner();
        let address = parse(&message.address)?;
        let spec = FloatingSpec::try_from(message.spec.unwrap_or_default())?;
        let change = AddressChange::Create(spec.clone());
        // Otherwise the write rejects the request, or recognises its repetition.
        if change.check(&self.0.handle.view(), address).is_ok() {
            let new = Assignment {
                address,
                state: FloatingAddress {
                    spec,
                    ..FloatingAddress::default()
                },
            };
            let node = self.0.find_holder(&new).await.map_err(invalid)?;
            let probe = self
                .0
                .probe(&new, &node)
                .await
                .filter(|it| it.obstacle.is_empty());
            let owner = probe
                .ok_or_else(|| invalid(format!("node {node} cannot check whether {address} is free")))?
                .owner;
            if !owner.is_empty() {
                return Err(invalid(format!("{address} is in use by {owner}")));
            }
        }
        self.propose(author, address, change, &message.request_id).await?;
        Ok(Response::new(v1::CreateAddressResponse {}))
    }

    async fn remove_address(
        &self,
        request: Request<v1::RemoveAddressRequest>,
    ) -> RpcResult<v1::RemoveAddressResponse> {
        let author = &Author::of(&request)?;
        let message = request.into_inner();
        self.propose(
            author,
            parse(&message.address)?,
            AddressChange::Remove,
            &message.request_id,
        )
        .await?;
        Ok(Response::new(v1::RemoveAddressResponse {}))
    }

    async fn list_addresses(
        &self,
        _: Request<v1::ListAddressesRequest>,
    ) -> RpcResult<v1::ListAddressesResponse> {
        let view = self.0.handle.view();
        let addresses = floating::all(&view).map(|(address, state)| v1::AddressSummary {
            address: address.to_string(),
            node: state
                .holder
                .iter()
                .filter_map(|id| Some(view.node(id)?.name()))
                .collect(),
            state: Some(state.clone().into()),
        });
        Ok(Response::new(v1::ListAddressesResponse {
            addresses: addresses.collect(),
        }))
    }
}

impl AddressesService {
    pub(crate) fn new(handle: crate::driver::DriverHandle, nodes: crate::routing::NodeRouter) -> Self {
        Self(AddressKeeper { handle, nodes })
    }

    async fn propose(
        &self,
        author: &Author,
        address: IpAddr,
        change: AddressChange,
        id: &str,
    ) -> Result<(), Status> {
        let write = Write::ChangeRouting(RoutingChange::Address { address, change });
        author
            .propose(&self.0.handle, write, parse_request_id(id)?)
            .await
            .map(drop)
    }
}

fn parse(text: &str) -> Result<IpAddr, Status> {
    text.parse()
        .map_err(|_invalid| invalid(format!("expected an IP address, found {text:.64?}")))
}
