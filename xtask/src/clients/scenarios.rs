//! Installs the libraries and tools of the scenarios in `tests/tests/clients`, and lints those scenarios.
//!
//! The npm packages are pinned by that directory's lock file.

use super::{
    clients, install_once,
    npm::{self, with_node},
    pip_install,
};
use crate::{
    command::root,
    failures::{self, Format},
};
use anyhow::Result;
use std::{path::PathBuf, process::Command};

const PYTHON_PACKAGES: [&str; 7] = [
    "docker==7.1.0",
    "mypy==2.5.0",
    "pytest==9.2.0",
    "pytest-timeout==2.4.0",
    "ruff==0.17.8",
    "testcontainers==4.15.0",
    "types-docker==7.2.0.20261102",
];

/// `ansible` includes the collection `community.docker`.
const ANSIBLE_PACKAGES: [&str; 3] = ["ansible==12.3.0", "ansible-core==2.19.15", "docker==7.1.0"];

/// Installs everything that the scenarios need.
pub(super) fn install() -> Result<()> {
    install_libraries()?;
    install_once(&clients(), "ansible", &ANSIBLE_PACKAGES.join(" "), |dir| {
        pip_install(dir, &ANSIBLE_PACKAGES)
    })
}

/// Lints and type-checks the JavaScript and Python scenarios, and the manual's build script.
pub(crate) fn lint() -> Result<()> {
    install_libraries()?;
    for (program, args) in [
        ("npm/node_modules/.bin/oxlint", &["--deny-warnings", "."][..]),
        ("npm/node_modules/.bin/tsc", &["--project", "."]),
        ("python/packages/bin/ruff", &["check", "--no-cache"]),
        ("python/packages/bin/ruff", &["format", "--no-cache", "--check"]),
        ("python/packages/bin/mypy", &[".", "../../../docs/build.py"]),
    ] {
        let mut command = with_node(&clients().join(program))?;
        command.env("PYTHONPATH", clients().join("python/packages"));
        command.args(args).current_dir(sources());
        failures::run(command, Format::Other)?;
    }
    // The example is not type-checked, because only its image has its libraries.
    ["docs", "compose-examples/alembic/app"]
        .into_iter()
        .try_for_each(lint_python)
}

fn lint_python(dir: &str) -> Result<()> {
    for args in [&["check"][..], &["format", "--check"]] {
        let mut command = Command::new(clients().join("python/packages/bin/ruff"));
        command.args(args).args(["--no-cache", "--config"]);
        command.arg(sources().join("pyproject.toml"));
        command.current_dir(root().join(dir));
        failures::run(command, Format::Other)?;
    }
    Ok(())
}

/// Installs the libraries that the scenarios import, and the linters.
pub(super) fn install_libraries() -> Result<()> {
    npm::install("npm", &sources())?;
    install_once(&clients(), "python", &PYTHON_PACKAGES.join(" "), |dir| {
        pip_install(dir, &PYTHON_PACKAGES)
    })
}

fn sources() -> PathBuf {
    root().join("tests/tests/clients")
}
