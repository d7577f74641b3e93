//! Creates, inspects and removes networks. Responses include each network's usage.
//!
//! A caller sees the cluster's networks and those of the node that it called. A network's tasks come from `ListTasks`,
//! since they may not fit in one response.

use super::{
    ControlService, refusal_status,
    write::{parse_spec, unexpected_response},
};
use crate::access::CallScope;
use crate::services::author::Author;
use shoal_api::v1;
use shoal_core::{
    model::{Network, NetworkId, NodeId, Service, StackId, Task, containers},
    plan::dispatcher::Position,
    report::explain,
    request::{Request, Response},
    store::{StoreView, resolve},
};
use std::{collections::BTreeMap, sync::Arc};
use tonic::Status;

/// Returns the networks that a stack owns.
pub(super) fn stack_networks<'a>(
    view: &'a StoreView,
    stack: &'a StackId,
) -> impl Iterator<Item = &'a Arc<Network>> {
    let owned = move |network: &&Arc<Network>| network.stack.as_ref() == Some(stack);
    view.networks().filter(is_active).filter(owned)
}

/// Returns false for a removed network. It stays in the store only so that its addresses are not reused too
/// soon.
#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "signature required by `Iterator::filter`"
)]
fn is_active(network: &&Arc<Network>) -> bool {
    !network.status.removed
}

pub(super) fn has_address(task: &Task, network: &NetworkId) -> bool {
    task.attachments.iter().any(|held| held.network == *network)
}

/// The number of services and tasks in each network, counted in one pass.
#[derive(Debug, Default)]
struct NetworkUsage(BTreeMap<NetworkId, (u32, u32)>);

impl NetworkUsage {
    fn count(view: &StoreView) -> Self {
        let mut counts = Self::default();
        let holds_networks =
            |service: &&Arc<Service>| service.spec.own.is_none() || containers::is_up(view, service);
        let services = view.services().filter(holds_networks);
        for joined in services.flat_map(|service| &service.endpoint.networks) {
            counts.0.entry(joined.network.clone()).or_default().0 += 1;
        }
        for task in view.tasks().filter(|task| !task.status.state.is_terminal()) {
            for held in &task.attachments {
                counts.0.entry(held.network.clone()).or_default().1 += 1;
            }
        }
        counts
    }

    fn summary(&self, view: &StoreView, network: &Network) -> v1::NetworkSummary {
        let (services, tasks) = self.0.get(&network.id).copied().unwrap_or_default();
        let stack = network.stack.as_ref().and_then(|id| view.stack(id));
        v1::NetworkSummary {
            network: Some(network.clone().into()),
            stack_name: stack.map(|stack| stack.spec.name.clone()).unwrap_or_default(),
            services,
            tasks,
        }
    }
}

fn network_service(view: &StoreView, service: &Service, network: &NetworkId) -> v1::NetworkService {
    let (running, desired) = explain::counts(view, service);
    let endpoint = &service.endpoint;
    let joined = endpoint.networks.iter().find(|it| it.network == *network);
    let vip = endpoint.vips.iter().find(|vip| vip.network == *network);
    v1::NetworkService {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        vip: vip.map(|vip| vip.addresses.into()),
        aliases: joined.map(|joined| joined.aliases.clone()).unwrap_or_default(),
        running,
        desired,
    }
}

impl ControlService {
    pub(super) fn network(
        &self,
        scope: &CallScope,
        node: &NodeId,
        reference: &str,
    ) -> Result<v1::GetNetworkResponse, Status> {
        let view = scope.view(self.handle.view());
        let network = resolve::network_on(&view, node, reference).map_err(refusal_status)?;
        let mut services: Vec<_> = view
            .services_of_network(&network.id)
            .map(|service| network_service(&view, service, &network.id))
            .collect();
        services.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(v1::GetNetworkResponse {
            network: Some(NetworkUsage::count(&view).summary(&view, network)),
            services,
            position: Some(Position::of(&view).into()),
        })
    }

    pub(super) fn networks(
        view: &StoreView,
        node: &NodeId,
        stack: &str,
    ) -> Result<Vec<v1::NetworkSummary>, Status> {
        if !stack.is_empty() {
            let stack = resolve::stack(view, stack).map_err(refusal_status)?;
            return Ok(Self::networks_of_stack(view, &stack.id));
        }
        let counts = NetworkUsage::count(view);
        let active = view.networks().filter(is_active);
        let visible = active.filter(|network| network.is_visible_on(node));
        Ok(visible.map(|network| counts.summary(view, network)).collect())
    }

    pub(super) fn networks_of_stack(view: &StoreView, stack: &StackId) -> Vec<v1::NetworkSummary> {
        let counts = NetworkUsage::count(view);
        stack_networks(view, stack)
            .map(|network| counts.summary(view, network))
            .collect()
    }

    pub(super) async fn add_network(
        &self,
        author: &Author,
        scope: &CallScope,
        message: v1::CreateNetworkRequest,
    ) -> Result<v1::CreateNetworkResponse, Status> {
        let request = Request::CreateNetwork {
            spec: parse_spec(message.spec)?,
        };
        match self
            .propose(author, scope.write(request), &message.request_id)
            .await?
        {
            Response::Network { id, warnings } => Ok(v1::CreateNetworkResponse {
                id: id.to_string(),
                position: self.position(),
                warnings,
            }),
            other => Err(unexpected_response(&other)),
        }
    }

    pub(super) async fn delete_network(
        &self,
        author: &Author,
        scope: &CallScope,
        node: &NodeId,
        message: v1::RemoveNetworkRequest,
    ) -> Result<v1::RemoveNetworkResponse, Status> {
        // Pass on a reference that does not resolve: the request may be a retry of one that took effect.
        let view = scope.view(self.handle.view());
        let found = resolve::network_on(&view, node, &message.reference);
        let request = Request::RemoveNetwork {
            reference: found.map_or(message.reference, |network| network.id.to_string()),
        };
        let id = match self
            .propose(author, scope.write(request), &message.request_id)
            .await?
        {
            Response::Network { id, .. } => id.to_string(),
            Response::Done => String::new(),
            other => return Err(unexpected_response(&other)),
        };
        Ok(v1::RemoveNetworkResponse {
            position: self.position(),
            id,
        })
    }
}
