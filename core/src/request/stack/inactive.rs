//! Gives a one-off run the networks, secrets and configs that its file describes, without changing those of the stack.

use super::names;
use crate::{
    model::{StackId, StackNetwork, StackPayload, StackSpec},
    request::{
        network, payload,
        rejection::{Rejection, RejectionCode},
        service_run::private_name,
        transaction::{PlanResult, Transaction},
        validate,
    },
};
use std::collections::BTreeMap;

/// Creates copies for the job of the file's objects that the stack lacks, or has with other contents. Returns the stack, and the
/// file with stored names.
pub(in crate::request) fn add_private_objects(
    tx: &mut Transaction<'_>,
    file: &StackSpec,
    name_job: impl FnOnce(&str) -> PlanResult<String>,
) -> PlanResult<(StackId, StackSpec)> {
    let stack = tx.base().stack_by_name(&file.name).ok_or_else(|| {
        Rejection::new(
            RejectionCode::NotFound,
            format!("stack {:?} is not deployed", file.name),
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
    let job = name_job(file.services.values().next().map_or("", |service| &service.name))?;
    for (number, declared) in file.networks.values_mut().enumerate() {
        if let StackNetwork::Own(spec) = declared
            && tx.view.network_by_name(&spec.name).is_none()
        {
            spec.name = private_name(&job, number);
            network::insert(tx, spec.clone(), Some(&stack.id))?;
        }
    }
    for (number, declared) in file
        .secrets
        .values_mut()
        .chain(file.configs.values_mut())
        .enumerate()
    {
        let StackPayload::Own {
            spec,
            content: Some(content),
        } = declared
        else {
            continue;
        };
        let deployed = tx.view.payload_by_name(spec.kind, &spec.name);
        let version = deployed.and_then(|deployed| tx.view.payload_version(&payload::newest(deployed)));
        if version.is_none_or(|version| version.content != *content || version.template != spec.template) {
            spec.name = private_name(&job, number);
            payload::insert(tx, spec, content, Some(&stack.id))?;
        }
    }
    Ok((stack.id.clone(), file))
}
