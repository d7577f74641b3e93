//! `shoal network create NAME`.
//!
//! Docker flags that Shoal does not support are rejected with a reason.

use super::Client;
use crate::{
    commands::{request_id, service::print_warnings},
    complete::{Names, names},
    failure::usage,
    output::print,
    response::rpc_error,
    spec::{Pair, one_of, parse_pair, unsupported},
};
use anyhow::Result;
use ipnet::IpNet;
use shoal_api::v1;
use shoal_core::model::{NetworkDriver, NetworkSpec};
use std::{collections::BTreeMap, net::IpAddr};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Network driver: overlay spans nodes, bridge is local to each node, macvlan and ipvlan use a host
    /// interface (-o parent=eth0)
    #[arg(short, long, default_value = "overlay", value_parser = one_of(NetworkDriver::NAMES))]
    driver: NetworkDriver,
    /// Subnet in CIDR format; further subnets are used once the first is full (default: from the cluster's
    /// pools)
    #[arg(long, value_name = "CIDR")]
    subnet: Vec<IpNet>,
    /// Allocate container addresses from this part of a subnet
    #[arg(long, value_name = "CIDR")]
    ip_range: Vec<IpNet>,
    /// Gateway address of a subnet; never assigned to a container
    #[arg(long, value_name = "ADDRESS")]
    gateway: Vec<IpAddr>,
    /// Named auxiliary address that is never assigned to a container
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = parse_aux_address)]
    aux_address: Vec<(String, IpAddr)>,
    /// Replace the `ingress` network, which must not be in use
    #[arg(long)]
    ingress: bool,
    /// Block traffic to outside the network
    #[arg(long)]
    internal: bool,
    /// Stored for compatibility; `shoal run` can attach to any network
    #[arg(long)]
    attachable: bool,
    /// Include IPv6 addresses in DNS responses; --ipv6=false disables IPv6 entirely
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ipv6: Option<bool>,
    /// Enable IPv4; --ipv4=false creates an IPv6-only network
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    ipv4: Option<bool>,
    /// Set a label on the network
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    label: Vec<Pair>,
    /// Set a driver option; encrypted=false disables encryption between nodes
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = parse_pair)]
    opt: Vec<Pair>,
    /// Create a configuration-only network
    #[arg(long, conflicts_with = "config_from")]
    config_only: bool,
    /// Copy the configuration from a configuration-only network
    #[arg(long, value_name = "NETWORK", add = names(Names::Networks))]
    config_from: Option<String>,
    /// With --config-only, apply the driver options to this node only
    #[arg(long, value_name = "NODE", requires = "config_only", add = names(Names::Nodes))]
    node: Vec<String>,
    /// Accepted for Docker compatibility; networks are always cluster-wide
    #[arg(long, hide = true, value_parser = ["swarm", "cluster", "global", "local"])]
    scope: Option<String>,
    #[command(flatten)]
    refused: UnsupportedFlags,
    /// Network name
    name: String,
}

// Docker flags that are recognized but not supported.
#[derive(Clone, Debug, clap::Args)]
struct UnsupportedFlags {
    #[arg(long, hide = true, value_parser = unsupported("addresses are allocated by the cluster"))]
    ipam_driver: Option<String>,
    #[arg(long, hide = true, value_parser = unsupported("addresses are allocated by the cluster"))]
    ipam_opt: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: CreateArgs) -> Result<()> {
    let spec = build_spec(args).map_err(usage)?;
    let connection = client.connect().await?;
    let request = v1::CreateNetworkRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
    };
    let response = connection
        .control()
        .create_network(request)
        .await
        .map_err(rpc_error)?
        .into_inner();
    print_warnings(&response.warnings);
    print(&format!("{}\n", response.id))
}

fn parse_aux_address(text: &str) -> Result<(String, IpAddr), String> {
    let parsed = text
        .split_once('=')
        .and_then(|(name, address)| Some((name.to_owned(), address.parse().ok()?)));
    parsed.ok_or_else(|| format!("expected a name and an address such as router=10.9.0.2, found {text:?}"))
}

