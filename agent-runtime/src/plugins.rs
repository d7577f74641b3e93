//! Docker's volume plugins: finds them, tracks which ones respond, and calls them.
//!
//! A plugin is either a process on the host that announces itself in Docker's directories, or a container of
//! this runtime (a managed plugin). Only the calls of a [`Driver`] wait for a plugin.

mod client;
mod discovery;
mod driver;
mod managed;

#[cfg(test)]
pub(crate) mod mock;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use shoal_images::error_chain;
use shoal_images::image::blocking;
use tokio::sync::watch;

use crate::container::id::ContainerId;
use discovery::Endpoint;

pub(crate) use discovery::PluginDirs;
pub(crate) use driver::Driver;
pub use managed::PLUGIN_LABEL;
pub(crate) use managed::{ManagedPlugin, SOCKET_DIR};

/// Interval between health checks of a responding plugin. Some plugins log every call.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum number of plugins that a node tracks. Their names are replicated in the node's description.
const MAX_PLUGINS: usize = 100;

/// An error from finding or calling a plugin.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    /// The node has no plugin with this name.
    #[error(
        "volume driver {plugin:?} is not on this node; start its plugin, or install it with \"shoal plugin \
         install\""
    )]
    NotFound { plugin: String },
    /// The plugin's `.spec` or `.json` file, or a certificate that it names, is unusable.
    #[error("the file {} of plugin {plugin:?} is invalid: {problem}", file.display())]
    File {
        plugin: String,
        file: PathBuf,
        problem: String,
    },
    /// The plugin has another type.
    #[error("plugin {plugin:?} is not a volume plugin: expected VolumeDriver, found {found:?}")]
    NotVolumeDriver { plugin: String, found: String },
    /// The connection failed.
    #[error("cannot reach plugin {plugin:?} at {address}: {reason}; check that it is running")]
    Unreachable {
        plugin: String,
        address: String,
        reason: String,
    },
    /// The call timed out.
    #[error("plugin {plugin:?} did not respond to {call} within {seconds} s; check its log, or restart it")]
    TimedOut {
        plugin: String,
        call: &'static str,
        seconds: u64,
    },
    /// The response violates the protocol.
    #[error("plugin {plugin:?} sent an invalid response to {call}: {problem}")]
    Malformed {
        plugin: String,
        call: &'static str,
        problem: String,
    },
    /// The plugin returned an error.
    #[error("plugin {plugin:?} rejected {call}: {message}")]
    Rejected {
        plugin: String,
        call: &'static str,
        message: String,
    },
    /// The file system that the plugin mounted hangs.
    #[error("the file system of plugin {plugin:?} at {} does not respond; check its log, or restart it", path.display())]
    Unresponsive { plugin: String, path: PathBuf },
}

/// The plugins of this node. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Plugins(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    dirs: PluginDirs,
    managed: Mutex<BTreeMap<ContainerId, ManagedPlugin>>,
    tracked: Mutex<BTreeMap<String, TrackedPlugin>>,
    available: watch::Sender<BTreeSet<String>>,
}

#[derive(Debug)]
struct TrackedPlugin {
    endpoint: Endpoint,
    health: Health,
    /// `None` while a check is running, and for a plugin of another type.
    next_check: Option<Instant>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Health {
    Unknown,
    Active,
    Failing,
    OtherType,
}

/// Returns the plugin that a volume driver's name refers to, or `None` for `local`. As in Docker, the tag
/// `latest` is optional.
pub fn plugin_name(driver: &str) -> Option<&str> {
    let is_local = matches!(driver, "" | "local");
    (!is_local).then(|| driver.strip_suffix(":latest").unwrap_or(driver))
}

impl Plugins {
    /// Subscribes to the names of the volume plugins that passed their last health check.
    pub fn available(&self) -> watch::Receiver<BTreeSet<String>> {
        self.0.available.subscribe()
    }

    /// Finds a volume plugin, and activates it unless it is active.
    pub(crate) async fn driver(&self, name: &str) -> Result<Driver, PluginError> {
        let plugins = self.clone();
        let plugin = name.to_owned();
        let endpoint = blocking(move || plugins.find(&plugin)).await;
        let not_found = || PluginError::NotFound {
            plugin: name.to_owned(),
        };
        let endpoint = endpoint.ok_or_else(not_found)??;
        let is_active = lock(&self.0.tracked)
            .get(name)
            .is_some_and(|tracked| tracked.endpoint == endpoint && tracked.health == Health::Active);
        let driver = Driver::new(name, endpoint);
        if !is_active {
            driver.activate().await?;
        }
        Ok(driver)
    }

