//! The image settings that instructions modify, and the state that a stage passes to stages based on it.

use crate::expand::Variables;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Docker's default `PATH`, for images that set none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The container defaults in an image's configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImageSettings {
    /// `user[:group]`; empty means root.
    pub user: String,
    /// Environment variables, in order.
    pub env: Vec<(String, String)>,
    pub entrypoint: Option<Vec<String>>,
    pub cmd: Option<Vec<String>>,
    /// Absolute, or empty for `/`.
    pub working_dir: String,
    /// `port/protocol`.
    pub exposed_ports: BTreeSet<String>,
    pub volumes: BTreeSet<String>,
    pub labels: BTreeMap<String, String>,
    /// Signal name or number. Empty means SIGTERM.
    pub stop_signal: String,
    pub health_check: Option<HealthCheck>,
    /// The shell and its options for shell-form commands.
    pub shell: Option<Vec<String>>,
    /// ONBUILD triggers for builds from this image.
    pub on_build: Vec<String>,
    /// The MAINTAINER value.
    pub author: String,
}

impl ImageSettings {
    pub(crate) fn set_env(&mut self, name: &str, value: &str) {
        match self.env.iter_mut().find(|(known, _)| known == name) {
            Some((_, old)) => value.clone_into(old),
            None => self.env.push((name.to_owned(), value.to_owned())),
        }
    }

    /// Returns the arguments that run `line` in the image's shell.
    pub(crate) fn shell_command(&self, line: String) -> Vec<String> {
        let shell = self.shell.clone().filter(|shell| !shell.is_empty());
        let mut arguments = shell.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()]);
        arguments.push(line);
        arguments
    }
}

/// A container health check. `None` means Docker's default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthCheck {
    /// `["NONE"]`, `["CMD", arguments…]` or `["CMD-SHELL", line]`.
    pub test: Vec<String>,
    pub interval: Option<Duration>,
    pub timeout: Option<Duration>,
    pub start_period: Option<Duration>,
    pub start_interval: Option<Duration>,
    pub retries: Option<u32>,
}

/// The state of a stage, before or after its steps.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StageSettings {
    pub image: ImageSettings,
    /// Environment variables and build arguments. Derived stages inherit both.
    pub(crate) variables: Variables,
}

impl StageSettings {
    /// Returns the initial settings of a stage based on `image`, adding a default `PATH`.
    #[must_use]
    pub fn from_image(mut image: ImageSettings) -> Self {
        if !image.env.iter().any(|(name, _)| name == "PATH") {
            image.set_env("PATH", DEFAULT_PATH);
        }
        Self {
            variables: image.env.iter().cloned().collect(),
            image,
        }
    }

    /// Returns the initial settings of a stage based on `scratch`.
    #[must_use]
    pub fn scratch() -> Self {
        Self::from_image(ImageSettings {
            working_dir: "/".to_owned(),
            ..ImageSettings::default()
        })
    }
}
