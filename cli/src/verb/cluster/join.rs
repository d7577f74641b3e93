//! `shoal cluster join`: makes the node whose daemon is asked a member of a cluster that exists.
//!
//! The token decides the role. A refusal leaves the node as it was. A member only learns the managers' new addresses.

use super::Client;
use crate::{
    failure::usage,
    output::{note, print},
    verb::node::AvailabilityArg,
    wire::refused,
};
use anyhow::Result;
use shoal_api::{identity::JoinToken, v1};

/// The port of a manager unless its address names another.
const PORT: u16 = 2377;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Join token, as `shoal cluster join-token` on a manager prints it (a member needs none)
    #[arg(long, default_value = "", hide_default_value = true)]
    token: String,
    /// Address to listen on if this node becomes a manager, IP|INTERFACE[:PORT] (the daemon's setting if not given)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    listen_addr: String,
    /// Address by which others reach this node, HOST|INTERFACE[:PORT] (the one that leads to the manager if not given)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    advertise_addr: String,
    /// Address or interface for containers' traffic between nodes (the advertised address if not given)
    #[arg(long, value_name = "ADDRESS", default_value = "", hide_default_value = true)]
    data_path_addr: String,
    /// May this node take tasks?
    #[arg(long, default_value = "active")]
    availability: AvailabilityArg,
    /// Managers of the cluster; one that answers is enough
    #[arg(required = true, value_name = "HOST[:PORT]", value_parser = manager)]
    managers: Vec<String>,
}

/// `host:port`.
fn manager(text: &str) -> Result<String, String> {
    let expected =
        || format!("expected a manager's address such as 10.0.0.1 or 10.0.0.1:{PORT}, found {text:?}");
    if text.is_empty() || text.contains(['/', ' ']) {
        return Err(expected());
    }
    // An IPv6 address has colons of its own, and stands in brackets where a port follows.
    if text.parse::<std::net::Ipv6Addr>().is_ok() {
        return Ok(format!("[{text}]:{PORT}"));
    }
    match text.rsplit_once(':') {
        Some((host, _)) if host.starts_with('[') && !host.ends_with(']') => Ok(format!("{text}:{PORT}")),
        Some((host, port)) if !host.is_empty() && port.parse::<u16>().is_ok() => Ok(text.to_owned()),
        Some(_) => Err(expected()),
        None => Ok(format!("{text}:{PORT}")),
    }
}

pub(crate) async fn run(client: &Client, args: JoinArgs) -> Result<()> {
    // Said before a daemon is asked: a token that was cut while it was copied is the usual fault.
    // The byte-order mark is from `$(cat FILE)`, if Windows saved the file.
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
        availability: args.availability.wire().into(),
        reconnect: true,
    };
    let joined = connection.bootstrap().join(request).await;
    let joined = joined.map_err(refused)?.into_inner();
    let role = match joined.role() {
        v1::Role::Manager => "manager",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    };
    if joined.reconnected {
        for problem in &joined.problems {
            note(&format!("Not ready yet: {problem}"));
        }
        return print(&format!(
            "This node ({}) already belongs to cluster {} as a {role}. It now also uses the given addresses.\n",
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
    fn managers_get_the_usual_port() {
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
            assert_eq!(manager(text).ok().as_deref(), expect, "{text}");
        }
    }
}
