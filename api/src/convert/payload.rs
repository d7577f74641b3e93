//! Conversions for secrets and configs, their versions, and their use by containers.
//!
//! Contents never appear in `Debug` output, neither for core's type nor for the protobuf messages.

use super::{Malformed, Wire, codecs::OrDefault, decode};
use crate::v1;
use shoal_core::model::{
    KeptSecret, Payload, PayloadKey, PayloadKind, PayloadSpec, PayloadUse, PayloadVersion, StackPayload,
};

same_variants!(PayloadKind, v1::PayloadKind, Secret, Config);

wire_struct!(Payload <=> v1::Payload {
    id,
    meta with OrDefault,
    spec,
    version,
    stack,
});

wire_struct!(PayloadSpec <=> v1::PayloadSpec {
    kind,
    name,
    labels,
    template,
});

wire_struct!(PayloadKey <=> v1::PayloadKey {
    payload,
    number,
});

wire_struct!(PayloadVersion <=> v1::PayloadVersion {
    key,
    meta with OrDefault,
    content,
    template,
    kept,
    is_rotation,
});

wire_struct!(KeptSecret <=> v1::KeptSecret {
    spec,
    data,
    idle_since,
    identities,
});

wire_struct!(PayloadUse <=> v1::PayloadUse {
    kind,
    source,
    target,
    uid,
    gid,
    mode,
});

wire_message!(StackPayload <=> v1::StackPayload);

impl Wire<v1::StackPayload> for StackPayload {
    type Error = Malformed;

    fn into_wire(self) -> v1::StackPayload {
        use v1::stack_payload::Payload;
        let payload = match self {
            Self::Own { spec, content } => Payload::Own(v1::OwnPayload {
                spec: spec.into_wire(),
                content: content.into_wire(),
            }),
            Self::External(name) => Payload::External(name),
        };
        v1::StackPayload {
            payload: Some(payload),
        }
    }

    fn from_wire(wire: v1::StackPayload) -> Result<Self, Malformed> {
        use v1::stack_payload::Payload;
        match wire.payload {
            Some(Payload::Own(own)) => Ok(Self::Own {
                spec: decode(own.spec, "spec")?,
                content: decode(own.content, "content")?,
            }),
            Some(Payload::External(name)) => Ok(Self::External(name)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}
