//! Finds the addresses at which the servers reach each other. Changes nothing.

use super::{Existing, SetupArgs, checks::public_address, is_manager};
use crate::{
    commands::cluster::servers::{Server, all_of},
    context::add_missing,
    failure::hinted,
};
use anyhow::Result;
use futures::future::join_all;
use shoal_core::model::host_of;
use std::net::IpAddr;

/// The port of encrypted traffic between containers.
const MESH_PORT: u16 = 51877;

/// The number of datagrams that each server sends to each other. One that is lost by chance must not fail the check.
const DATAGRAMS: u64 = 8;

/// The addresses for a run.
#[derive(Default)]
pub(super) struct Addresses<'a> {
    /// One for each new server. An empty one leaves the choice to its daemon.
    pub(super) new: Vec<String>,
    /// The cluster's only node with its next address, if the new servers do not reach its present one.
    pub(super) moved: Option<(&'a Server, String)>,
}

pub(super) async fn find<'a>(
    args: &SetupArgs,
    servers: &'a [Server],
    existing: &Existing,
) -> Result<Addresses<'a>> {
    let mut choosing = Vec::from_iter(servers.iter().filter(|server| server.fact("cluster").is_empty()));
    let mover = unreachable_member(&choosing, servers, existing).await?;
    // Nothing can probe a single new server, so it uses the address with which it reaches the manager.
    if matches!(servers, [_]) && existing.client.is_some() && args.subnet.is_none() {
        return Ok(Addresses {
            new: vec![String::new(); choosing.len()],
            moved: None,
        });
    }
    choosing.extend(mover);
    let mut new = choose(&choosing, servers, args).await?;
    let moved = mover.and_then(|server| Some((server, new.pop()?)));
    check_mesh_port(&choosing[..new.len()], &new, servers).await?;
    Ok(Addresses { new, moved })
}

/// Checks that the new servers reach a manager. Returns the cluster's only node if it needs another address for that: as
/// long as it was alone, nothing could test its choice.
async fn unreachable_member<'a>(
    new: &[&Server],
    all: &'a [Server],
    existing: &Existing,
) -> Result<Option<&'a Server>> {
    let managers = existing
        .nodes
        .iter()
        .filter(|node| is_manager(node) && node.node.is_active());
    let Some((node, address)) = managers
        .filter_map(|node| Some((node, &node.node.manager.as_ref()?.address)))
        .next()
    else {
        return Ok(None);
    };
    let host = [host_of(address)];
    let port = address.rsplit(':').next().unwrap_or_default().parse()?;
    let reached = all_of(join_all(new.iter().map(|server| server.reachable(port, &host))).await)?;
    let Some((stranger, _)) = new.iter().zip(&reached).find(|(_, found)| found.is_empty()) else {
        return Ok(None);
    };
    let problem = format!(
        "{} does not reach the manager {} at {address}",
        stranger.destination,
        node.hostname()
    );
    let open_port = format!("Open TCP {port}, and UDP 2378 and {MESH_PORT}, between the servers.");
    match all
        .iter()
        .find(|server| server.fact("node") == node.node.id.as_str())
    {
        _ if existing.nodes.len() > 1 => Err(hinted(problem, open_port)),
        Some(member) => Ok(Some(member)),
        None => Err(hinted(
            problem,
            format!("{open_port} Or name the manager's server too, which can then get another address."),
        )),
    }
}

/// Returns for each of the `choosing` servers an address that all others reach, preferably a private one.
async fn choose(choosing: &[&Server], all: &[Server], args: &SetupArgs) -> Result<Vec<String>> {
    let mut lists = Vec::new();
    let port = args.port;
    for server in choosing {
        // An address that several servers have belongs to a local bridge.
        let owners = |address: &str| {
            all.iter()
                .filter(|other| other.facts("address").any(|own| own == address))
                .count()
        };
        let unique = server.facts("address").filter(|address| owners(address) == 1);
        let mut list: Vec<IpAddr> = unique.filter_map(|address| address.parse().ok()).collect();
        list.sort_by_key(|address| {
            (
                address.is_ipv6(),
                !matches!(address, IpAddr::V4(v4) if v4.is_private()),
            )
        });
        add_missing(&mut list, public_address(server).await);
        list.retain(|address| args.subnet.is_none_or(|subnet| subnet.contains(address)));
        lists.push(Vec::from_iter(list.iter().map(ToString::to_string)));
    }
    let candidates = Vec::from_iter(lists.iter().flatten().map(String::as_str));
    let reached = all_of(join_all(all.iter().map(|server| server.reachable(port, &candidates))).await)?;
    all_of(choosing.iter().zip(&lists).map(|(server, list)| {
        let is_open = |address: &&String| {
            let mut probes = all.iter().zip(&reached);
            probes.all(|(other, found)| other.destination == server.destination || found.contains(address))
        };
        list.iter().find(is_open).cloned().ok_or_else(|| {
            hinted(
                format!(
                    "{}: the other servers reach port {port} at none of its addresses ({})",
                    server.destination,
                    list.join(", ")
                ),
                format!("Open TCP {port}, and UDP 2378 and {MESH_PORT}, between the servers."),
            )
        })
    }))
}

/// Fails if a new server receives none of the datagrams that the others send to its mesh port.
async fn check_mesh_port(new: &[&Server], addresses: &[String], all: &[Server]) -> Result<()> {
    if all.len() < 2 {
        return Ok(());
    }
    let count =
        async || all_of(join_all(new.iter().map(|server| server.send_datagrams(MESH_PORT, 0, &[]))).await);
    let before = count().await?;
    let sends = all.iter().map(async |sender| {
        let others = new
            .iter()
            .zip(addresses)
            .filter(|(server, _)| server.destination != sender.destination);
        let targets = Vec::from_iter(others.map(|(_, address)| address.as_str()));
        sender.send_datagrams(MESH_PORT, DATAGRAMS, &targets).await
    });
    all_of(join_all(sends).await)?;
    let counts = new.iter().zip(before).zip(count().await?);
    let silent = counts
        .filter(|((_, before), after)| before == after)
        .map(|((server, _), _)| {
            Err::<(), _>(hinted(
                format!(
                    "{}: the other servers do not reach its UDP port {MESH_PORT}",
                    server.destination
                ),
                format!("Open UDP 2378 and {MESH_PORT} between the servers."),
            ))
        });
    all_of(silent).map(drop)
}
