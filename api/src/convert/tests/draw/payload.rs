//! Generates secrets, configs and their uses by containers.

use super::ValueGen;
use shoal_core::model::{
    Payload, PayloadContent, PayloadId, PayloadKey, PayloadKind, PayloadSpec, PayloadUse, PayloadVersion,
    StackPayload, StackRevision, StackSpec,
};

impl ValueGen {
    fn payload_id(&mut self) -> PayloadId {
        PayloadId::mint(&mut self.ids)
    }

    fn kind(&mut self) -> PayloadKind {
        self.pick(&[PayloadKind::Secret, PayloadKind::Config])
    }

    fn content(&mut self) -> PayloadContent {
        self.text().into_bytes().into()
    }

    fn payload_spec(&mut self) -> PayloadSpec {
        PayloadSpec {
            kind: self.kind(),
            name: self.text(),
            labels: self.labels(),
            template: self.flag(),
        }
    }

    pub(super) fn payload(&mut self) -> Payload {
        Payload {
            id: self.payload_id(),
            meta: self.meta(),
            spec: self.payload_spec(),
            version: self.number(),
            stack: self.maybe(Self::stack_id),
        }
    }

    pub(super) fn stack_revision(&mut self) -> StackRevision {
        StackRevision {
            number: self.number(),
            deployed_at: self.wall(),
            failed: self.flag(),
            spec: StackSpec {
                name: self.text(),
                ..StackSpec::default()
            },
            payloads: self.list(Self::payload_key),
        }
    }

    pub(super) fn payload_key(&mut self) -> PayloadKey {
        PayloadKey {
            payload: self.payload_id(),
            number: self.number(),
        }
    }

    pub(super) fn payload_version(&mut self) -> PayloadVersion {
        PayloadVersion {
            key: self.payload_key(),
            meta: self.meta(),
            content: self.content(),
            template: self.flag(),
            is_rotation: self.flag(),
            kept: self.maybe(|d| shoal_core::model::KeptSecret {
                spec: d.payload_spec(),
                data: d.list(Self::text).into_iter().collect(),
                idle_since: d.maybe(Self::wall),
                identities: d
                    .list(|d| shoal_core::model::DataId::mint(&mut d.ids))
                    .into_iter()
                    .collect(),
            }),
        }
    }

    pub(super) fn payload_use(&mut self) -> PayloadUse {
        PayloadUse {
            kind: self.kind(),
            source: self.text(),
            target: self.text(),
            uid: self.number_u32(),
            gid: self.number_u32(),
            mode: self.number_u32(),
        }
    }

    pub(super) fn stack_payload(&mut self) -> StackPayload {
        if self.flag() {
            StackPayload::Own {
                spec: self.payload_spec(),
                content: self.maybe(Self::content),
            }
        } else {
            StackPayload::External(self.text())
        }
    }
}
