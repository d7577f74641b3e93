//! A network's IP address management (IPAM) settings.
//!
//! Docker returns a subnet's settings as the client spelled them, and clients compare them as text.

use super::{SWARM_SCOPE, create_request, shown_scope, shown_subnets};
use crate::{
    Dialect, Fields, ReadError,
    value::{list, omit_empty},
};
use ipnet::IpNet;
use serde_json::{Map, Value, json};
use shoal_core::{
    model::{Network, NetworkSpec},
    plan::allocator::gateways,
};
use std::{collections::BTreeMap, net::IpAddr};

/// Writes each subnet with its range, gateway and auxiliary addresses.
pub(super) fn write_configs(network: &Network, dialect: Dialect) -> Value {
    let spec = &network.spec;
    let request = match dialect {
        Dialect::Engine => create_request(spec),
        Dialect::Shoal => Value::Null,
    };
    let sent: BTreeMap<IpNet, &Value> = (request["Config"].as_array().into_iter().flatten())
        .filter_map(|config| Some((config["Subnet"].as_str()?.parse().ok()?, config)))
        .collect();
    let mut subnets: Vec<IpNet> = shown_subnets(network, dialect).collect();
    let hidden: Vec<IpNet> = (sent.keys().copied())
        .filter(|subnet| !subnets.contains(subnet))
        .collect();
    subnets.extend(hidden);
    let gateways = if spec.host_gateways {
        gateways(network)
    } else {
        spec.gateways.clone()
    };
    list(subnets, |subnet| {
        let gateway = gateways.iter().find(|gateway| subnet.contains(*gateway));
        let Some(mut config) = sent.get(&subnet).map(|config| Value::clone(config)) else {
            return write_config(spec, subnet, gateway);
        };
        // Docker adds the default gateway to the client's settings only in a swarm network.
        if config["Gateway"].is_null() && shown_scope(spec, dialect) == SWARM_SCOPE {
            config["Gateway"] = json!(gateway);
        }
        omit_empty(config)
    })
}

/// Reads `IPAM` into the address fields of an otherwise empty spec. Also returns its `Config` and `Options`
/// as they were sent.
pub(super) fn read(mut fields: Fields) -> Result<(NetworkSpec, Value), ReadError> {
    fields.expect("Driver", &["default"])?;
    // The default driver stores options without acting on them.
    let options: BTreeMap<String, String> = fields.take("Options")?;
    let mut spec = NetworkSpec::default();
    let mut sent = Vec::new();
    for mut config in fields.objects("Config")? {
        let mut text = Map::new();
        for key in ["Subnet", "IPRange", "Gateway", "AuxiliaryAddresses"] {
            text.insert(key.to_owned(), config.clone().take(key)?);
        }
        match config.take_parsed("Subnet", "a subnet such as 10.9.0.0/24")? {
            Some(subnet) => {
                spec.subnets.push(subnet);
                spec.gateways
                    .extend(config.take_parsed::<IpAddr>("Gateway", "an IP address")?);
                text.retain(|_, value| crate::is_non_zero(value));
                sent.push(text);
            }
            // Ignore a gateway without a subnet: the subnet is allocated later and might not contain it.
            None => config.ignore(&["Gateway"]),
        }
        spec.ip_ranges
            .extend(config.take_parsed::<IpNet>("IPRange", "a range such as 10.9.0.128/25")?);
        let aux: BTreeMap<String, IpAddr> = config.take("AuxiliaryAddresses")?;
        spec.aux_addresses
            .extend(aux.into_iter().map(|(name, address)| (address, name)));
        config.finish()?;
    }
    fields.finish()?;
    Ok((spec, json!({"Config": sent, "Options": options})))
}

fn write_config(spec: &NetworkSpec, subnet: IpNet, gateway: Option<&IpAddr>) -> Value {
    let aux = spec.aux_addresses.iter();
    let aux: Map<_, _> = aux
        .filter(|(address, _)| subnet.contains(*address))
        .map(|(address, name)| (name.clone(), json!(address)))
        .collect();
    omit_empty(json!({
        "Subnet": subnet,
        "IPRange": spec.ip_ranges.iter().find(|range| subnet.contains(*range)),
        "Gateway": gateway,
        "AuxiliaryAddresses": aux,
    }))
}
