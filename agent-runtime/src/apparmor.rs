//! Loads the default AppArmor profile for containers, and reloads it if it has been unloaded.
//!
//! Runs when the runtime opens and before each process that uses the profile starts. If loading fails,
//! containers run without a profile, or with the version that was loaded before, and the failure is reported
//! as a [`HostProblem`]. If the profile is loaded, `shoal-spawn` either applies it or refuses to start the process.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;
use tokio::process::Command;
use tokio::sync::Mutex;

use crate::container::spec::ContainerSpec;
use crate::oci_spec::SpecError;

/// Name of the default profile in the kernel.
pub const PROFILE: &str = "shoal-default";

/// Name of Docker's equivalent profile, accepted as an alias.
const DOCKER_PROFILE: &str = "docker-default";

/// Profile name that disables AppArmor confinement.
const UNCONFINED: &str = "unconfined";

/// Source of the default profile, compiled by `apparmor_parser`.
const POLICY: &str = include_str!("apparmor/shoal-default");

/// Paths where distributions install `apparmor_parser`.
const PARSERS: [&str; 2] = ["/usr/sbin/apparmor_parser", "/sbin/apparmor_parser"];

/// Timeout for `apparmor_parser`. It normally takes 0.1 s, but can take seconds on a slow machine during
/// boot.
const PARSER_TIMEOUT: Duration = Duration::from_secs(30);

/// Minimum time between load attempts after a failure, so that not every container triggers one.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// A host misconfiguration that limits the runtime, with a suggested fix.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostProblem {
    /// The problem and its consequences.
    pub description: String,
    /// The fix that the host's administrator can apply.
    pub remedy: String,
}

/// AppArmor state of the host.
#[derive(Debug)]
pub(crate) struct AppArmor {
    /// `None` if the kernel lacks AppArmor or it is disabled.
    host: Option<Host>,
    last_failure: Mutex<Option<LoadFailure>>,
}

/// A failed attempt to load the default profile.
#[derive(Debug)]
struct LoadFailure {
    at: Instant,
    problem: HostProblem,
    /// Whether the kernel kept a profile of that name, which an older release may have loaded.
    kept_previous: bool,
}

/// Host paths used to query and load profiles.
#[derive(Debug)]
struct Host {
    /// The kernel's list of loaded profiles.
    profiles_file: PathBuf,
    parsers: Vec<PathBuf>,
}

impl AppArmor {
    /// Creates the state for this host. `active` is whether the kernel has AppArmor enabled.
    pub(crate) fn new(active: bool) -> Self {
        let host = active.then(|| Host {
            profiles_file: "/sys/kernel/security/apparmor/profiles".into(),
            parsers: PARSERS.iter().map(PathBuf::from).collect(),
        });
        Self::with_host(host)
    }

    fn with_host(host: Option<Host>) -> Self {
        Self {
            host,
            last_failure: Mutex::default(),
        }
    }

    /// Loads the default profile even if it is already loaded, since an older Shoal may have loaded a
    /// different policy.
    pub(crate) async fn load(&self) {
        if let Some(host) = &self.host {
            host.try_load(&mut *self.last_failure.lock().await).await;
        }
    }

    /// Returns the default profile's name, reloading it if necessary, or `None` if it is unavailable.
    pub(crate) async fn profile(&self) -> Option<String> {
        let host = self.host.as_ref()?;
        let mut failed = self.last_failure.lock().await;
        let is_due = failed
            .as_ref()
            .is_none_or(|failure| failure.at.elapsed() >= RETRY_INTERVAL);
        if is_due && host.needs_load(failed.as_ref()) {
            host.try_load(&mut failed).await;
        }
        host.has_default_profile().then(|| PROFILE.to_owned())
    }

