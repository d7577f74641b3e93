//! Runs Docker's clients, as installed by `cargo xtask clients`, against a host.
//!
//! Clients connect only to the host's socket and store their settings in the host's directory.

use crate::{Host, dist, script, skip::is_unavailable};
use anyhow::Result;
use std::{
    ffi::OsStr,
    fs,
    path::PathBuf,
    process::{Command, Stdio},
};

/// Returns a command for a Docker API client, configured for this host.
pub fn api_command(host: &Host, program: impl AsRef<OsStr>) -> Command {
    let mut command = host.command(program);
    let socket = host.run_dir().join("docker.sock");
    // Fall back to Debian's `docker` if the machine has none.
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":");
    path.push(clients().join("docker/usr/bin"));
    command
        .env("PATH", path)
        .env("DOCKER_HOST", format!("unix://{}", socket.display()))
        .env("DOCKER_CONFIG", host.dir().join("docker"))
        // Use the classic builder regardless of installed plugins. BuildKit has its own tests.
        .env("DOCKER_BUILDKIT", "0")
        .stdin(Stdio::null());
    command
}

/// Returns the program installed by `cargo xtask clients`, or else the machine's own.
pub fn client(path: &str, name: &str) -> PathBuf {
    let installed = clients().join(path);
    if installed.exists() {
        installed
    } else {
        name.into()
    }
}

/// Returns the directory into which `cargo xtask clients` installs.
pub fn clients() -> PathBuf {
    dist().join("../clients")
}

pub fn compose_program() -> PathBuf {
    let wheel = clients().join("compose/packages/compose/docker-compose");
    if wheel.exists() {
        wheel
    } else {
        client("compose/conda/bin/docker-compose", "docker-compose")
    }
}

/// Makes `docker compose` and, if it is available, `docker buildx` work on this host.
pub fn install_docker_plugins(host: &Host) -> Result<()> {
    let plugins = host.dir().join("docker/cli-plugins");
    fs::create_dir_all(&plugins)?;
    let compose = compose_program();
    let compose = compose.canonicalize().unwrap_or(compose);
    script(
        &format!("#!/bin/sh\nexec {} \"$@\"\n", compose.display()),
        &plugins.join("docker-compose"),
    )?;
    if is_unavailable("buildx") {
        return Ok(());
    }
    // Wrap buildx to answer version queries: conda-forge's build does not report its version, which Compose
    // and the devcontainers CLI require.
    let metadata =
        r#"{"SchemaVersion":"0.1.0","Vendor":"Docker Inc.","Version":"v0.34.1","ShortDescription":"Buildx"}"#;
    let program = client("buildx/conda/bin/docker-buildx", "docker-buildx");
    let program = program.canonicalize().unwrap_or(program);
    let text = format!(
        "#!/bin/sh\n\
         [ \"$1\" = docker-cli-plugin-metadata ] && exec echo '{metadata}'\n\
         [ \"$*\" = 'buildx version' ] && exec echo github.com/docker/buildx v0.34.1\n\
         exec {} \"$@\"\n",
        program.display()
    );
    script(&text, &plugins.join("docker-buildx"))
}
