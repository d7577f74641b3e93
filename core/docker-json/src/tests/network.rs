//! Reads and writes networks.

use super::fixture;
use crate::{Dialect, Fields, ReadError, network};
use serde_json::{Value, json};
use shoal_core::model::{Addresses, Network, NetworkDriver, NetworkSpec};

fn read(body: Value) -> Result<NetworkSpec, ReadError> {
    network::read_spec(Fields::new("", body).unwrap())
}

#[test]
fn parses_create_request() {
    let body = json!({
        "Driver": "bridge", "Scope": "", "IPAM": {"Driver": "default", "Options": {}, "Config": [{"Subnet": "10.9.0.0/24"}]},
        "Internal": true, "Attachable": false, "Ingress": false, "ConfigOnly": false, "ConfigFrom": null,
        "Options": {}, "Labels": {"a": "b"}, "Name": "n1",
    });
    let spec = read(body).unwrap();
    assert_eq!(
        (spec.name.as_str(), spec.driver, spec.internal),
        ("n1", NetworkDriver::Bridge, true)
    );
    assert_eq!(json!(spec.subnets), json!(["10.9.0.0/24"]));
    assert_eq!(
        read(json!({"Driver": "weave"})).unwrap_err().to_string(),
        "the network driver \"weave\" is not supported by Shoal"
    );
    assert_eq!(
        read(json!({"IPAM": {"Config": [{"Subnet": "10.9"}]}}))
            .unwrap_err()
            .to_string(),
        "IPAM.Config[0].Subnet: expected a subnet such as 10.9.0.0/24, found \"10.9\""
    );
}

#[test]
fn ipam_config_round_trips() {
    let configs = json!([
        {
            "Subnet": "10.9.0.0/24", "IPRange": "10.9.0.128/25", "Gateway": "10.9.0.1",
            "AuxiliaryAddresses": {"router": "10.9.0.2"},
        },
        {"Subnet": "10.10.0.0/24"},
    ]);
    let mut network: Network = fixture("minimal", "network");
    network.spec = read(json!({"Name": "a", "IPAM": {"Config": configs}})).unwrap();
    network.status.more.clone_from(&network.spec.subnets);
    assert_eq!(
        network::write(&network, "", Dialect::Engine)["IPAM"]["Config"],
        configs
    );
    let v6 = read(json!({"Name": "a", "EnableIPv4": false})).unwrap();
    assert!(v6.without_ipv4 && v6.ipv6_names == Some(true));
}

#[test]
fn addresses_have_the_prefix_of_their_network() {
    let mut network: Network = fixture("minimal", "network");
    network.status.v4 = "10.0.4.0/22".parse().ok();
    network.status.v6 = "fd00::/64".parse().ok();
    let addresses = Addresses {
        v4: "10.0.4.2".parse().ok(),
        v6: "::1".parse().ok(),
    };
    assert_eq!(
        network::cidr_addresses(addresses, &network),
        ["10.0.4.2/22", "::1/64"]
    );
    network.spec.ipv6_names = Some(false);
    assert_eq!(network::cidr_addresses(addresses, &network), ["10.0.4.2/22"]);
}
