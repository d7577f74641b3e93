//! Describes a task's service, stack and networks from its assignment, for Docker's API.

use super::LocalService;
use crate::tasks::assignment::AssignedTask;
use shoal_api::v1;
use shoal_core::model::{Meta, Network, NetworkDriver, NetworkId, NetworkSpec, NetworkStatus};
use shoal_core::plan::dispatcher::TableNetwork;

impl LocalService {
    /// Returns the origin of a service's task, or `None` for a standalone container.
    pub(super) fn origin(&self, task: &AssignedTask) -> Option<v1::ContainerOrigin> {
        if task.own {
            return None;
        }
        let hub = self.worker.borrow().as_ref()?.network_hub.upgrade();
        let networks = task.attachments.iter().filter_map(|attachment| {
            let table = hub.as_ref()?.table_network(&attachment.network)?;
            Some(network(attachment.network.clone(), table).into())
        });
        Some(v1::ContainerOrigin {
            service: task.service.to_string(),
            stack_name: task.stack_name.clone(),
            container_name: task.container_name().cloned().unwrap_or_default(),
            uses: task.spec.networks.iter().cloned().map(Into::into).collect(),
            attachments: task.attachments.iter().cloned().map(Into::into).collect(),
            networks: networks.collect(),
        })
    }
}

/// Returns a network with the settings that its table entry has.
fn network(id: NetworkId, table: TableNetwork) -> Network {
    let mut spec = NetworkSpec {
        name: table.name,
        internal: table.internal,
        ingress: table.ingress,
        host_gateways: !table.host_gateways.is_empty(),
        gateways: table.host_gateways,
        ..NetworkSpec::default()
    };
    let mut status = NetworkStatus {
        v4: table.v4,
        v6: table.v6,
        more: table.more,
        ..NetworkStatus::default()
    };
    if let Some(underlay) = table.wire {
        (spec.driver, spec.gateways) = (underlay.driver, underlay.gateways);
        status.more = underlay.subnets;
    } else if table.local {
        spec.driver = NetworkDriver::Bridge;
    }
    Network {
        id,
        meta: Meta::default(),
        spec,
        stack: None,
        status,
    }
}
