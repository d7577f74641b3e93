//! Mounts a primary's volume, grows it, and releases it for a handover.

use super::{
    MirrorContext,
    agent::{POLL_INTERVAL, RETRY_DELAY},
    site::{self, Known, Site},
};
use shoal_agent_runtime::volumes::VolumeSpec;
use shoal_core::{
    data::mirror::{
        protocol::{Disk, Link},
        record::Proposal,
    },
    error_chain,
    model::{CopyState, Handover, Mirror, MirrorPhase},
};
use shoal_drbd::Resource;
use std::{
    io::{self, Error},
    time::Duration,
};
use tokio::{fs, sync::watch, time::sleep};

/// The volume's directory in the file system, which hides `lost+found` and a restore's files.
pub(super) const DATA: &str = "data";
/// The volume's labels, so that they follow it to the other node.
pub(super) const LABELS: &str = "labels.json";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the volume, for the agent's reports.
#[derive(Debug, Default)]
pub(super) struct Serving {
    pub(super) is_serving: Option<bool>,
    pub(super) size: Option<u64>,
    pub(super) used_percent: Option<u32>,
    pub(super) progress: Option<u32>,
    pub(super) fault: String,
    /// A proposal that holds as long as the record has this phase.
    pub(super) proposal: Option<(MirrorPhase, Proposal)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Duty {
    Wait,
    StandBy,
    Fill,
    Serve,
    Empty,
    Install,
    Release,
}

pub(super) struct Volume<'a> {
    pub(super) context: &'a MirrorContext,
    pub(super) site: &'a Site,
    pub(super) resource: Resource,
    pub(super) state: &'a watch::Sender<Serving>,
    pub(super) record: watch::Receiver<Option<Known>>,
}

/// Does the current duty, and drops it as soon as the record or DRBD calls for another.
pub(super) async fn run(
    context: &MirrorContext,
    site: &Site,
    mut record: watch::Receiver<Option<Known>>,
    state: &watch::Sender<Serving>,
) {
    while let Ok(Some(resource)) = record
        .wait_for(Option::is_some)
        .await
        .map(|it| it.as_ref().map(|it| site.resource(&it.mirror)))
    {
        let volume = Volume {
            context,
            site,
            resource,
            state,
            record: record.clone(),
        };
        let duty = volume.duty();
        tokio::select! {
            biased;
            () = async { while volume.duty() == duty { sleep(POLL_INTERVAL).await; } } => {}
            () = volume.repeat(duty) => {}
        }
        state.send_modify(|it| (it.proposal, it.progress, it.fault) = Default::default());
    }
}

