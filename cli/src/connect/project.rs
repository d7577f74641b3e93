//! The one rule that chooses the cluster for a project's commands.
//!
//! The command line decides. Without it, `SHOAL_HOST` decides if `SHOAL_TOKEN` is set too, as in CI. Otherwise the local
//! cluster is meant: a saved context or an exported variable is too easily forgotten.

use super::{HostArgs, env_var, local};
use crate::{compose_files::Project, context::Context, failure::usage};
use anyhow::Result;

/// The name of this machine's cluster, unless a saved context has it.
pub(crate) const LOCAL: &str = "local";

/// The cluster of a project.
#[derive(Clone, Debug)]
pub(crate) struct ProjectCluster {
    pub(crate) host: HostArgs,
    /// The context or address, or `None` for the local cluster.
    pub(crate) name: Option<String>,
}

/// Returns whether a context or target of this name is the local cluster.
pub(crate) fn is_local(name: &str) -> bool {
    name == LOCAL && !Context::exists(name)
}

impl HostArgs {
    /// Returns the cluster for a command of this project, or of one whose files are not at hand.
    pub(crate) async fn for_project(&self, project: Option<&Project>) -> Result<ProjectCluster> {
        let token_host = env_var("SHOAL_TOKEN").and(env_var("SHOAL_HOST"));
        let context = project.and_then(|project| project.context.clone());
        let context = context.or(self.to.clone()).or(self.context.clone());
        // A misspelt target must not deploy the files of no target.
        let is_known = |name: &String| {
            project.is_none_or(|project| project.targets.is_empty() || project.targets.contains(name))
        };
        let (host, context) = match context {
            Some(name) if is_local(&name) => (None, None),
            Some(name) if !Context::exists(&name) && token_host.is_some() && self.to.iter().any(is_known) => {
                (token_host, None)
            }
            Some(name) => (None, Some(name)),
            None => (self.host.clone().or(token_host), None),
        };
        let name = host.clone().or(context.clone());
        let host = match name {
            Some(_) => host,
            None => Some(
                std::path::absolute(local::cluster_socket().await)?
                    .display()
                    .to_string(),
            ),
        };
        Ok(ProjectCluster {
            host: Self {
                host,
                context,
                ..self.clone()
            },
            name,
        })
    }

    /// Refuses to send a project that has targets to a server without the files and variables of one of them.
    pub(crate) fn check_target(&self, project: &Project, cluster: &ProjectCluster) -> Result<()> {
        if cluster.name.is_none() || self.to.is_some() || project.targets.is_empty() {
            return Ok(());
        }
        let targets = Vec::from_iter(project.targets.iter().cloned()).join(", ");
        Err(usage(format!(
            "name the cluster with --to, since the project has targets: {targets}"
        )))
    }
}
