//! Follows the protocol for one copy: reads the record, stores it, observes DRBD, and takes one step.

use super::{
    MirrorContext, link,
    serving::{self, Serving},
    site::{Known, Site},
};
use shoal_api::{call::Connection, v1};
use shoal_core::{
    data::mirror::{
        protocol::{self, Action, Disk, Link, Observation, PATIENCE, Step},
        record::Proposal,
    },
    model::{CopyReport, CopyState, Handover, Mirror},
};
use std::{collections::BTreeMap, io, sync::Arc, time::Duration};
use tokio::{
    sync::watch,
    time::{Instant, sleep},
};

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a failure, and between calls while the record is in doubt.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(2);
/// How often the peer's address and the images are read again, and the link is repaired.
const REFRESH_INTERVAL: Duration = Duration::from_secs(15);
/// Each report is a write to the store, so progress advances in steps.
const PROGRESS_STEP: u32 = 5;
const MAX_FAULT_CHARS: usize = 400;

struct Agent {
    context: Arc<MirrorContext>,
    site: Site,
    manager: Option<Connection>,
    /// The record on the node's disk.
    known: watch::Sender<Option<Known>>,
    /// The same record while the cluster confirms it.
    current: watch::Sender<Option<Known>>,
    response: v1::SyncMirrorResponse,
    record: Option<Mirror>,
    serving: watch::Receiver<Serving>,
    images: watch::Sender<BTreeMap<String, String>>,
    /// The version in the membership at the last call, and the time of the next.
    synced: (Option<u64>, Instant),
    /// The term, address and key with which the link was configured, and when.
    linked: Option<(String, Instant)>,
    asked_at: Option<Instant>,
    key: String,
    fault: String,
}

pub(super) async fn run(context: Arc<MirrorContext>, site: Site) {
    let state = watch::Sender::default();
    let mut agent = Agent {
        context: Arc::clone(&context),
        site: site.clone(),
        manager: None,
        known: watch::Sender::default(),
        current: watch::Sender::default(),
        response: v1::SyncMirrorResponse::default(),
        record: None,
        serving: state.subscribe(),
        images: watch::Sender::default(),
        synced: (None, Instant::now()),
        linked: None,
        asked_at: None,
        key: String::new(),
        fault: String::new(),
    };
    let current = agent.current.subscribe();
    let known = agent.known.subscribe();
    let images = agent.images.subscribe();
    tokio::select! {
        () = Box::pin(agent.follow()) => {}
        () = Box::pin(serving::run(&context, &site, current, &state)) => {}
        () = freeze_while_suspended(&site, known) => {}
        () = Box::pin(fetch_images(&context, images)) => {}
    }
}