/// Builds the spec from the flags.
fn build_spec(args: CreateArgs) -> Result<NetworkSpec, String> {
    let with_v6 = args.subnet.iter().any(|subnet| subnet.addr().is_ipv6());
    if with_v6 && args.ipv6 == Some(false) {
        return Err("--ipv6=false: conflicts with the given IPv6 subnet".to_owned());
    }
    let without_ipv4 = args.ipv4 == Some(false);
    let to_map = |pairs: Vec<Pair>| -> BTreeMap<String, String> {
        let pairs = pairs.into_iter();
        pairs
            .map(|pair| (pair.key, pair.value.unwrap_or_default()))
            .collect()
    };
    let uses_host_link = args.config_only || args.driver.is_underlay();
    let mut options = to_map(args.opt);
    let mut node_options = BTreeMap::new();
    if !args.node.is_empty() {
        let options = std::mem::take(&mut options);
        node_options.extend(args.node.into_iter().map(|node| (node, options.clone())));
    }
    Ok(NetworkSpec {
        name: args.name,
        labels: to_map(args.label),
        driver: args.driver,
        internal: args.internal,
        attachable: args.attachable,
        // On a macvlan or ipvlan network, IPv6 is off unless requested: the other machines on the physical
        // link would not know a subnet from the cluster's pool.
        ipv6: args.ipv6.unwrap_or(!uses_host_link || with_v6 || without_ipv4),
        ipv6_names: Some(args.ipv6.unwrap_or(with_v6 || without_ipv4)),
        without_ipv4,
        subnets: args.subnet,
        ip_ranges: args.ip_range,
        gateways: args.gateway,
        aux_addresses: args
            .aux_address
            .into_iter()
            .map(|(name, address)| (address, name))
            .collect(),
        options,
        node_options,
        config_only: args.config_only,
        config_from: args.config_from,
        ingress: args.ingress,
        ..NetworkSpec::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CreateArgs,
    }

    fn spec_of(line: &str) -> Result<NetworkSpec, String> {
        let words = ["create"].into_iter().chain(line.split(' '));
        let line = Line::try_parse_from(words).map_err(|error| error.to_string())?;
        build_spec(line.args)
    }

    #[test]
    fn flags_build_a_spec() {
        let spec = spec_of(
            "--driver bridge --subnet 10.9.0.0/24 --subnet fd09::/64 --internal --attachable --label a=b --label c \
             -o encrypted --scope swarm --ipv4 --subnet 10.10.0.0/24 --ip-range 10.9.0.128/25 --gateway 10.9.0.1 \
             --aux-address router=10.9.0.2 back",
        )
        .unwrap();
        assert_eq!(spec.name, "back");
        assert_eq!(spec.driver, NetworkDriver::Bridge);
        let subnets: Vec<_> = spec.subnets.iter().map(ToString::to_string).collect();
        assert_eq!(subnets, ["10.9.0.0/24", "fd09::/64", "10.10.0.0/24"]);
        assert!(
            spec.internal && spec.attachable && spec.ipv6 && spec.ipv6_names == Some(true) && !spec.ingress
        );
        assert_eq!(spec.ip_ranges, ["10.9.0.128/25".parse().unwrap()]);
        assert_eq!(spec.gateways, ["10.9.0.1".parse::<IpAddr>().unwrap()]);
        assert_eq!(spec.aux_addresses[&"10.9.0.2".parse().unwrap()], "router");
        assert_eq!(spec.labels["a"], "b");
        assert_eq!(spec.options["encrypted"], "");
        let plain = spec_of("front").unwrap();
        assert!(plain.ipv6 && plain.subnets.is_empty() && plain.driver == NetworkDriver::Overlay);
        for (line, expect) in [
            ("front", (true, false)),
            ("--ipv6 front", (true, true)),
            ("--ipv6=false front", (false, false)),
        ] {
            let spec = spec_of(line).unwrap();
            assert_eq!((spec.ipv6, spec.ipv6_names), (expect.0, Some(expect.1)), "{line}");
        }
        let v6 = spec_of("--ipv4=false front").unwrap();
        assert!(v6.without_ipv4 && v6.ipv6 && v6.ipv6_names == Some(true));
    }

    #[test]
    fn config_only_options_can_be_per_node() {
        let all = spec_of("--config-only --subnet 192.168.7.0/24 -o parent=eth0 lan").unwrap();
        assert!(all.config_only && !all.ipv6);
        assert_eq!(all.options["parent"], "eth0");
        let one = spec_of("--config-only --node n2 --node n3 -o parent=ens3 lan").unwrap();
        assert!(one.options.is_empty());
        assert_eq!(one.node_options["n3"]["parent"], "ens3");
        let response = spec_of("-d macvlan --config-from lan office").unwrap();
        assert_eq!(response.config_from.as_deref(), Some("lan"));
        assert_eq!((response.driver, response.ipv6), (NetworkDriver::Macvlan, false));
    }

    #[test]
    fn invalid_flags_give_a_reason() {
        for (line, expect) in [
            ("--aux-address 10.9.0.1 x", "router=10.9.0.2"),
            ("--node n2 x", "--config-only"),
            ("--config-only --config-from y x", "cannot be used with"),
            ("--driver weave x", "overlay, bridge, macvlan, ipvlan"),
            ("--subnet nonsense x", "subnet"),
            (
                "--subnet fd09::/64 --ipv6=false x",
                "conflicts with the given IPv6 subnet",
            ),
        ] {
            let error = spec_of(line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }
}
