//! Builds an exec process with the same confinement as the container's main process.
//! Uses only the inputs that the container was created from, and never inspects the running container.

use shoal_images::image::ImageConfig;
use shoal_run_dir::process::FinalProcess;

use super::{SpecError, capability_sets, command};
use crate::caps::CapabilitySet;
use crate::container::spec::ContainerSpec;
use crate::exec::ExecSpec;
use crate::user::ResolvedUser;

/// All inputs of [`build_exec`].
#[derive(Debug, Clone, Copy)]
pub struct ExecInputs<'a> {
    pub exec: &'a ExecSpec,
    pub spec: &'a ContainerSpec,
    pub image: &'a ImageConfig,
    /// The container's main process, as built at creation.
    pub main_process: &'a FinalProcess,
    /// `exec.user` resolved in the container with `spec.groups`. `None` if the exec names no user.
    pub user: Option<&'a ResolvedUser>,
    /// Capabilities available on this host, which a privileged exec gets.
    pub available_caps: CapabilitySet,
}

/// Builds an exec process. It inherits the main process's seccomp filter, limits, capabilities and
/// environment, except where `exec` overrides them.
pub fn build_exec(inputs: &ExecInputs<'_>) -> Result<FinalProcess, SpecError> {
    let ExecInputs {
        exec, main_process, ..
    } = *inputs;
    if exec.args.is_empty() {
        return Err(SpecError::new("args", "expected a program to run, found nothing"));
    }
    for argument in &exec.args {
        command::check_no_nul("args", argument)?;
    }
    let mut process = FinalProcess {
        args: exec.args.clone(),
        env: env(inputs)?,
        init: false,
        terminal: exec.tty.is_some(),
        ..main_process.clone()
    };
    if let Some(workdir) = exec.workdir.as_deref().filter(|path| !path.is_empty()) {
        process.cwd = command::absolute("workdir", workdir)?;
    }
    if let Some(user) = inputs.user {
        process.uid = user.uid;
        process.gid = user.gid;
        process.groups.clone_from(&user.groups);
    }
    if exec.privileged {
        process.capabilities = capability_sets(process.uid, inputs.available_caps);
    } else if inputs.user.is_some() {
        let granted = CapabilitySet::from_bits(main_process.capabilities.bounding);
        process.capabilities = capability_sets(process.uid, granted);
    }
    Ok(process)
}

fn env(inputs: &ExecInputs<'_>) -> Result<Vec<String>, SpecError> {
    let ExecInputs {
        exec,
        spec,
        image,
        main_process,
        user,
        available_caps: _,
    } = *inputs;
    let mut all = main_process.env.clone();
    // Unless the spec or image sets `HOME`, it is the home of the main process's user. Replace it if the exec
    // names a user.
    let has_explicit_home = spec
        .env
        .iter()
        .any(|(name, value)| name == "HOME" && !value.is_empty())
        || image
            .env
            .iter()
            .any(|entry| entry.starts_with("HOME=") && entry != "HOME=");
    if let (Some(user), false) = (user, has_explicit_home) {
        command::set(&mut all, "HOME", &user.home);
    }
    let has_explicit_term = spec.env.iter().any(|(name, _)| name == "TERM")
        || image.env.iter().any(|entry| entry.starts_with("TERM="));
    if !has_explicit_term {
        all.retain(|entry| !entry.starts_with("TERM="));
        if exec.tty.is_some() {
            command::set(&mut all, "TERM", "xterm");
        }
    }
    for (index, (name, value)) in exec.env.iter().enumerate() {
        command::check_variable(index, name, value)?;
        command::set(&mut all, name, value);
    }
    Ok(all)
}
