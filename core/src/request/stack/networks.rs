//! Creates, updates and prunes the networks of a deploy.

use super::{Deploy, network_change, own_networks, prefix_field};
use crate::{
    model::{Network, NetworkSpec, StackNetwork},
    report::differences,
    request::{
        StackAction, StackNetworkChange, network,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
};
use std::collections::BTreeSet;

impl Deploy<'_> {
    pub(super) fn networks(&mut self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        for (name, network) in &self.spec.networks {
            let at = |rejection: Rejection| prefix_field(&format!("networks.{name}"), rejection);
            match network {
                StackNetwork::Own(spec) => self.own_network(tx, spec).map_err(at)?,
                StackNetwork::External(stored) if tx.view.network_by_name(stored).is_none() => {
                    let rejection = Rejection::not_found("network", stored);
                    return Err(at(
                        rejection.with_hint("it is external to the stack: create it first")
                    ));
                }
                StackNetwork::External(_) => {}
            }
        }
        Ok(())
    }

    fn own_network(&mut self, tx: &mut Transaction<'_>, spec: &NetworkSpec) -> PlanResult<()> {
        let Some(current) = tx.base().network_by_name(&spec.name) else {
            let network_id = network::insert(tx, spec.clone(), Some(self.id))?;
            self.networks.push(StackNetworkChange {
                network: spec.name.clone(),
                network_id,
                action: StackAction::Create,
                details: network::warnings(spec),
            });
            return Ok(());
        };
        if current.stack.as_ref() != Some(self.id) {
            let message = format!(
                "there is already a network {:?}, which does not belong to this stack",
                spec.name
            );
            return Err(Rejection::new(RejectionCode::Conflict, message)
                .with_hint("rename it, declare it external, or remove that network"));
        }
        let spec = network::redeployed(&current.spec, spec);
        if network::immutable_part(&current.spec) != network::immutable_part(&spec) {
            let message = format!(
                "network {:?} exists with other subnets, driver or options; they cannot be changed \
                 after it is created",
                spec.name
            );
            return Err(Rejection::new(RejectionCode::InUse, message)
                .with_hint("remove the stack first, or give the network another name"));
        }
        let mut action = StackAction::Keep;
        let mut details = Vec::new();
        if current.spec != spec {
            details = differences::settings::between_networks(&current.spec, &spec);
            let mut next = Network::clone(current);
            next.spec = spec;
            network::check_has_addresses(&next)?;
            tx.put(next);
            action = StackAction::Update;
        }
        self.networks.push(network_change(current, action, details));
        Ok(())
    }

    /// Reports the stack's networks that are not in the spec. With `prune`, removes the unused ones.
    pub(super) fn prune_networks(&mut self, tx: &mut Transaction<'_>, prune: bool) {
        let named: BTreeSet<_> = (self.spec.networks.values())
            .filter_map(|declared| match declared {
                StackNetwork::Own(spec) => Some(&spec.name),
                StackNetwork::External(_) => None,
            })
            .collect();
        let undeclared: Vec<_> = own_networks(tx.base(), self.id)
            .into_iter()
            .filter(|network| !named.contains(&network.spec.name))
            .collect();
        for network in undeclared {
            let users = network::users(&tx.view, &network);
            let detail = if !prune {
                "no longer in the file; --prune removes it".to_owned()
            } else if users.is_empty() {
                network::delete(tx, &network);
                self.networks
                    .push(network_change(&network, StackAction::Remove, Vec::new()));
                continue;
            } else {
                format!(
                    "no longer in the file; still used by {}",
                    network::format_users(&users)
                )
            };
            self.networks
                .push(network_change(&network, StackAction::Keep, vec![detail]));
        }
    }
}
