//! Creates, updates and prunes the secrets and configs of a stack during a deploy.

use super::{Deploy, own_payloads, prefix_field};
use crate::{
    model::{Payload, PayloadContent, PayloadKind, PayloadSpec, Stack, StackPayload},
    request::{
        payload,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
    },
    store::user_scope::payload_stack,
};
use std::collections::BTreeSet;

impl Deploy<'_> {
    pub(super) fn payloads(&self, tx: &mut Transaction<'_>) -> PlanResult<()> {
        for kind in [PayloadKind::Secret, PayloadKind::Config] {
            for (name, declared) in self.spec.payloads(kind) {
                let at = |rejection: Rejection| prefix_field(&format!("{}s.{name}", kind.name()), rejection);
                match declared {
                    StackPayload::Own { spec, content } => {
                        self.own_payload(tx, spec, content.as_ref()).map_err(at)?;
                    }
                    StackPayload::External(stored) if tx.view.payload_by_name(kind, stored).is_none() => {
                        let message = format!("there is no {} {stored:?}", kind.name());
                        let hint = format!(
                            "it is external to the stack: create it first with `shoal {} create`",
                            kind.name()
                        );
                        return Err(at(
                            Rejection::new(RejectionCode::NotFound, message).with_hint(hint)
                        ));
                    }
                    StackPayload::External(_) => {}
                }
            }
        }
        Ok(())
    }

    fn own_payload(
        &self,
        tx: &mut Transaction<'_>,
        spec: &PayloadSpec,
        content: Option<&PayloadContent>,
    ) -> PlanResult<()> {
        let kind = spec.kind.name();
        let Some(current) = tx.base().payload_by_name(spec.kind, &spec.name).cloned() else {
            let Some(content) = content else {
                let message = format!("expected the content of {kind} {:?}, found none", spec.name);
                return Err(Rejection::new(RejectionCode::Invalid, message).with_field("content"));
            };
            return payload::insert(tx, spec, content, Some(self.id)).map(|_| ());
        };
        // A secret that `down` has kept still has its stack's label.
        let is_left = current.stack.is_none() && payload_stack(tx.base(), &current) == self.spec.name;
        if current.stack.as_ref() != Some(self.id) && !is_left {
            let message = format!(
                "there is already a {kind} {:?}, which does not belong to this stack",
                spec.name
            );
            return Err(Rejection::new(RejectionCode::Conflict, message)
                .with_hint("rename it, declare it external, or remove that one"));
        }
        let adopted = Payload {
            stack: Some(self.id.clone()),
            ..Payload::clone(&current)
        };
        if is_left {
            tx.put(adopted.clone());
        }
        payload::apply_update(tx, &adopted, spec, content);
        Ok(())
    }

    /// With `prune`, deletes the stack's secrets and configs that are neither in the spec nor in use.
    pub(super) fn prune_payloads(&self, tx: &mut Transaction<'_>, prune: bool) {
        if !prune {
            return;
        }
        let declared = [PayloadKind::Secret, PayloadKind::Config]
            .into_iter()
            .flat_map(|kind| {
                self.spec
                    .payloads(kind)
                    .values()
                    .map(move |declared| match declared {
                        StackPayload::Own { spec, .. } => (kind, &spec.name),
                        StackPayload::External(name) => (kind, name),
                    })
            });
        let named: BTreeSet<_> = declared.collect();
        let in_use = payload::in_use(&tx.view);
        for payload in own_payloads(&tx.view, self.id) {
            let stack = tx.base().stack(self.id);
            let is_needed =
                in_use.contains(&payload.id) || !stack.is_some_and(|stack| is_reproducible(stack, &payload));
            if !named.contains(&(payload.spec.kind, &payload.spec.name)) && !is_needed {
                payload::delete(tx, &payload);
            }
        }
    }
}

/// Returns whether a deploy could create the payload again. The cluster has the only copy of any other secret, such as a generated
/// one, or one that a user has prepared for a later release.
pub(super) fn is_reproducible(stack: &Stack, payload: &Payload) -> bool {
    let files = stack
        .history
        .iter()
        .map(|revision| &revision.spec)
        .chain([&stack.spec]);
    let mut declared = files.flat_map(|file| file.secrets.values());
    let is_from_file =
        declared.any(|own| matches!(own, StackPayload::Own { spec, .. } if spec.name == payload.spec.name));
    payload.spec.kind == PayloadKind::Config || (is_from_file && !payload.spec.is_generated())
}