    /// Scans for plugins and starts the health checks that are due, without waiting for them.
    pub(crate) async fn poll(&self) {
        let plugins = self.clone();
        let found = blocking(move || plugins.scan()).await.unwrap_or_default();
        let mut all = lock(&self.0.tracked);
        all.retain(|name, tracked| found.get(name) == Some(&tracked.endpoint));
        let now = Instant::now();
        for (name, endpoint) in found {
            let tracked = all.entry(name.clone()).or_insert_with(|| TrackedPlugin {
                endpoint: endpoint.clone(),
                health: Health::Unknown,
                next_check: Some(now),
            });
            if tracked.next_check.take_if(|at| *at <= now).is_some() {
                tokio::spawn(self.clone().check(name, endpoint, tracked.health));
            }
        }
        self.publish(&all);
    }

    /// Makes the next poll check a plugin that may have died.
    pub(crate) fn suspect(&self, name: &str) {
        let mut all = lock(&self.0.tracked);
        if let Some(at) = all.get_mut(name).and_then(|tracked| tracked.next_check.as_mut()) {
            *at = Instant::now();
        }
    }

    pub(crate) fn register(&self, container: ContainerId, plugin: ManagedPlugin) {
        lock(&self.0.managed).insert(container, plugin);
    }

    pub(crate) fn unregister(&self, container: &ContainerId) {
        lock(&self.0.managed).remove(container);
    }

    /// Returns the managed plugins by container.
    pub(crate) fn managed(&self) -> BTreeMap<ContainerId, ManagedPlugin> {
        lock(&self.0.managed).clone()
    }

    async fn check(self, name: String, endpoint: Endpoint, before: Health) {
        let driver = Driver::new(&name, endpoint.clone());
        let result = match before {
            Health::Active => driver.scope().await.map(drop),
            Health::Unknown | Health::Failing | Health::OtherType => driver.activate().await,
        };
        let now = Instant::now();
        let (health, next_check) = match &result {
            Ok(()) => (Health::Active, Some(now + CHECK_INTERVAL)),
            Err(PluginError::NotVolumeDriver { .. }) => (Health::OtherType, None),
            Err(_) => (Health::Failing, Some(now)),
        };
        match result {
            _ if health == before || health == Health::OtherType => {}
            Ok(()) => tracing::info!(plugin = name, "volume plugin is available"),
            Err(error) => tracing::warn!(
                plugin = name,
                error = error_chain(&error),
                "plugin is unavailable"
            ),
        }
        let mut all = lock(&self.0.tracked);
        if let Some(tracked) = all.get_mut(&name).filter(|tracked| tracked.endpoint == endpoint) {
            (tracked.health, tracked.next_check) = (health, next_check);
        }
        self.publish(&all);
    }

    fn publish(&self, all: &BTreeMap<String, TrackedPlugin>) {
        let active = all.iter().filter(|(_, tracked)| tracked.health == Health::Active);
        let names: BTreeSet<String> = active.map(|(name, _)| name.clone()).collect();
        self.0
            .available
            .send_if_modified(|available| std::mem::replace(available, names) != *available);
    }

    /// Returns a plugin's endpoint. As in Docker, a managed plugin takes precedence.
    fn find(&self, name: &str) -> Result<Endpoint, PluginError> {
        let mut managed = self
            .managed()
            .into_values()
            .filter(|plugin| plugin.name() == name);
        match managed.find_map(|plugin| plugin.endpoint()) {
            Some(endpoint) => Ok(endpoint),
            None => self.0.dirs.find(name),
        }
    }

    /// Returns the endpoints of all plugins. An invalid file is reported when its plugin is used.
    fn scan(&self) -> BTreeMap<String, Endpoint> {
        let mut names = self.0.dirs.names();
        names.extend(self.managed().values().map(|plugin| plugin.name().to_owned()));
        let found = names
            .into_iter()
            .filter(|name| !name.contains(char::is_control))
            .filter_map(|name| self.find(&name).ok().map(|endpoint| (name, endpoint)));
        found.take(MAX_PLUGINS).collect()
    }
}

/// Ignores poisoning, which is safe because each update leaves the map consistent.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
