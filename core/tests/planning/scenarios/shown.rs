//! Formats networks, addresses and node tables for scenario output.

use super::Script;
use shoal_core::model::*;

impl Script {
    pub(super) fn writer_limits(&self, node: &str) -> String {
        let worker = &self.world.workers[&self.nodes[node]];
        let unfinished = worker
            .tasks
            .iter()
            .filter(|(id, _)| !worker.states[id].is_terminal());
        let mut lines = Vec::from_iter(unfinished.map(|(_, sent)| {
            format!(
                "{:?} {:?} {:?}\n",
                sent.service_name, sent.task.desired, sent.writer_limits
            )
        }));
        lines.sort();
        lines.concat()
    }

    fn network_name(&self, id: &NetworkId) -> String {
        let network = self.world.view().network(id);
        network.map_or("(gone)".to_owned(), |network| network.spec.name.clone())
    }

    fn attachment(&self, attachment: &Attachment) -> String {
        let addresses: Vec<String> = attachment.addresses.iter().map(|a| a.to_string()).collect();
        format!(
            "{} {}",
            self.network_name(&attachment.network),
            addresses.join(" ")
        )
    }

    pub(super) fn networks(&self) -> String {
        let view = self.world.view();
        let mut lines: Vec<_> = view
            .networks()
            .map(|network| {
                let status = &network.status;
                let ranges: Vec<String> = status.ranges().map(|net| net.to_string()).collect();
                let resting: u32 = status
                    .resting
                    .iter()
                    .filter(|rest| rest.until > self.world.now)
                    .map(|rest| rest.last - rest.first + 1)
                    .sum();
                let removed = if status.removed { " removed" } else { "" };
                format!(
                    "{:<12} {} held {} resting {resting}{removed}",
                    network.spec.name,
                    ranges.join(" "),
                    view.holders(&network.id).count(),
                )
            })
            .collect();
        lines.sort();
        lines.join("\n") + "\n"
    }

    /// Formats the generic resources of all unfinished tasks.
    pub(super) fn generic_resources(&self) -> String {
        let view = self.world.view();
        let mut lines = Vec::new();
        for task in view.tasks().filter(|task| !task.status.state.is_terminal()) {
            let service = view.service(&task.service);
            let name = service.map_or("(removed)", |service| &service.spec.name);
            let Slot::Replica(slot) = task.slot else {
                continue;
            };
            let given = task.generic.iter().map(|(kind, amount)| match amount {
                GenericAmount::Count(count) => format!(" {kind}={count}"),
                GenericAmount::Names(names) => format!(" {kind}={}", names.join("+")),
            });
            let given: String = given.collect();
            lines.push(format!(
                "{name}.{slot}#{} r{}{given}\n",
                task.sequence, task.revision
            ));
        }
        lines.sort();
        lines.concat()
    }

    /// Formats each service's networks, VIPs and ports.
    pub(super) fn endpoints(&self) -> String {
        let view = self.world.view();
        let mut lines: Vec<_> = view
            .services()
            .map(|service| {
                let mut words = vec![service.spec.name.clone()];
                for used in &service.endpoint.networks {
                    words.push(format!("in {}", self.network_name(&used.network)));
                    words
                        .extend((!used.aliases.is_empty()).then(|| format!("as {}", used.aliases.join(" "))));
                }
                for vip in &service.endpoint.vips {
                    words.push(format!("vip {}", self.attachment(vip)));
                }
                for port in &service.endpoint.ports {
                    let mode = format!("{:?}", port.mode).to_lowercase();
                    let protocol = port.protocol.name();
                    words.push(format!("{mode} {}:{}/{protocol}", port.published, port.target));
                }
                if !service.endpoint.reserved.is_empty() {
                    let tasks = view.tasks_of_service(&service.id);
                    let running = tasks.filter(|task| task.status.state == TaskState::Running);
                    words.extend(running.flat_map(|task| &task.attachments).map(|own| {
                        let attachment = self.attachment(own);
                        format!("task {attachment}")
                    }));
                }
                words.join(", ")
            })
            .collect();
        lines.sort();
        lines.join("\n") + "\n"
    }

    /// Formats a worker's network tables: the nodes, networks, services and endpoints that it knows.
    pub(super) fn tables(&self, node: &str) -> String {
        let tables = &self.world.workers[&self.nodes[node]].tables;
        let mut lines = Vec::new();
        for (id, node) in &tables.nodes {
            lines.push(format!("node {} at {}", self.hostname(id), node.address));
        }
        for network in tables.networks.values() {
            lines.push(format!("network {}", network.name));
        }
        for service in tables.services.values() {
            let networks: Vec<String> = service
                .networks
                .iter()
                .map(|(id, used)| {
                    let vip: Vec<String> = used
                        .vip
                        .iter()
                        .flat_map(|vip| vip.iter())
                        .map(|a| a.to_string())
                        .collect();
                    format!(
                        "{} [{}] {}",
                        self.network_name(id),
                        vip.join(" "),
                        used.aliases.join(" ")
                    )
                })
                .map(|text| text.trim_end().to_owned())
                .collect();
            let ports: Vec<String> = service
                .ports
                .iter()
                .map(|port| port.published.to_string())
                .collect();
            let line = format!(
                "service {} {} {}",
                service.name,
                networks.join(", "),
                ports.join(" ")
            );
            lines.push(line.trim_end().to_owned());
        }
        for (id, endpoint) in &tables.endpoints {
            let name = self.world.view().service(&endpoint.service);
            let name = name.map_or("(removed)".to_owned(), |service| service.spec.name.clone());
            let slot = match &endpoint.slot {
                Slot::Replica(number) => number.to_string(),
                Slot::Node(node) => self.hostname(node),
            };
            let attachments: Vec<String> = endpoint
                .attachments
                .iter()
                .map(|attachment| self.attachment(attachment))
                .collect();
            let draining = if endpoint.draining { " draining" } else { "" };
            let sequence = self.world.view().task(id).map_or(0, |task| task.sequence);
            let own = endpoint.ports.iter().flatten();
            let own: String = own
                .map(|port| format!(" at {}:{}", port.published, port.target))
                .collect();
            lines.push(format!(
                "endpoint {name}.{slot}#{sequence} on {} {}{draining}{own}",
                self.hostname(&endpoint.node),
                attachments.join(", ")
            ));
        }
        lines.sort();
        lines.join("\n") + "\n"
    }
}
