//! A container's exposed and published ports, as inspections and lists show them.

use super::ContainerView;
use serde_json::{Value, json};
use shoal_core::model::NetworkMode;
use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The host addresses and ports of each container port and protocol.
type Bindings = BTreeMap<(u16, String), Vec<(IpAddr, u16)>>;

impl ContainerView {
    /// Returns `NetworkSettings.Ports`. `exposed` is the container's `ExposedPorts`.
    pub(super) fn inspected_ports(&self, exposed: &Value) -> Value {
        write_port_map(self.open_ports(exposed))
    }

    /// Returns `Ports` of a list entry. `exposed` is the container's `ExposedPorts`.
    pub(super) fn listed_ports(&self, exposed: &Value) -> Value {
        let mut entries = Vec::new();
        for ((port, protocol), hosts) in self.open_ports(exposed) {
            if hosts.is_empty() {
                entries.push(json!({"PrivatePort": port, "Type": protocol}));
            }
            for (ip, public) in hosts {
                entries.push(json!({"IP": ip, "PrivatePort": port, "PublicPort": public, "Type": protocol}));
            }
        }
        entries.into()
    }

    /// Returns `HostConfig.PortBindings` of a container that was not created through this API.
    pub(super) fn bindings(&self) -> Value {
        write_port_map(self.published_ports())
    }

    /// Returns the exposed and published ports. Only a running container with interfaces of its own has any.
    fn open_ports(&self, exposed: &Value) -> Bindings {
        if !self.is_up() || self.spec.network != NetworkMode::Networks {
            return Bindings::new();
        }
        let mut ports = self.published_ports();
        for key in exposed.as_object().into_iter().flat_map(|ports| ports.keys()) {
            let (number, protocol) = key.split_once('/').unwrap_or((key, "tcp"));
            if let Ok(number) = number.parse() {
                ports.entry((number, protocol.to_ascii_lowercase())).or_default();
            }
        }
        ports
    }

    /// Returns the published ports. One that is published on all addresses has a binding for each IP family.
    fn published_ports(&self) -> Bindings {
        let mut ports = Bindings::new();
        for port in &self.ports {
            let all = vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
            let addresses = port.host_ip.map_or(all, |address| vec![address]);
            let hosts = ports.entry((port.target, port.protocol.name().to_owned()));
            let bindings = addresses.into_iter().map(|address| (address, port.published));
            hosts.or_default().extend(bindings);
        }
        ports
    }
}

/// Writes Docker's `PortMap`, in which a port without bindings is null.
fn write_port_map(ports: Bindings) -> Value {
    let entries = ports.into_iter().map(|((port, protocol), hosts)| {
        let binding = |(ip, port): &(IpAddr, u16)| json!({"HostIp": ip, "HostPort": port.to_string()});
        let hosts = (!hosts.is_empty()).then(|| hosts.iter().map(binding).collect::<Value>());
        (format!("{port}/{protocol}"), hosts.unwrap_or_default())
    });
    Value::Object(entries.collect())
}

#[cfg(test)]
mod tests {
    use super::{super::Phase, *};
    use shoal_core::model::syntax::PortFields;

    #[test]
    fn shows_exposed_ports_and_every_binding_while_running() {
        let texts = ["8080:80", "127.0.0.1:8081:80"];
        let ports = texts.map(|text| PortFields::split(text).expand().unwrap().next().unwrap());
        let mut view = ContainerView {
            phase: Phase::Running,
            ports: ports.into(),
            ..ContainerView::default()
        };
        let exposed = json!({"80/tcp": {}, "53/udp": {}, "9000": {}});
        let binding = |ip: &str, port: &str| json!({"HostIp": ip, "HostPort": port});
        let http = [
            binding("0.0.0.0", "8080"),
            binding("::", "8080"),
            binding("127.0.0.1", "8081"),
        ];
        assert_eq!(
            view.inspected_ports(&exposed),
            json!({"53/udp": null, "80/tcp": http, "9000/tcp": null})
        );
        let listed = view.listed_ports(&exposed);
        assert_eq!(listed[0], json!({"PrivatePort": 53, "Type": "udp"}));
        assert_eq!(
            listed[3],
            json!({"IP": "127.0.0.1", "PrivatePort": 80, "PublicPort": 8081, "Type": "tcp"})
        );
        view.phase = Phase::Exited;
        assert_eq!(view.inspected_ports(&exposed), json!({}));
        assert_eq!(view.listed_ports(&exposed), json!([]));
    }
}
