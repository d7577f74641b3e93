//! `shoal network create NAME`.
//!
//! What of Docker's flags has no meaning here is refused with the reason.

use super::Client;
use crate::{
    complete::{Names, names},
    failure::usage,
    output::print,
    spec::{Pair, not_built, pair},
    verb::{request_id, service::warn},
    wire::refused,
};
use anyhow::Result;
use clap::ValueEnum;
use ipnet::IpNet;
use shoal_api::v1;
use shoal_core::model::{NetworkDriver, NetworkSpec};
use std::{collections::BTreeMap, net::IpAddr};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CreateArgs {
    /// Across nodes, each node's members among themselves, or on a link of the nodes themselves (-o parent=eth0)
    #[arg(short, long, default_value = "overlay")]
    driver: Driver,
    /// Range of its addresses; further ones are used once the first is full (one of the cluster's pools if not given)
    #[arg(long, value_name = "CIDR")]
    subnet: Vec<IpNet>,
    /// Part of a subnet that addresses are given from
    #[arg(long, value_name = "CIDR")]
    ip_range: Vec<IpNet>,
    /// Address of a subnet that no container is given
    #[arg(long, value_name = "ADDRESS")]
    gateway: Vec<IpAddr>,
    /// Further address that no container is given, with a name for it
    #[arg(long, value_name = "NAME=ADDRESS", value_parser = aux_address)]
    aux_address: Vec<(String, IpAddr)>,
    /// Replace the network `ingress`, which no service may be using
    #[arg(long)]
    ingress: bool,
    /// No way out
    #[arg(long)]
    internal: bool,
    /// Kept and shown: `shoal run` joins any network, since it starts a service
    #[arg(long)]
    attachable: bool,
    /// Answer names with IPv6 addresses too; with --ipv6=false members have none at all
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ipv6: Option<bool>,
    /// With --ipv4=false members have IPv6 addresses alone
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    ipv4: Option<bool>,
    /// Label of the network
    #[arg(long, value_name = "KEY=VALUE", value_parser = pair)]
    label: Vec<Pair>,
    /// Option of the driver; encrypted=false sends packets between nodes in plain
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = pair)]
    opt: Vec<Pair>,
    /// Keep these settings for networks that are made from them
    #[arg(long, conflicts_with = "config_from")]
    config_only: bool,
    /// Make the network from settings that were kept
    #[arg(long, value_name = "NETWORK", add = names(Names::Networks))]
    config_from: Option<String>,
    /// With --config-only: the options are for this node alone
    #[arg(long, value_name = "NODE", requires = "config_only", add = names(Names::Nodes))]
    node: Vec<String>,
    /// Taken for Docker's sake: a network is the cluster's
    #[arg(long, hide = true, value_parser = ["swarm", "cluster", "global", "local"])]
    scope: Option<String>,
    #[command(flatten)]
    refused: Refused,
    name: String,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Driver {
    Overlay,
    Bridge,
    Macvlan,
    Ipvlan,
}

// Docker's flags that are known and not carried out.
#[derive(Clone, Debug, clap::Args)]
struct Refused {
    #[arg(long, hide = true, value_parser = not_built("addresses are given by the cluster"))]
    ipam_driver: Option<String>,
    #[arg(long, hide = true, value_parser = not_built("addresses are given by the cluster"))]
    ipam_opt: Vec<String>,
}

pub(crate) async fn run(client: &Client, args: CreateArgs) -> Result<()> {
    let spec = spec(args).map_err(usage)?;
    let connection = client.connect().await?;
    let request = v1::CreateNetworkRequest {
        spec: Some(spec.into()),
        request_id: request_id(),
    };
    let made = connection
        .control()
        .create_network(request)
        .await
        .map_err(refused)?
        .into_inner();
    warn(&made.warnings);
    print(&format!("{}\n", made.id))
}

fn aux_address(text: &str) -> Result<(String, IpAddr), String> {
    let parsed = text
        .split_once('=')
        .and_then(|(name, address)| Some((name.to_owned(), address.parse().ok()?)));
    parsed.ok_or_else(|| format!("expected a name and an address such as router=10.9.0.2, found {text:?}"))
}

/// The spec that the flags ask for.
fn spec(args: CreateArgs) -> Result<NetworkSpec, String> {
    let with_v6 = args.subnet.iter().any(|subnet| subnet.addr().is_ipv6());
    if with_v6 && args.ipv6 == Some(false) {
        return Err("--ipv6=false: the network is given an IPv6 subnet all the same".to_owned());
    }
    let without_ipv4 = args.ipv4 == Some(false);
    let plain = |pairs: Vec<Pair>| -> BTreeMap<String, String> {
        let pairs = pairs.into_iter();
        pairs
            .map(|pair| (pair.key, pair.value.unwrap_or_default()))
            .collect()
    };
    let on_wire = args.config_only || matches!(args.driver, Driver::Macvlan | Driver::Ipvlan);
    let mut options = plain(args.opt);
    let mut node_options = BTreeMap::new();
    if !args.node.is_empty() {
        let options = std::mem::take(&mut options);
        node_options.extend(args.node.into_iter().map(|node| (node, options.clone())));
    }
    Ok(NetworkSpec {
        name: args.name,
        labels: plain(args.label),
        driver: match args.driver {
            Driver::Overlay => NetworkDriver::Overlay,
            Driver::Bridge => NetworkDriver::Bridge,
            Driver::Macvlan => NetworkDriver::Macvlan,
            Driver::Ipvlan => NetworkDriver::Ipvlan,
        },
        internal: args.internal,
        attachable: args.attachable,
        // On a link of the hosts a range of the cluster's means nothing to the others there.
        ipv6: args.ipv6.unwrap_or(!on_wire || with_v6 || without_ipv4),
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
        spec(line.args)
    }

    #[test]
    fn flags_make_a_spec() {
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
    fn settings_are_for_all_nodes_or_for_some() {
        let all = spec_of("--config-only --subnet 192.168.7.0/24 -o parent=eth0 lan").unwrap();
        assert!(all.config_only && !all.ipv6);
        assert_eq!(all.options["parent"], "eth0");
        let one = spec_of("--config-only --node n2 --node n3 -o parent=ens3 lan").unwrap();
        assert!(one.options.is_empty());
        assert_eq!(one.node_options["n3"]["parent"], "ens3");
        let made = spec_of("-d macvlan --config-from lan office").unwrap();
        assert_eq!(made.config_from.as_deref(), Some("lan"));
        assert_eq!((made.driver, made.ipv6), (NetworkDriver::Macvlan, false));
    }

    #[test]
    fn what_is_not_carried_out_says_why() {
        for (line, expect) in [
            ("--aux-address 10.9.0.1 x", "router=10.9.0.2"),
            ("--node n2 x", "--config-only"),
            ("--config-only --config-from y x", "cannot be used with"),
            ("--driver weave x", "overlay, bridge, macvlan, ipvlan"),
            ("--subnet nonsense x", "subnet"),
            ("--subnet fd09::/64 --ipv6=false x", "IPv6 subnet all the same"),
        ] {
            let error = spec_of(line).unwrap_err();
            assert!(error.contains(expect), "{line}: {error}");
        }
    }
}
