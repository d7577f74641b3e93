//! Conversions for stacks and for the changes that a deploy makes.
//!
//! Changes are only sent to the client, so they convert in one direction.

use super::{Malformed, parse_field, repeated, required};
use crate::v1;
use shoal_core::{
    model::{ServiceSpec, Stack, StackNetwork, StackPayload, StackRevision, StackSpec, WallTime},
    request::{StackAction, StackChange, StackNetworkChange},
};
use std::collections::BTreeMap;

impl From<Stack> for v1::Stack {
    fn from(stack: Stack) -> Self {
        Self {
            id: stack.id.to_string(),
            meta: Some(stack.meta.into()),
            spec: Some(stack.spec.into()),
            revision: stack.revision,
            history: stack.history.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Stack> for Stack {
    type Error = Malformed;

    fn try_from(stack: v1::Stack) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&stack.id, "id")?,
            meta: stack.meta.unwrap_or_default().into(),
            spec: required(stack.spec, "spec")?,
            revision: stack.revision,
            history: repeated(stack.history, "history")?,
        })
    }
}

impl From<StackRevision> for v1::StackRevision {
    fn from(revision: StackRevision) -> Self {
        Self {
            number: revision.number,
            deployed_at: revision.deployed_at.0,
            failed: revision.failed,
            spec: Some(revision.spec.into()),
            payloads: revision.payloads.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::StackRevision> for StackRevision {
    type Error = Malformed;

    fn try_from(revision: v1::StackRevision) -> Result<Self, Malformed> {
        Ok(Self {
            number: revision.number,
            deployed_at: WallTime(revision.deployed_at),
            failed: revision.failed,
            spec: required(revision.spec, "spec")?,
            payloads: repeated(revision.payloads, "payloads")?,
        })
    }
}

impl From<StackSpec> for v1::StackSpec {
    fn from(spec: StackSpec) -> Self {
        Self {
            name: spec.name,
            services: spec
                .services
                .into_iter()
                .map(|(name, service)| (name, service.into()))
                .collect(),
            networks: spec
                .networks
                .into_iter()
                .map(|(name, network)| (name, network.into()))
                .collect(),
            secrets: payloads_to_wire(spec.secrets),
            configs: payloads_to_wire(spec.configs),
        }
    }
}

impl TryFrom<v1::StackSpec> for StackSpec {
    type Error = Malformed;

    fn try_from(spec: v1::StackSpec) -> Result<Self, Malformed> {
        let services = spec.services.into_iter().map(|(name, service)| {
            let field = format!("services.{name}");
            let service = ServiceSpec::try_from(service).map_err(|e| e.within(&field))?;
            Ok((name, service))
        });
        let networks = spec.networks.into_iter().map(|(name, network)| {
            let field = format!("networks.{name}");
            let network = StackNetwork::try_from(network).map_err(|e| e.within(&field))?;
            Ok((name, network))
        });
        Ok(Self {
            name: spec.name,
            services: services.collect::<Result<_, Malformed>>()?,
            networks: networks.collect::<Result<_, Malformed>>()?,
            secrets: payloads_from_wire(spec.secrets, "secrets")?,
            configs: payloads_from_wire(spec.configs, "configs")?,
        })
    }
}

fn payloads_to_wire(payloads: BTreeMap<String, StackPayload>) -> BTreeMap<String, v1::StackPayload> {
    payloads
        .into_iter()
        .map(|(name, payload)| (name, payload.into()))
        .collect()
}

fn payloads_from_wire(
    wire: BTreeMap<String, v1::StackPayload>,
    kind: &str,
) -> Result<BTreeMap<String, StackPayload>, Malformed> {
    let core = wire.into_iter().map(|(name, payload)| {
        let payload = StackPayload::try_from(payload).map_err(|e| e.within(&format!("{kind}.{name}")))?;
        Ok((name, payload))
    });
    core.collect()
}

impl From<StackNetwork> for v1::StackNetwork {
    fn from(network: StackNetwork) -> Self {
        use v1::stack_network::Network;
        let network = match network {
            StackNetwork::Own(spec) => Network::Own(spec.into()),
            StackNetwork::External(name) => Network::External(name),
        };
        Self {
            network: Some(network),
        }
    }
}

impl TryFrom<v1::StackNetwork> for StackNetwork {
    type Error = Malformed;

    fn try_from(network: v1::StackNetwork) -> Result<Self, Malformed> {
        use v1::stack_network::Network;
        match network.network {
            Some(Network::Own(spec)) => Ok(Self::Own(required(Some(spec), "own")?)),
            Some(Network::External(name)) => Ok(Self::External(name)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

impl From<StackAction> for v1::StackAction {
    fn from(action: StackAction) -> Self {
        match action {
            StackAction::Create => Self::Create,
            StackAction::Update => Self::Update,
            StackAction::Remove => Self::Remove,
            StackAction::Keep => Self::Keep,
        }
    }
}

impl From<StackChange> for v1::StackChange {
    fn from(change: StackChange) -> Self {
        Self {
            service: change.service,
            service_id: change.service_id.map(|id| id.to_string()),
            action: v1::StackAction::from(change.action).into(),
            details: change.details,
        }
    }
}

impl From<StackNetworkChange> for v1::StackNetworkChange {
    fn from(change: StackNetworkChange) -> Self {
        Self {
            network: change.network,
            network_id: Some(change.network_id.to_string()),
            action: v1::StackAction::from(change.action).into(),
            details: change.details,
        }
    }
}
