//! Translates macvlan and ipvlan networks, whose members attach directly to a host interface.
//!
//! Does no I/O. The managers send the user's driver options. Those given for this node override the
//! network-wide ones.

use crate::network::node_side::to_prefix;
use shoal_core::model::{self, NodeId, UnderlayError};
use shoal_core::plan::dispatcher::TableUnderlay;
use shoal_overlay_net::desired::{IpvlanFlag, IpvlanMode, MacvlanMode, Subinterface, SubinterfaceKind};

pub(super) fn wire(node: &NodeId, described: &TableUnderlay) -> Result<Option<Subinterface>, UnderlayError> {
    let mut options = described.options.clone();
    if let Some(overrides) = described.node_options.get(node.as_str()) {
        options.extend(overrides.clone());
    }
    let wire = model::UnderlayConfig::from_options(described.driver, &options)?;
    Ok(wire.map(|wire| Subinterface {
        parent: wire.parent,
        kind: kind(wire.kind),
        subnets: described.subnets.iter().map(to_prefix).collect(),
        gateways: described.gateways.iter().copied().collect(),
    }))
}

fn kind(kind: model::UnderlayKind) -> SubinterfaceKind {
    match kind {
        model::UnderlayKind::Macvlan(mode) => SubinterfaceKind::Macvlan(match mode {
            model::MacvlanMode::Bridge => MacvlanMode::Bridge,
            model::MacvlanMode::Private => MacvlanMode::Private,
            model::MacvlanMode::Vepa => MacvlanMode::Vepa,
            model::MacvlanMode::Passthru => MacvlanMode::Passthru,
        }),
        model::UnderlayKind::Ipvlan(mode, flag) => {
            let mode = match mode {
                model::IpvlanMode::L2 => IpvlanMode::L2,
                model::IpvlanMode::L3 => IpvlanMode::L3,
                model::IpvlanMode::L3s => IpvlanMode::L3s,
            };
            let flag = match flag {
                model::IpvlanFlag::Bridge => IpvlanFlag::Bridge,
                model::IpvlanFlag::Private => IpvlanFlag::Private,
                model::IpvlanFlag::Vepa => IpvlanFlag::Vepa,
            };
            SubinterfaceKind::Ipvlan(mode, flag)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::node;
    use shoal_core::model::NetworkDriver;

    #[test]
    fn node_options_override_network_options() {
        let parent = |name: &str| [("parent".to_owned(), name.to_owned())].into();
        let described = TableUnderlay {
            driver: NetworkDriver::Macvlan,
            subnets: vec!["192.168.7.0/24".parse().unwrap()],
            gateways: vec!["192.168.7.1".parse().unwrap()],
            options: parent("eth0"),
            node_options: [(node(2).to_string(), parent("ens3"))].into(),
        };
        for (number, expect) in [(1, "eth0"), (2, "ens3")] {
            let wire = wire(&node(number), &described).unwrap().unwrap();
            assert_eq!(wire.parent, expect);
            assert_eq!(wire.kind, SubinterfaceKind::Macvlan(MacvlanMode::Bridge));
            assert_eq!(wire.gateways.v4, "192.168.7.1".parse().ok());
            assert!(wire.subnets[0].contains("192.168.7.9".parse().unwrap()));
        }
    }
}