    /// Returns the profile for a container's processes. As in Docker, a privileged container has none unless
    /// its spec names one.
    pub(crate) async fn profile_for(&self, spec: &ContainerSpec) -> Result<Option<String>, SpecError> {
        let name = match spec.apparmor.as_deref() {
            None if spec.privileged => return Ok(None),
            None | Some(PROFILE | DOCKER_PROFILE) => return Ok(self.profile().await),
            Some(UNCONFINED) => return Ok(None),
            Some(name) => name,
        };
        let refuse = |message| Err(SpecError::new("apparmor", message));
        match &self.host {
            None => refuse(format!(
                "cannot apply profile {name:?}: this node's kernel has no AppArmor, or it is disabled; \
                 remove the option, or constrain the service to nodes with AppArmor"
            )),
            Some(host) if !host.is_loaded(name) => refuse(format!(
                "profile {name:?} is not loaded on this node: load it with `apparmor_parser -r FILE`"
            )),
            Some(_) => Ok(Some(name.to_owned())),
        }
    }

    /// Returns the reason why containers run without the current default profile, if they do.
    pub(crate) async fn problem(&self) -> Option<HostProblem> {
        let host = self.host.as_ref()?;
        let failed = self.last_failure.lock().await;
        let failure = failed.as_ref()?;
        host.needs_load(Some(failure)).then(|| failure.problem.clone())
    }
}

impl Host {
    /// Returns whether the default profile is missing, or could not be replaced with this release's version.
    fn needs_load(&self, failure: Option<&LoadFailure>) -> bool {
        failure.is_some_and(|failure| failure.kept_previous) || !self.has_default_profile()
    }

    fn has_default_profile(&self) -> bool {
        self.is_loaded(PROFILE)
    }

    fn is_loaded(&self, profile: &str) -> bool {
        let loaded = std::fs::read_to_string(&self.profiles_file).unwrap_or_default();
        let names = loaded.lines().filter_map(|line| line.rsplit_once(" ("));
        names.into_iter().any(|(name, _mode)| name == profile)
    }

    async fn try_load(&self, failed: &mut Option<LoadFailure>) {
        let problem = match tokio::time::timeout(PARSER_TIMEOUT, self.compile_and_load()).await {
            Ok(Ok(())) if self.has_default_profile() => None,
            Ok(Ok(())) => Some((
                format!("{} does not list it after loading", self.profiles_file.display()),
                "mount securityfs at /sys/kernel/security".to_owned(),
            )),
            Ok(Err(problem)) => Some(problem),
            Err(_elapsed) => Some((
                "apparmor_parser timed out".to_owned(),
                "check that apparmor_parser works by running it on one of the host's profiles".to_owned(),
            )),
        };
        *failed = problem.map(|(reason, remedy)| {
            tracing::warn!(profile = PROFILE, reason, "cannot load the AppArmor profile");
            let kept_previous = self.has_default_profile();
            let consequence = if kept_previous {
                "containers run with a profile that may be outdated"
            } else {
                "containers run without a profile"
            };
            let description =
                format!("AppArmor is active, but {consequence}: {PROFILE} could not be loaded: {reason}");
            LoadFailure {
                at: Instant::now(),
                problem: HostProblem { description, remedy },
                kept_previous,
            }
        });
    }

    /// Runs `apparmor_parser` on the policy. On failure, returns the reason and a remedy.
    async fn compile_and_load(&self) -> Result<(), (String, String)> {
        let Some(parser) = self.parsers.iter().find(|path| path.exists()) else {
            return Err((
                "apparmor_parser is not installed".to_owned(),
                "install the package apparmor; shoald needs no restart".to_owned(),
            ));
        };
        let failed = |error: io::Error| {
            (
                format!("running {}: {error}", parser.display()),
                "reinstall the package apparmor".to_owned(),
            )
        };
        let mut child = Command::new(parser)
            .args(["--replace", "--skip-cache"])
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(failed)?;
        if let Some(mut input) = child.stdin.take() {
            // Ignore write errors: if the parser exits early, its exit status and stderr explain why.
            let _ignored = input.write_all(POLICY.as_bytes()).await;
        }
        let output = child.wait_with_output().await.map_err(failed)?;
        if output.status.success() {
            return Ok(());
        }
        let stderr = String::from_utf8_lossy(&output.stderr);
        Err((
            format!(
                "{} failed with {}: {}",
                parser.display(),
                output.status,
                stderr.trim().replace('\n', "; ")
            ),
            "check the kernel's log for apparmor messages, and that the apparmor package matches this \
             distribution"
                .to_owned(),
        ))
    }
}

#[cfg(test)]
mod tests;
