//! The node's part of mirrored volumes: one agent for each copy.
//!
//! `agent` follows the protocol and never touches the mounted file system, which hangs while DRBD has suspended I/O. `serving`
//! mounts and converts the volume, and `site` has the files on the node's own disk.

mod agent;
mod conversion;
mod link;
mod serving;
mod site;

pub(crate) use site::{is_closed, is_unmounted};

use crate::{
    data::storage::Storage,
    session::{dial::Dial, membership::Membership},
};
use shoal_agent_runtime::{Runtime, volumes::DataPlace};
use shoal_core::{
    data::mirror::{
        placement::Probe,
        protocol::{Action, depose},
    },
    model::NodeId,
};
use shoal_data_protocol::DataProgram;
use site::Site;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::{sync::watch, time::timeout};
use tokio_util::task::AbortOnDropHandle;

/// How soon an agent that has ended starts again if its copy still exists.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);
/// How long an unmount at shutdown may wait for the standby.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct MirrorContext {
    pub(crate) node: NodeId,
    pub(crate) runtime: Runtime,
    pub(crate) dial: Arc<dyn Dial>,
    pub(crate) data_program: DataProgram,
    pub(crate) membership: watch::Receiver<Membership>,
    /// Agents start before the rest of the worker, which may be waiting for a suspended volume.
    pub(crate) storage: OnceLock<Storage>,
}

impl MirrorContext {
    fn listed(&self) -> BTreeMap<String, u64> {
        match &*self.membership.borrow() {
            Membership::Member { mirrors, .. } => mirrors.clone(),
            Membership::Unknown | Membership::Removed { .. } => BTreeMap::new(),
        }
    }
}

pub(crate) async fn supervise(context: Arc<MirrorContext>) {
    let mut agents = BTreeMap::<String, AbortOnDropHandle<()>>::new();
    let mut membership = context.membership.clone();
    loop {
        agents.retain(|_, it| !it.is_finished());
        for name in site::names(&context.runtime)
            .await
            .into_iter()
            .chain(context.listed().into_keys())
        {
            let site = Site::new(&context.runtime, &name);
            agents.entry(name).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(agent::run(Arc::clone(&context), site)))
            });
        }
        if let Ok(Err(_closed)) = timeout(
            if agents.is_empty() {
                Duration::MAX
            } else {
                RESTART_INTERVAL
            },
            membership.changed(),
        )
        .await
        {
            return;
        }
    }
}

pub(crate) async fn probe(runtime: &Runtime, names: Vec<String>) -> Probe {
    let no_link = || {
        (!shoal_overlay_net::mirror_link::is_supported())
            .then(|| "its kernel lacks WireGuard; use the distribution's kernel".to_owned())
    };
    let mut probe = Probe {
        obstacle: shoal_drbd::check_host()
            .await
            .err()
            .or_else(no_link)
            .unwrap_or_default(),
        ..Probe::default()
    };
    let dir = runtime.config().volumes_dir.clone();
    if let Ok(Ok(disk)) = tokio::task::spawn_blocking(move || rustix::fs::statvfs(dir)).await {
        probe.free = disk.f_bavail.saturating_mul(disk.f_frsize);
    }
    for name in names {
        let Ok(volume) = runtime.volumes().inspect(&name).await else {
            continue;
        };
        let is_plain = volume.options.is_empty()
            && !volume.is_plugin()
            && matches!(runtime.volumes().place_of(&name).await, Ok(DataPlace::Volume(_)));
        if !is_plain && !Site::new(runtime, &name).is_linked() {
            probe.obstacle = format!(
                "its volume {name} is on another disk or has options; copy it to a plain one with `volume export` and `import`"
            );
        } else if let Ok(dir) = tokio::fs::canonicalize(volume.mountpoint).await {
            probe.used.insert(name, DataPlace::measure(dir).await);
        }
    }
    probe
}

/// Stops this node's mirrors and keeps their files. With `all` unset, stops only those whose containers cannot exit.
///
/// # Errors
/// Fails if a device stays in use.
pub async fn stop_mirrors(runtime: &Runtime, all: bool) -> io::Result<()> {
    for name in site::names(runtime).await {
        let site = Site::new(runtime, &name);
        let Some(known) = site.load().await? else { continue };
        let resource = site.resource(&known.mirror);
        let is_suspended = resource.status()?.is_some_and(|it| it.device.is_suspended);
        if resource.check_devices().is_err() || !(all || is_suspended) {
            continue;
        }
        if !is_suspended && timeout(UNMOUNT_TIMEOUT, resource.unmount()).await.is_ok() {
            // Otherwise the device is deposed.
            drop(site.execute(Action::Demote, &known).await);
        }
        let mut last = None;
        while last != Some(Action::Down) {
            let action = resource.status()?.map_or(Action::Down, |it| depose(it.device));
            site.execute(*last.insert(action), &known).await?;
        }
    }
    Ok(())
}
