//! Renders networks as rows of `network ls` and as JSON, and formats addresses.
//!
//! The keys are Docker's. `Scope` is `cluster` for networks that span nodes.

pub(crate) mod verify;

use super::{format_labels, short_id};
use crate::{
    output::{Column, Listing},
    units::rfc3339,
};
use serde_json::{Value, json};
use shoal_api::v1::NetworkService;
use shoal_core::model::{Addresses, Attachment, Network};
use shoal_docker_json::{Dialect, network};

/// A network with its owner and usage counts.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) network: Network,
    /// The stack's name, or empty if there is none.
    pub(crate) stack: String,
    pub(crate) services: u32,
    /// Number of unfinished tasks that hold an address.
    pub(crate) tasks: u32,
}

impl Summary {
    /// Returns whether `prune` may remove the network.
    pub(crate) fn is_unused(&self) -> bool {
        !self.network.spec.ingress && self.stack.is_empty() && self.services == 0
    }
}

/// A service attached to a network.
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) id: String,
    pub(crate) name: String,
    /// `None` if the service uses DNS round-robin.
    pub(crate) vip: Option<Addresses>,
    pub(crate) aliases: Vec<String>,
    pub(crate) running: u32,
    pub(crate) desired: u32,
}

impl TryFrom<NetworkService> for Member {
    type Error = anyhow::Error;

    fn try_from(service: NetworkService) -> Result<Self, Self::Error> {
        Ok(Self {
            id: service.id,
            name: service.name,
            vip: service.vip.map(TryInto::try_into).transpose()?,
            aliases: service.aliases,
            running: service.running,
            desired: service.desired,
        })
    }
}

const COLUMNS: &[Column] = &[
    Column::new("ID", "NETWORK ID"),
    Column::new("Name", "NAME"),
    Column::new("Driver", "DRIVER"),
    Column::new("Scope", "SCOPE"),
    Column::hidden("IPv4", "IPV4"),
    Column::hidden("IPv6", "IPV6"),
    Column::hidden("Subnets", "SUBNETS"),
    Column::hidden("Internal", "INTERNAL"),
    Column::hidden("Attachable", "ATTACHABLE"),
    Column::hidden("Ingress", "INGRESS"),
    Column::hidden("Encrypted", "ENCRYPTED"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Stack", "STACK"),
    Column::hidden("Services", "SERVICES"),
    Column::hidden("Tasks", "TASKS"),
    Column::hidden("CreatedAt", "CREATED AT"),
];

pub(crate) fn listing(networks: &[Summary], no_trunc: bool) -> Listing {
    let mut networks: Vec<_> = networks.iter().collect();
    networks.sort_by(|a, b| a.network.spec.name.cmp(&b.network.spec.name));
    let mut listing = Listing::new(COLUMNS);
    for summary in networks {
        let network = &summary.network;
        let spec = &network.spec;
        listing.push(vec![
            short_id(network.id.as_str(), no_trunc).into(),
            spec.name.as_str().into(),
            spec.driver.name().into(),
            network::scope(spec.driver, Dialect::Shoal).into(),
            network.status.v4.is_some().into(),
            network.status.v6.is_some().into(),
            subnets(network).join(", ").into(),
            spec.internal.into(),
            spec.attachable.into(),
            spec.ingress.into(),
            spec.is_encrypted().into(),
            format_labels(&spec.labels).into(),
            summary.stack.as_str().into(),
            summary.services.into(),
            summary.tasks.into(),
            rfc3339(network.meta.created_at).into(),
        ]);
    }
    listing
}

/// Returns the allocated subnets, IPv4 first.
pub(crate) fn subnets(network: &Network) -> Vec<String> {
    network.status.ranges().map(|subnet| subnet.to_string()).collect()
}

pub(crate) fn json(summary: &Summary, members: &[Member]) -> Value {
    let mut object = network::write(&summary.network, &summary.stack, Dialect::Shoal);
    object["Services"] = members.iter().map(member_json).collect();
    object["Tasks"] = summary.tasks.into();
    object
}

fn member_json(member: &Member) -> (String, Value) {
    let vips = member.vip.into_iter().flat_map(Addresses::iter);
    let vips: Vec<_> = vips.map(|address| address.to_string()).collect();
    let value = json!({
        "ID": member.id,
        "VirtualIPs": vips,
        "Aliases": member.aliases,
        "RunningTasks": member.running,
        "DesiredTasks": member.desired,
    });
    (member.name.clone(), value)
}

/// Returns all addresses of these attachments.
pub(crate) fn addresses(attachments: &[Attachment]) -> Vec<String> {
    let all = attachments
        .iter()
        .flat_map(|attachment| attachment.addresses.iter());
    all.map(|address| address.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ListArgs;
    use shoal_core::model::{IdGen, Meta, NetworkId, NetworkSpec, NetworkStatus};

    fn summary() -> Summary {
        let mut ids = IdGen::from_number(1);
        Summary {
            network: Network {
                id: NetworkId::mint(&mut ids),
                meta: Meta::default(),
                spec: NetworkSpec {
                    name: "app_front".to_owned(),
                    internal: true,
                    ipv6: true,
                    ..NetworkSpec::default()
                },
                stack: None,
                status: NetworkStatus {
                    v4: Some("10.128.4.0/22".parse().unwrap()),
                    v6: Some("fd00:1::/64".parse().unwrap()),
                    ..NetworkStatus::default()
                },
            },
            stack: "app".to_owned(),
            services: 1,
            tasks: 3,
        }
    }

    #[test]
    fn json_and_table_match_docker() {
        let summary = summary();
        let member = Member {
            id: "s1".to_owned(),
            name: "app_web".to_owned(),
            vip: Some(Addresses {
                v4: Some([10, 128, 4, 2].into()),
                v6: None,
            }),
            aliases: vec!["web".to_owned()],
            running: 2,
            desired: 3,
        };
        let value = json(&summary, &[member]);
        for (key, expect) in [
            ("Name", json!("app_front")),
            ("Id", json!(summary.network.id.as_str())),
            ("Scope", json!("cluster")),
            ("Driver", json!("overlay")),
            ("EnableIPv6", json!(true)),
            ("Internal", json!(true)),
            ("Ingress", json!(false)),
            ("Stack", json!("app")),
            (
                "IPAM",
                json!({"Driver": "default", "Config": [{"Subnet": "10.128.4.0/22"}, {"Subnet": "fd00:1::/64"}]}),
            ),
            (
                "Services",
                json!({"app_web": {
                    "ID": "s1", "VirtualIPs": ["10.128.4.2"], "Aliases": ["web"], "RunningTasks": 2, "DesiredTasks": 3,
                }}),
            ),
        ] {
            assert_eq!(value[key], expect, "{key}");
        }
        let short = short_id(summary.network.id.as_str(), false);
        let table = listing(&[summary], false).render(&ListArgs::default()).unwrap();
        let words: Vec<_> = table.split_whitespace().collect();
        let expect = [
            "NETWORK",
            "ID",
            "NAME",
            "DRIVER",
            "SCOPE",
            short.as_str(),
            "app_front",
            "overlay",
            "cluster",
        ];
        assert_eq!(words, expect);
    }
}
