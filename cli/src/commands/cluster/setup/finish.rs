//! The last steps of `cluster setup`: the backups, the floating address, and the checks of the result.

use super::{Client, SetupArgs, backups, checks::public_address};
use crate::{
    commands::{address, cluster::servers::Server, network::verify, status},
    failure::hinted,
    output::{ListArgs, note_line, print},
    response::rpc_error,
};
use anyhow::Result;
use futures::future::join_all;
use shoal_api::v1;
use std::{io::ErrorKind, net::IpAddr, time::Duration};
use tokio::{net::TcpStream, time::timeout};

/// Allows for two lost packets.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn run(client: &Client, args: &SetupArgs, servers: &[Server]) -> Result<()> {
    let name = &args.name;
    // No failure of a later step may leave the cluster without backups.
    if args.backup.is_some() {
        backups::schedule(client, name).await?;
    }
    let floating = match args.address {
        Some(floating) => address::ensure(&client.connect().await?, floating).await,
        None => Ok(()),
    };
    if !verify::warn(client).await? {
        return Err(hinted(
            "the network does not work yet",
            "Follow the advice above, and repeat the command.",
        ));
    }
    floating?;
    if Box::pin(status::run(client, ListArgs::default())).await.is_err() {
        note_line(&format!(
            "shoal: warning: the cluster has problems; see `shoal status --to {name}`"
        ));
    }
    let addresses = match args.address {
        Some(floating) => vec![floating],
        None => join_all(servers.iter().map(public_address))
            .await
            .into_iter()
            .flatten()
            .collect(),
    };
    try_ports(client, &addresses).await?;
    if !addresses.is_empty() {
        let addresses = Vec::from_iter(addresses.iter().map(ToString::to_string)).join(", ");
        print(&format!("Point your sites' DNS records at {addresses}.\n"))?;
    }
    if let Some(host) = &args.dashboard_host {
        print(&format!(
            "The dashboard is at https://{host}. For a login link, run `shoal user create --to {name} --role admin NAME` and `shoal user invite --to {name} NAME`.\n"
        ))?;
    }
    print(&format!(
        "The cluster {name} is ready. Deploy with `shoal up --to {name}`, and see it with `shoal dashboard --to {name}`.\n"
    ))
}

/// Tries the ports of routes as a visitor would. Only this shows a firewall of the provider.
async fn try_ports(client: &Client, addresses: &[IpAddr]) -> Result<()> {
    let routes = client
        .connect()
        .await?
        .routing()
        .list_routes(v1::ListRoutesRequest {})
        .await;
    let settings = routes
        .map_err(rpc_error)?
        .into_inner()
        .settings
        .unwrap_or_default();
    let ports = shoal_core::model::RoutingSettings::try_from(settings)?.ports();
    let attempts = addresses.iter().map(async |address| {
        let open = join_all(ports.map(|port| is_open(*address, port))).await;
        let closed = ports.iter().zip(open).filter(|(_, is_open)| !is_open);
        let closed = Vec::from_iter(closed.map(|(port, _)| port.to_string())).join(" and ");
        if !closed.is_empty() {
            note_line(&format!(
                "shoal: warning: this machine does not reach TCP port {closed} of {address}, so visitors may not reach your \
                 sites; check the firewalls of the server and of its provider"
            ));
        }
    });
    join_all(attempts).await;
    Ok(())
}

/// Counts a refusal as open, because nothing listens before the first route.
async fn is_open(address: IpAddr, port: u16) -> bool {
    let attempt = timeout(CONNECT_TIMEOUT, TcpStream::connect((address, port))).await;
    attempt.is_ok_and(|result| {
        result
            .err()
            .is_none_or(|error| error.kind() == ErrorKind::ConnectionRefused)
    })
}
