//! `shoal logout`: removes credentials stored by `shoal login` or Docker's client.
//!
//! As in Docker, credentials sent to a cluster with `--with-registry-auth` stay there.

use crate::{
    docker_config::{DockerConfig, registry_host},
    output::print,
};
use anyhow::Result;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogoutArgs {
    /// Registry host and port (default: Docker Hub)
    #[arg(default_value = "", hide_default_value = true)]
    server: String,
}

pub(crate) fn run(args: LogoutArgs) -> Result<()> {
    let registry = registry_host(&args.server);
    let existed = DockerConfig::open()?.erase(registry)?;
    print(&if existed {
        format!("Removing login credentials for {registry}\n")
    } else {
        format!("Not logged in to {registry}\n")
    })
}
