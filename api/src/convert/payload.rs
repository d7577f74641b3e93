//! Conversions for secrets and configs, their versions, and their use by containers.
//!
//! Contents never appear in `Debug` output, neither for core's type nor for the protobuf messages.

use super::{Malformed, parse_enum, parse_field, parse_optional, required, same_variants};
use crate::v1;
use shoal_core::model::{
    Payload, PayloadContent, PayloadKey, PayloadKind, PayloadSpec, PayloadUse, PayloadVersion, StackPayload,
};

same_variants!(PayloadKind, v1::PayloadKind, Secret, Config);

impl From<Payload> for v1::Payload {
    fn from(payload: Payload) -> Self {
        Self {
            id: payload.id.to_string(),
            meta: Some(payload.meta.into()),
            spec: Some(payload.spec.into()),
            version: payload.version,
            stack: payload.stack.map(|id| id.to_string()),
        }
    }
}

impl TryFrom<v1::Payload> for Payload {
    type Error = Malformed;

    fn try_from(payload: v1::Payload) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&payload.id, "id")?,
            meta: payload.meta.unwrap_or_default().into(),
            spec: required(payload.spec, "spec")?,
            version: payload.version,
            stack: parse_optional(payload.stack.as_deref(), "stack")?,
        })
    }
}

impl From<PayloadSpec> for v1::PayloadSpec {
    fn from(spec: PayloadSpec) -> Self {
        Self {
            kind: v1::PayloadKind::from(spec.kind).into(),
            name: spec.name,
            labels: spec.labels,
            template: spec.template,
        }
    }
}

impl TryFrom<v1::PayloadSpec> for PayloadSpec {
    type Error = Malformed;

    fn try_from(spec: v1::PayloadSpec) -> Result<Self, Malformed> {
        Ok(Self {
            kind: parse_enum::<v1::PayloadKind, _>(spec.kind, "kind")?,
            name: spec.name,
            labels: spec.labels,
            template: spec.template,
        })
    }
}

impl From<PayloadKey> for v1::PayloadKey {
    fn from(key: PayloadKey) -> Self {
        Self {
            payload: key.payload.to_string(),
            number: key.number,
        }
    }
}

impl TryFrom<v1::PayloadKey> for PayloadKey {
    type Error = Malformed;

    fn try_from(key: v1::PayloadKey) -> Result<Self, Malformed> {
        Ok(Self {
            payload: parse_field(&key.payload, "payload")?,
            number: key.number,
        })
    }
}

impl From<PayloadVersion> for v1::PayloadVersion {
    fn from(version: PayloadVersion) -> Self {
        Self {
            key: Some(version.key.into()),
            meta: Some(version.meta.into()),
            content: version.content.bytes().to_vec(),
            template: version.template,
        }
    }
}

impl TryFrom<v1::PayloadVersion> for PayloadVersion {
    type Error = Malformed;

    fn try_from(version: v1::PayloadVersion) -> Result<Self, Malformed> {
        Ok(Self {
            key: required(version.key, "key")?,
            meta: version.meta.unwrap_or_default().into(),
            content: version.content.into(),
            template: version.template,
        })
    }
}

impl From<PayloadUse> for v1::PayloadUse {
    fn from(used: PayloadUse) -> Self {
        Self {
            kind: v1::PayloadKind::from(used.kind).into(),
            source: used.source,
            target: used.target,
            uid: used.uid,
            gid: used.gid,
            mode: used.mode,
        }
    }
}

impl TryFrom<v1::PayloadUse> for PayloadUse {
    type Error = Malformed;

    fn try_from(used: v1::PayloadUse) -> Result<Self, Malformed> {
        Ok(Self {
            kind: parse_enum::<v1::PayloadKind, _>(used.kind, "kind")?,
            source: used.source,
            target: used.target,
            uid: used.uid,
            gid: used.gid,
            mode: used.mode,
        })
    }
}

impl From<StackPayload> for v1::StackPayload {
    fn from(payload: StackPayload) -> Self {
        use v1::stack_payload::Payload;
        let payload = match payload {
            StackPayload::Own { spec, content } => Payload::Own(v1::OwnPayload {
                spec: Some(spec.into()),
                content: content.map(|content| content.bytes().to_vec()),
            }),
            StackPayload::External(name) => Payload::External(name),
        };
        Self {
            payload: Some(payload),
        }
    }
}

impl TryFrom<v1::StackPayload> for StackPayload {
    type Error = Malformed;

    fn try_from(payload: v1::StackPayload) -> Result<Self, Malformed> {
        use v1::stack_payload::Payload;
        match payload.payload {
            Some(Payload::Own(own)) => Ok(Self::Own {
                spec: required(own.spec, "spec")?,
                content: own.content.map(PayloadContent::from),
            }),
            Some(Payload::External(name)) => Ok(Self::External(name)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}