impl Volume<'_> {
    pub(super) fn mirror(&self) -> io::Result<Mirror> {
        self.record
            .borrow()
            .as_ref()
            .map(|it| it.mirror.clone())
            .ok_or_else(|| Error::other("the record is in doubt"))
    }

    fn duty(&self) -> Option<Duty> {
        let known = self.record.borrow().clone()?;
        let status = self.resource.status().ok().flatten();
        let is_active = status.is_some_and(|it| {
            it.device.is_primary && [it.device.disk, it.device.peer].contains(&Disk::UpToDate)
        }) && !self.resource.is_read_only();
        Some(match (known.mirror.phase, known.mirror.handover) {
            _ if !known.is_primary() => Duty::StandBy,
            (MirrorPhase::Released, _) => Duty::Install,
            _ if !is_active => Duty::Wait,
            (_, Handover::Stopping) => Duty::Release,
            (_, Handover::Promoting) if !self.resource.is_mounted() => Duty::Wait,
            (MirrorPhase::Preparing, _) if !known.mirror.error.is_empty() => Duty::Wait,
            (MirrorPhase::Preparing | MirrorPhase::Filling, _) => Duty::Fill,
            (MirrorPhase::Emptying | MirrorPhase::Leaving, _) => Duty::Empty,
            (MirrorPhase::Active | MirrorPhase::Ended, _) => Duty::Serve,
        })
    }

    async fn repeat(&self, duty: Option<Duty>) {
        loop {
            let fault = self
                .perform(duty.unwrap_or(Duty::Wait))
                .await
                .err()
                .map(|it| error_chain(&it));
            self.state
                .send_modify(|it| it.fault = fault.clone().unwrap_or_default());
            if fault.is_some() && matches!(duty, Some(Duty::Fill | Duty::Empty)) {
                drop(self.propose(Proposal::Abort).await);
            }
            sleep(if fault.is_some() {
                RETRY_DELAY
            } else {
                CHECK_INTERVAL
            })
            .await;
        }
    }

    async fn perform(&self, duty: Duty) -> io::Result<()> {
        let mirror = self.mirror()?;
        match duty {
            Duty::Wait | Duty::StandBy => {
                self.state
                    .send_modify(|it| (it.is_serving, it.size) = (Some(false), None));
                self.site
                    .set_closed(duty == Duty::StandBy || mirror.phase != MirrorPhase::Preparing)
                    .await?;
                // Deposing finds the containers by the link.
                if (duty == Duty::StandBy || mirror.primary.report.state == CopyState::Broken)
                    && !self.resource.is_mounted()
                {
                    self.site.unlink().await?;
                }
                self.allocate(&mirror).await
            }
            Duty::Serve => {
                self.open(&mirror).await?;
                self.maintain(&mirror).await
            }
            Duty::Release => {
                self.quiesce().await?;
                self.resource.unmount().await
            }
            Duty::Fill => self.fill(&mirror).await,
            Duty::Empty => self.empty(&mirror).await,
            Duty::Install => self.install(&mirror).await,
        }
    }

    /// Waits until the phase has changed.
    pub(super) async fn propose(&self, proposal: Proposal) -> io::Result<()> {
        let phase = self.mirror()?.phase;
        self.state.send_modify(|it| it.proposal = Some((phase, proposal)));
        self.record
            .clone()
            .wait_for(|it| it.as_ref().is_some_and(|it| it.mirror.phase != phase))
            .await
            .map(drop)
            .map_err(Error::other)
    }

    /// Keeps new containers from the volume, and waits for the others and for backups to end.
    pub(super) async fn quiesce(&self) -> io::Result<()> {
        loop {
            let is_copied = self
                .context
                .storage
                .get()
                .is_some_and(|it| it.data_jobs.uses(&self.site.name));
            self.site.set_closed(true).await?;
            self.state.send_modify(|it| it.is_serving = Some(false));
            if !is_copied && self.site.users().await?.is_empty() {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn open(&self, mirror: &Mirror) -> io::Result<()> {
        let root = self.resource.mount_point();
        let name = &self.site.name;
        if self.resource.is_mounted() && self.state.borrow().is_serving == Some(true) && self.site.is_linked()
        {
            return Ok(());
        }
        if !self.resource.is_mounted() {
            self.site.set_closed(true).await?;
            self.resource.mount().await?;
            self.finish_restores().await?;
        }
        fs::metadata(root.join(DATA)).await?;
        if !self.site.is_linked() {
            let labels = serde_json::from_slice(&fs::read(root.join(LABELS)).await?).unwrap_or_default();
            fs::symlink(
                root.join(DATA),
                self.site
                    .vacate(
                        VolumeSpec {
                            labels,
                            ..VolumeSpec::default()
                        },
                        mirror.term == 0,
                    )
                    .await?,
            )
            .await?;
        }
        if self.site.ledger().verify(name, Some(&mirror.data)).await.is_err() {
            self.site
                .ledger()
                .adopt(name, Some(mirror.data.clone()))
                .await
                .map_err(Error::other)?;
            self.site.set_closed(mirror.holds_tasks()).await?;
        }
        self.state
            .send_modify(|it| it.is_serving = Some(!mirror.holds_tasks()));
        Ok(())
    }

    /// Completes a restore whose node has stopped between its two renames, and removes an unfinished one.
    async fn finish_restores(&self) -> io::Result<()> {
        let root = self.resource.mount_point();
        for name in site::entries(root.clone()).await {
            if name.starts_with(".incoming-") {
                let dir = root.join(name);
                if !fs::try_exists(root.join(DATA)).await?
                    && let Some(index) = site::entries(dir.clone()).await.pop()
                {
                    fs::rename(dir.join(index).join("_data"), root.join(DATA)).await?;
                }
                site::remove_tree(&dir).await?;
            }
        }
        Ok(())
    }

    async fn allocate(&self, mirror: &Mirror) -> io::Result<()> {
        if self.resource.status()?.is_some() && self.resource.allocated() < mirror.size {
            self.resource.allocate(mirror.size).await
        } else {
            Ok(())
        }
    }

    pub(super) async fn grow(&self, mirror: &Mirror) -> io::Result<()> {
        self.allocate(mirror).await?;
        let has_room = mirror
            .standby
            .as_ref()
            .is_some_and(|it| it.report.size >= mirror.size);
        if self.resource.size() < mirror.size
            && has_room
            && self
                .resource
                .status()?
                .is_some_and(|it| it.device.link == Link::Connected)
        {
            self.resource.resize().await?;
        }
        let size = Some(self.resource.size());
        if self.state.borrow().size != size {
            self.resource.grow().await?;
            self.state.send_modify(|it| it.size = size);
        }
        Ok(())
    }

    async fn maintain(&self, mirror: &Mirror) -> io::Result<()> {
        let root = self.resource.mount_point();
        let used = self.resource.used_percent().await?;
        self.state.send_modify(|it| it.used_percent = Some(used));
        if self.resource.is_deleted() {
            return Err(Error::other(
                "the copy's files were deleted; run `shoal volume move` before the node restarts",
            ));
        }
        self.grow(mirror).await?;
        self.discard_staged().await?;
        // The files that a restore has replaced become a plain volume, as they do without a mirror.
        for name in site::entries(root.clone()).await {
            if let Some(time) = name.strip_prefix("data.before-")
                && self
                    .context
                    .storage
                    .get()
                    .is_some_and(|it| !it.data_jobs.uses(&self.site.name))
            {
                let kept = self
                    .site
                    .runtime
                    .volumes()
                    .ensure(
                        &format!("{}.before-{time}", self.site.name),
                        VolumeSpec::default(),
                    )
                    .await
                    .map_err(Error::other)?;
                shoal_drbd::move_tree(&root.join(&name), &kept.mountpoint).await?;
            }
        }
        Ok(())
    }
}
