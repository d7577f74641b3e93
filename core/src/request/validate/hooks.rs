//! Validates lifecycle hooks, the commands that run in a container after it starts and before it stops.
//!
//! Whether a program or user exists can only be checked in the container.

use super::{FieldErrors, container::environment, names};
use crate::model::{ContainerSpec, Hook};

/// Maximum hooks of one kind. Real compose files have one or two; longer sequences belong in a script.
const MAX_HOOKS: usize = 32;

pub(super) fn check(errors: &mut FieldErrors, spec: &ContainerSpec) {
    for (kind, hooks) in [("post_start", &spec.post_start), ("pre_stop", &spec.pre_stop)] {
        check_list(errors, &format!("task.container.{kind}"), hooks);
    }
}

pub(super) fn check_list(errors: &mut FieldErrors, field: &str, hooks: &[Hook]) {
    if hooks.len() > MAX_HOOKS {
        errors.expected(field, "at most 32 hooks", hooks.len());
    }
    for (n, hook) in hooks.iter().take(MAX_HOOKS).enumerate() {
        check_hook(errors, &format!("{field}[{n}]"), hook);
    }
}

fn check_hook(errors: &mut FieldErrors, field: &str, hook: &Hook) {
    if hook.command.first().is_none_or(String::is_empty) {
        errors.expected(format!("{field}.command"), "a program to run", "none");
    }
    for (n, word) in hook.command.iter().enumerate() {
        names::check_no_nul(errors, &format!("{field}.command[{n}]"), word);
    }
    if let Some(user) = &hook.user {
        names::check_user(errors, &format!("{field}.user"), user);
    }
    if let Some(workdir) = &hook.workdir {
        names::check_absolute(errors, &format!("{field}.workdir"), workdir);
    }
    environment(errors, field, &hook.env);
}