async fn freeze_while_suspended(site: &Site, known: watch::Receiver<Option<Known>>) {
    loop {
        let resource = known.borrow().as_ref().map(|it| site.resource(&it.mirror));
        if let Some(resource) = resource
            && let Ok(Some(status)) = resource.status()
            && let Err(error) = site.set_frozen(&resource, status.device.is_suspended).await
        {
            tracing::warn!(volume = site.name, %error, "cannot freeze or thaw a mirror's containers");
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn fetch_images(context: &MirrorContext, images: watch::Receiver<BTreeMap<String, String>>) {
    let mut fetched = BTreeMap::new();
    loop {
        let wanted = images.borrow().clone();
        if let Some(storage) = context.storage.get()
            && wanted != fetched
        {
            match storage.fetch_images(&context.runtime, wanted.clone()).await {
                Ok(()) => fetched = wanted,
                Err(error) => tracing::warn!(error, "cannot fetch the images for a mirror's standby"),
            }
        }
        sleep(REFRESH_INTERVAL).await;
    }
}

impl Agent {
    /// Returns once the node has no copy.
    async fn follow(&mut self) {
        loop {
            let result = self.step().await;
            let fault = result
                .as_ref()
                .err()
                .map(|it| shoal_core::error_chain(it))
                .unwrap_or_default();
            if std::mem::replace(&mut self.fault, fault) != self.fault && result.is_err() {
                tracing::warn!(
                    volume = self.site.name,
                    error = self.fault,
                    "cannot change a mirror"
                );
            }
            match result {
                Ok(Some(pause)) => sleep(pause).await,
                Ok(None) => return,
                Err(_) => {
                    self.sync(None).await;
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns the pause before the next step.
    async fn step(&mut self) -> io::Result<Option<Duration>> {
        if self.known.borrow().is_none() {
            self.known.send_replace(self.site.load().await?);
        }
        let stored = self.record.as_ref().and_then(|it| it.copy_on(&self.context.node));
        let is_outdated = stored
            .zip(self.report())
            .is_some_and(|(it, report)| it.report != report);
        if is_outdated || self.synced.0 != self.version() || self.synced.1 <= Instant::now() {
            self.sync(None).await;
        }
        let Some(own) = self.own() else {
            self.current.send_replace(None);
            return if self.response.is_confirmed {
                self.leave().await
            } else {
                Ok(Some(RETRY_DELAY))
            };
        };
        let resource = self.site.resource(&own.mirror);
        resource.check_devices()?;
        // A node whose disk has failed must still step down.
        let prepared = self.prepare(&own).await;
        let Step { proposal, action } = self.decide(&own)?;
        if !matches!(action, Some(Action::Disconnect | Action::Detach | Action::Down))
            && proposal != Some(Proposal::Add)
        {
            prepared?;
        }
        if proposal.is_some() {
            let is_accepted = self.sync(proposal).await;
            match self.own().filter(|it| {
                is_accepted && it.mirror.term == own.mirror.term && it.is_primary() == own.is_primary()
            }) {
                Some(own) => self.prepare(&own).await?,
                None => {
                    return Ok(Some(if is_accepted {
                        Duration::ZERO
                    } else {
                        POLL_INTERVAL
                    }));
                }
            }
        }
        match action {
            Some(action) => {
                self.linked.take_if(|_| action == Action::Down);
                self.site.execute(action, &own).await?;
            }
            None => resource.dismiss_handlers()?,
        }
        Ok(Some(if matches!(action, None | Some(Action::Connect)) {
            POLL_INTERVAL
        } else {
            Duration::ZERO
        }))
    }

    /// Returns the confirmed record if it lists the copy that is on this node's disk.
    fn own(&self) -> Option<Known> {
        if !self.response.is_confirmed {
            return None;
        }
        let mirror = self.record.clone()?;
        let node = self.context.node.clone();
        let added = mirror.copy_on(&node)?.added;
        let is_same = self.known.borrow().as_ref().is_none_or(|it| {
            it.mirror.id == mirror.id && it.mirror.copy_on(&it.node).is_some_and(|it| it.added == added)
        });
        is_same.then_some(Known { node, mirror })
    }

    async fn prepare(&mut self, own: &Known) -> io::Result<()> {
        if self
            .known
            .borrow()
            .as_ref()
            .is_none_or(|it| (&it.node, it.mirror.generation) != (&own.node, own.mirror.generation))
        {
            self.site
                .save(own)
                .await
                .inspect_err(|_| drop(self.current.send_replace(None)))?;
            self.known.send_replace(Some(own.clone()));
        }
        self.current
            .send_if_modified(|it| it.replace(own.clone()).as_ref() != Some(own));
        let inputs = format!(
            "{} {} {}",
            own.mirror.term,
            self.response.peer,
            String::from_iter(own.mirror.copies().map(|it| it.report.key.as_str()))
        );
        if self
            .linked
            .as_ref()
            .is_none_or(|(old, at)| *old != inputs || at.elapsed() > REFRESH_INTERVAL)
        {
            self.key = link::configure(&self.site, own, &self.response.peer).await?;
            self.linked = Some((inputs, Instant::now()));
        }
        Ok(())
    }

    fn decide(&mut self, own: &Known) -> io::Result<Step> {
        let resource = self.site.resource(&own.mirror);
        self.asked_at =
            (own.mirror.handover == Handover::Promoting).then(|| self.asked_at.unwrap_or_else(Instant::now));
        let seen = Observation {
            device: resource.status()?.map(|it| it.device),
            term: resource.term(),
            is_mounted: resource.is_mounted(),
            has_waited: self.asked_at.is_some_and(|it| it.elapsed() >= PATIENCE),
            has_resynced: resource.has_resynced()?,
        };
        let mut step = protocol::next(&own.mirror, &own.node, &seen);
        // A deleted copy is rebuilt like a failed one, once it is not the only current copy.
        let is_spare = !own.is_primary()
            && seen
                .device
                .is_some_and(|it| it.link == Link::Connected && it.peer == Disk::UpToDate);
        if step == Step::default() && is_spare && resource.is_deleted() {
            step.action = Some(Action::Detach);
        }
        if step == Step::default() {
            step.proposal = self
                .serving
                .borrow()
                .proposal
                .filter(|it| it.0 == own.mirror.phase)
                .map(|it| it.1);
        }
        Ok(step)
    }

    /// Stops and removes a copy that the record does not list.
    async fn leave(&mut self) -> io::Result<Option<Duration>> {
        let known = self.known.borrow().clone();
        if let Some(known) = &known {
            let resource = self.site.resource(&known.mirror);
            if resource.check_devices().is_ok() && resource.run_dir().exists() {
                self.site
                    .execute(
                        resource
                            .status()?
                            .map_or(Action::Down, |it| protocol::depose(it.device)),
                        known,
                    )
                    .await?;
                return Ok(Some(Duration::ZERO));
            }
        }
        let retiring = self.record.as_ref().filter(|it| {
            it.retired.contains(&self.context.node) && known.is_none_or(|known| known.mirror.id == it.id)
        });
        if retiring.is_some() && !self.response.may_delete {
            return Ok(Some(RETRY_DELAY));
        }
        self.site.remove(retiring.is_some()).await?;
        self.known.send_replace(None);
        if retiring.is_some() {
            self.sync(Some(Proposal::Discarded)).await;
        }
        Ok(None)
    }

    fn version(&self) -> Option<u64> {
        self.context.listed().get(&self.site.name).copied()
    }

    /// Reports, and reads the record. Returns whether the store has accepted the proposal.
    async fn sync(&mut self, proposal: Option<Proposal>) -> bool {
        let known = self.known.borrow().clone();
        let version = self.version();
        let request = v1::SyncMirrorRequest {
            name: self.site.name.clone(),
            known_as: known.as_ref().map(|it| it.node.to_string()).unwrap_or_default(),
            known: known.map(|it| it.mirror.into()),
            report: self.report().map(Into::into),
            proposal: proposal.map(|it| v1::MirrorProposal::from(it).into()),
            generation: self.record.as_ref().map(|it| it.generation.into()),
        };
        self.synced.1 = Instant::now();
        let Some(mut response) = link::call(&self.context, &mut self.manager, request).await else {
            return false;
        };
        let Ok(record) = response.mirror.take().map(Mirror::try_from).transpose() else {
            return false;
        };
        // A rejected call stores nothing, so it has not corrected a record that a restore has set back.
        let is_set_back = self
            .known
            .borrow()
            .as_ref()
            .zip(record.as_ref())
            .is_some_and(|(known, it)| it.id == known.mirror.id && it.generation < known.mirror.generation);
        response.is_confirmed &= response.is_accepted || (record.is_some() && !is_set_back);
        if response.is_confirmed {
            self.synced = (version, Instant::now() + REFRESH_INTERVAL);
        }
        self.images.send_replace(std::mem::take(&mut response.images));
        (self.record, self.response) = (record, response);
        if let Some(proposal) = proposal {
            tracing::info!(
                volume = self.site.name,
                ?proposal,
                accepted = self.response.is_accepted,
                "proposed a change of a mirror"
            );
        }
        self.response.is_accepted
    }

    /// Keeps the stored values that a restarted daemon does not know yet.
    fn report(&self) -> Option<CopyReport> {
        let record = self.record.as_ref()?;
        let serving = self.serving.borrow();
        let resource = self.site.resource(record);
        let old = &record.copy_on(&self.context.node)?.report;
        let status = resource.status().ok()?;
        let is_primary = record.primary.node == self.context.node;
        let state = match status.map(|it| it.device.disk) {
            Some(Disk::UpToDate) => CopyState::Current,
            Some(Disk::Consistent | Disk::Outdated) => CopyState::Intact,
            Some(Disk::Inconsistent) => CopyState::Partial,
            Some(Disk::Diskless) => CopyState::Broken,
            None if !self.fault.is_empty() => CopyState::Broken,
            None | Some(Disk::Unknown) => old.state,
        };
        Some(CopyReport {
            key: if self.key.is_empty() { &old.key } else { &self.key }.clone(),
            state,
            is_connected: status.is_some_and(|it| it.device.link >= Link::Syncing),
            is_serving: is_primary && resource.is_mounted() && serving.is_serving.unwrap_or(old.is_serving),
            size: if is_primary {
                serving.size.unwrap_or(old.size)
            } else {
                resource.allocated()
            },
            used_percent: serving.used_percent.unwrap_or(old.used_percent),
            progress: match serving.progress.or(status.and_then(|it| it.progress)) {
                Some(it) if is_primary => Some(it - it % PROGRESS_STEP),
                _ => None,
            },
            fault: if serving.fault.is_empty() {
                &self.fault
            } else {
                &serving.fault
            }
            .chars()
            .take(MAX_FAULT_CHARS)
            .collect(),
        })
    }
}
