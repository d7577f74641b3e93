//! Prepares a deployed stack for the run of a service whose profile is inactive.

use super::names;
use crate::{
    model::{StackId, StackNetwork, StackPayload, StackSpec},
    request::{
        network, payload,
        rejection::{Rejection, RejectionCode},
        transaction::{PlanResult, Transaction},
        validate,
    },
};
use std::collections::BTreeMap;

/// Creates the file's networks, secrets and configs that do not exist. Returns the stack, and the file with stored names.
pub(in crate::request) fn add_missing_objects(
    tx: &mut Transaction<'_>,
    file: &StackSpec,
) -> PlanResult<(StackId, StackSpec)> {
    let stack = tx.base().stack_by_name(&file.name).ok_or_else(|| {
        Rejection::new(
            RejectionCode::NotFound,
            format!("there is no stack {:?}", file.name),
        )
        .with_hint("run `shoal up` first")
    })?;
    let mut file = file.clone();
    let objects = StackSpec {
        services: BTreeMap::new(),
        backups: Default::default(),
        ..file.clone()
    };
    Rejection::from_field_errors(validate::stack(&objects)).map_or(Ok(()), Err)?;
    names::qualify(&mut file);
    for declared in file.networks.values() {
        if let StackNetwork::Own(spec) = declared
            && tx.view.network_by_name(&spec.name).is_none()
        {
            network::insert(tx, spec.clone(), Some(&stack.id))?;
        }
    }
    for declared in file.secrets.values().chain(file.configs.values()) {
        if let StackPayload::Own {
            spec,
            content: Some(content),
        } = declared
            && tx.view.payload_by_name(spec.kind, &spec.name).is_none()
        {
            payload::insert(tx, spec, content, Some(&stack.id))?;
        }
    }
    Ok((stack.id.clone(), file))
}
