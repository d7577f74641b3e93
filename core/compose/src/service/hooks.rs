//! Reads hooks: commands that run in the container after it starts, before it stops, and around a backup.
//!
//! A command given as a string is split like the service's `command`.

use super::{
    Scope,
    program::{read_command, user},
};
use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::model::{ContainerSpec, Hook};

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    key: &str,
    (field, scope): (&Field<'_>, &Scope<'_>),
) -> bool {
    let hooks = match key {
        "post_start" => &mut container.post_start,
        "pre_stop" => &mut container.pre_stop,
        _ => return false,
    };
    hooks.extend(list(reader, field, scope));
    true
}

pub(super) fn list(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Vec<Hook> {
    reader
        .list(field)
        .iter()
        .filter_map(|item| hook(reader, item, scope))
        .collect()
}

pub(super) fn hook(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<Hook> {
    let mut hook = Hook::default();
    let mut has_command = false;
    for (key, inner) in reader.entries(field, keys::HOOK) {
        match key {
            "command" => {
                has_command = true;
                hook.command = read_command(reader, &inner).unwrap_or_default();
            }
            "environment" => {
                let pairs = reader.pairs(&inner).into_iter();
                // As for the service, a variable without a value takes the caller's value or is omitted.
                hook.env = pairs
                    .filter_map(|(name, value)| {
                        let value = value.or_else(|| scope.environment.get(&name).cloned())?;
                        Some((name, value))
                    })
                    .collect();
            }
            "privileged" => hook.privileged = reader.boolean(&inner).unwrap_or_default(),
            "user" => hook.user = user(reader, &inner),
            // The only remaining key is `working_dir`.
            _ => hook.workdir = reader.text(&inner),
        }
    }
    if !has_command || hook.command.is_empty() {
        if !reader.report.has_error_within(&field.path) {
            reader.error(
                field,
                "expected a hook with a command, such as {command: /bin/notify}",
            );
        }
        return None;
    }
    Some(hook)
}
