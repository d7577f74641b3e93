//! `shoal cluster join`: adds the connected node to an existing cluster.
//!
//! The token determines the role. A rejected join leaves the node unchanged. For a node that is already a
//! member, the command only adds manager addresses.

use super::Client;
use crate::{
    commands::node::AvailabilityArg,
    failure::usage,
    output::{note, print},
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::{identity::JoinToken, v1};

/// The default port of a manager.
const DEFAULT_PORT: u16 = 2377;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Join token from `shoal cluster join-token` (not needed for an existing member)
    #[arg(long, default_value = "", hide_default_value = true)]
    token: String,
    /// Listen address for a manager or for image transfers: IP|INTERFACE[:PORT] (default: the daemon's setting)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Address advertised to other nodes: HOST|INTERFACE[:PORT] (default: the local address used to reach the
    /// manager)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface for container traffic between nodes (default: the advertised address)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// Availability of the node
    #[arg(long, default_value = "active")]
    availability: AvailabilityArg,
    /// Manager addresses; one reachable manager is enough
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = parse_manager_address)]
    managers: Vec<String>,
}

/// Parses a manager address into `host:port`.
pub(super) fn parse_manager_address(text: &str) -> Result<String, String> {
    let expected = || {
        format!("expected a manager's address such as 10.0.0.1 or 10.0.0.1:{DEFAULT_PORT}, found {text:?}")
    };
    if text.is_empty() || text.contains(['/', ' ']) {
        return Err(expected());
    }
    // An IPv6 address contains colons, and needs brackets when a port follows.
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok(format!("[{text}]:{DEFAULT_PORT}"));
    }
    match text.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') && !host.ends_with(']') => {
            Ok(format!("{text}:{DEFAULT_PORT}"))
        }
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        Some(_) => Err(expected()),
        None => Ok(format!("{text}:{DEFAULT_PORT}")),
    }
}

pub(crate) async fn run(client: &Client, args: JoinArgs) -> Result<()> {
    // Validate the token before contacting the daemon: a truncated copy is the most common mistake. The
    // byte-order mark comes from `$(cat FILE)` on a file saved by Windows.
    let token = Some(args.token.trim_start_matches('\u{feff}')).filter(|token| !token.is_empty());
    let token = token.map(|token| token.parse::<JoinToken>()).transpose();
    let token = token.map_err(|error| usage(format!("--token: {error}")))?;
    let connection = client.connect().await?;
    let request = v1::JoinClusterRequest {
        token: token.map(|token| token.to_string()).unwrap_or_default(),
        managers: args.managers,
        listen_address: args.listen_addr,
        advertise_address: args.advertise_addr,
        data_path_address: args.data_path_addr,
        availability: args.availability.to_proto().into(),
        reconnect: true,
    };
    let joined = connection.bootstrap().join(request).await;
    let joined = joined.map_err(rpc_error)?.into_inner();
    let role = match joined.role() {
        v1::Role::Manager => "manager",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    };
    if joined.reconnected {
        for problem in &joined.problems {
            note(&format!("Not ready yet: {problem}"));
        }
        return print(&format!(
            "This node ({}) already belongs to cluster {} as a {role}. It now also uses the given addresses, and has their root CA.\n",
            joined.node_id, joined.cluster_id
        ));
    }
    print(&format!(
        "This node ({}) joined cluster {} as a {role}.\n",
        joined.node_id, joined.cluster_id
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adds_default_port() {
        for (text, expect) in [
            ("10.0.0.1", Some("10.0.0.1:2377")),
            ("10.0.0.1:99", Some("10.0.0.1:99")),
            ("one.example", Some("one.example:2377")),
            ("fd00::1", Some("[fd00::1]:2377")),
            ("[fd00::1]", Some("[fd00::1]:2377")),
            ("[fd00::1]:99", Some("[fd00::1]:99")),
            ("", None),
            ("tcp://10.0.0.1", None),
            ("one:port", None),
            (":99", None),
        ] {
            assert_eq!(parse_manager_address(text).ok().as_deref(), expect, "{text}");
        }
    }
}
