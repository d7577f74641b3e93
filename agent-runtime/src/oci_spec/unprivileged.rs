//! Rejects the options that need the host's root, for a container in a user namespace.
//!
//! That namespace is either the container's own or a rootless daemon's.

use shoal_run_dir::id_range::IdRange;

use super::{Inputs, SpecError};
use crate::container::spec::Network;

pub(super) fn check(inputs: &Inputs<'_>) -> Result<(), SpecError> {
    let Inputs { spec, host, user, .. } = *inputs;
    if !inputs.is_unprivileged() {
        return Ok(());
    }
    let options = [
        (
            spec.privileged,
            "privileged",
            "add only the capabilities and devices that it needs",
        ),
        (
            spec.network == Network::Host && !host.rootless,
            "network",
            "publish its ports instead",
        ),
        (spec.host_pid, "pid", "remove the option"),
        (spec.host_ipc, "ipc", "remove the option"),
        (spec.host_uts && !host.rootless, "uts", "remove the option"),
    ];
    if let Some((_, field, remedy)) = options.into_iter().find(|(is_set, ..)| *is_set) {
        let subject = match field {
            "privileged" => "a privileged container",
            _ => "the host's namespace",
        };
        let (cause, other_remedy) = if host.rootless {
            ("this cluster runs without root", "use `sudo shoal dev up`")
        } else {
            ("the container has a user namespace", "remove userns_mode")
        };
        let message = format!("{subject} needs the host's root, but {cause}; {remedy}, or {other_remedy}");
        return Err(SpecError::new(field, message));
    }
    if spec.pid_of.is_some() && host.cgroups.hierarchies.is_empty() {
        let message = "a shared PID namespace needs a cgroup, and this rootless daemon has none; start it from a \
                       systemd login session, or remove the option";
        return Err(SpecError::new("pid", message));
    }
    let highest = user.groups.iter().copied().fold(user.uid.max(user.gid), u32::max);
    if !host.rootless && highest >= IdRange::SIZE {
        let message = format!(
            "expected IDs below {} in a user namespace, found {highest}; choose another user, or remove userns_mode",
            IdRange::SIZE
        );
        return Err(SpecError::new("user", message));
    }
    Ok(())
}
