//! `shoal address …`: manages the IP addresses that the cluster keeps on healthy nodes.

use super::{Client, request_id};
use crate::{
    connect::Connection,
    failure::hinted,
    output::{Column, ListArgs, Listing, one_line, print},
    response::rpc_error,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use std::{net::IpAddr, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, clap::Subcommand)]
#[command(defer = true)]
pub(crate) enum AddressCommand {
    /// Add a floating address, and wait until a node has it
    Create {
        /// An IPv4 or IPv6 address that no machine has
        address: IpAddr,
        /// Keep it only on nodes that match this constraint; may be repeated
        #[arg(long, value_name = "CONSTRAINT")]
        nodes: Vec<String>,
        /// Network interface (default: the one whose subnet contains the address)
        #[arg(long, value_name = "NAME")]
        interface: Option<String>,
        /// Job that routes the address to a node at a cloud provider
        #[arg(long, value_name = "SERVICE", conflicts_with = "interface")]
        hook: Option<String>,
    },
    /// List floating addresses
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Remove a floating address
    #[command(visible_alias = "remove")]
    Rm {
        /// The address
        address: IpAddr,
    },
}

const COLUMNS: &[Column] = &[
    Column::new("Address", "ADDRESS"),
    Column::new("Node", "NODE"),
    Column::new("Hook", "HOOK"),
    Column::new("State", "STATE"),
    Column::hidden("Nodes", "NODES"),
    Column::hidden("Interface", "INTERFACE"),
];

pub(crate) async fn run(client: &Client, command: AddressCommand) -> Result<()> {
    let connection = client.connect().await?;
    match command {
        AddressCommand::Create {
            address,
            nodes,
            interface,
            hook,
        } => {
            let spec = v1::FloatingSpec {
                nodes,
                interface: interface.unwrap_or_default(),
                hook: hook.unwrap_or_default(),
            };
            create(&connection, address, spec).await
        }
        AddressCommand::Rm { address } => {
            let request = v1::RemoveAddressRequest {
                address: address.to_string(),
                request_id: request_id(),
            };
            connection
                .floating_addresses()
                .remove_address(request)
                .await
                .map_err(rpc_error)?;
            print(&format!("{address}\n"))
        }
        AddressCommand::Ls(args) => {
            let mut listing = Listing::new(COLUMNS);
            for summary in list(&connection).await? {
                let v1::FloatingAddress {
                    spec,
                    confirmed,
                    error,
                    ..
                } = summary.state.unwrap_or_default();
                let state = match (confirmed, error.is_empty()) {
                    (true, _) => "active".to_owned(),
                    (false, true) => "moving".to_owned(),
                    (false, false) => error,
                };
                let spec = spec.unwrap_or_default();
                listing.push(
                    [
                        summary.address,
                        summary.node,
                        spec.hook,
                        state,
                        spec.nodes.join(", "),
                        spec.interface,
                    ]
                    .map(Into::into)
                    .into(),
                );
            }
            print(&listing.render(&args)?)
        }
    }
}

/// Creates an address in the nodes' subnet, unless the cluster has it.
pub(crate) async fn ensure(connection: &Connection, address: IpAddr) -> Result<()> {
    let text = address.to_string();
    if list(connection).await?.iter().any(|known| known.address == text) {
        wait_until_held(connection, &text).await
    } else {
        create(connection, address, v1::FloatingSpec::default()).await
    }
}

async fn create(connection: &Connection, address: IpAddr, spec: v1::FloatingSpec) -> Result<()> {
    let request = v1::CreateAddressRequest {
        address: address.to_string(),
        spec: Some(spec),
        request_id: request_id(),
    };
    connection
        .floating_addresses()
        .create_address(request)
        .await
        .map_err(rpc_error)?;
    wait_until_held(connection, &address.to_string()).await
}

/// Waits for the leader's verdict, which it gives at the latest when a hook times out.
async fn wait_until_held(connection: &Connection, address: &str) -> Result<()> {
    loop {
        let found = list(connection)
            .await?
            .into_iter()
            .find(|it| it.address == address)
            .context("the address was removed")?;
        let state = found.state.unwrap_or_default();
        if state.confirmed {
            return print(&format!("{address} is on node {}.\n", one_line(&found.node)));
        } else if !state.error.is_empty() {
            return Err(hinted(
                one_line(&state.error),
                "The cluster keeps trying. `shoal address rm` removes the address.",
            ));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn list(connection: &Connection) -> Result<Vec<v1::AddressSummary>> {
    Ok(connection
        .floating_addresses()
        .list_addresses(v1::ListAddressesRequest {})
        .await
        .map_err(rpc_error)?
        .into_inner()
        .addresses)
}
