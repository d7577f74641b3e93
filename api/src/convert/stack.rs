//! Conversions for stacks and for the changes that a deploy makes.
//!
//! Changes are only sent to the client, so they convert in one direction.

use super::{
    Malformed, Wire,
    codecs::{OmitDefault, OrDefault},
    decode,
};
use crate::v1;
use shoal_core::{
    model::{ProjectOrigin, Stack, StackMemory, StackNetwork, StackRevision, StackSpec},
    request::{ProjectClaim, StackAction, StackChange, StackNetworkChange, StackSettingChange},
    review::{Effect, Finding, Gate, Level},
};

wire_struct!(Stack <=> v1::Stack {
    id,
    meta with OrDefault,
    spec,
    revision,
    history,
    deployed,
    maintenance,
    deployed_at,
    origin,
});

wire_struct!(ProjectOrigin <=> v1::ProjectOrigin {
    folder,
    is_local,
    roots,
    commits,
    remotes,
    services,
});

wire_struct!(ProjectClaim <=> v1::ProjectClaim {
    origin with OrDefault,
    is_named,
});

wire_struct!(StackMemory <=> v1::StackMemory {
    changed_at,
    origin,
    volumes,
    maintenance,
    suspended,
    on_demand,
});

wire_struct!(StackRevision <=> v1::StackRevision {
    number,
    deployed_at,
    spec,
    payloads,
    failed,
});

wire_struct!(StackSpec <=> v1::StackSpec {
    name,
    services,
    networks,
    secrets,
    configs,
    backups with OmitDefault,
    external_volumes,
});

wire_message!(StackNetwork <=> v1::StackNetwork);

impl Wire<v1::StackNetwork> for StackNetwork {
    type Error = Malformed;

    fn into_wire(self) -> v1::StackNetwork {
        use v1::stack_network::Network;
        let network = match self {
            Self::Own(spec) => Network::Own(spec.into()),
            Self::External(name) => Network::External(name),
        };
        v1::StackNetwork {
            network: Some(network),
        }
    }

    fn from_wire(wire: v1::StackNetwork) -> Result<Self, Malformed> {
        use v1::stack_network::Network;
        match wire.network {
            Some(Network::Own(spec)) => decode(spec, "own").map(Self::Own),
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
            revision: change.revision,
            action: v1::StackAction::from(change.action).into(),
            details: change.details,
        }
    }
}

impl From<Finding> for v1::Finding {
    fn from(finding: Finding) -> Self {
        let level = match finding.level {
            Level::Note => v1::FindingLevel::Note,
            Level::Warning => v1::FindingLevel::Warning,
            Level::Loss => v1::FindingLevel::Loss,
        };
        Self {
            level: level.into(),
            code: finding.code.name().to_owned(),
            subject: finding.subject,
            message: finding.message,
        }
    }
}

impl From<Effect> for v1::Effect {
    fn from(effect: Effect) -> Self {
        Self {
            kind: effect.kind.to_owned(),
            name: effect.name,
            action: v1::StackAction::from(effect.action).into(),
            details: effect.details,
        }
    }
}

impl TryFrom<v1::ReviewGate> for Gate {
    type Error = Malformed;

    fn try_from(gate: v1::ReviewGate) -> Result<Self, Malformed> {
        let level = v1::FindingLevel::try_from(gate.refuses)
            .map_err(|error| Malformed::new("gate.refuses", error))?;
        Ok(Self {
            refuses: match level {
                v1::FindingLevel::Unspecified => None,
                v1::FindingLevel::Note => Some(Level::Note),
                v1::FindingLevel::Warning => Some(Level::Warning),
                v1::FindingLevel::Loss => Some(Level::Loss),
            },
            accepted: gate
                .accepted
                .into_iter()
                .map(|finding| (finding.code, finding.subject))
                .collect(),
            client_format: None,
        })
    }
}

impl From<StackSettingChange> for v1::StackSettingChange {
    fn from(change: StackSettingChange) -> Self {
        Self {
            subject: change.subject,
            mirror: change.mirror,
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
