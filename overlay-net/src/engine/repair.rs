//! Reacts to kernel notifications and timers, and repairs external changes.
//!
//! Every container that starts or exits causes notifications. Those are resolved by reading only its own
//! links, because reading and planning the router's whole state takes longer the larger the cluster is.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::observe::Selection;
use super::{Engine, KernelError, LEGACY_POLL_INTERVAL};
use crate::desired::EndpointId;
use crate::observed::{Location, Side};
use crate::plan::{Change, Scope, endpoint_of, plan};
use crate::rtnl::{LinkState, Request};

/// Delay between a notification and the repair, so that one read covers a burst of changes.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// Delay before a repair while another program keeps undoing our changes.
const REPAIR_BACKOFF: Duration = Duration::from_secs(1);
/// Number of repairs within [`BACKOFF_WINDOW`] that triggers [`REPAIR_BACKOFF`].
const BACKOFF_THRESHOLD: usize = 5;
const BACKOFF_WINDOW: Duration = Duration::from_secs(10);

impl Engine {
    /// Reads kernel notifications and schedules a repair if they report external changes.
    pub(super) fn handle_notifications(&mut self, now: Instant) {
        let tag = &self.kernel.tag;
        let selection = &mut self.pending;
        if let Err(error) = self.watch.drain(tag, &self.desired, &self.observed, selection) {
            tracing::warn!(%error, "cannot read kernel notifications; reading the full state");
            self.pending.all = true;
        }
        if !self.pending.is_empty() && (self.observe_at.is_none() || self.pending.urgent) {
            self.repairs
                .retain(|repair| now.saturating_duration_since(*repair) < BACKOFF_WINDOW);
            let backing_off = self.repairs.len() >= BACKOFF_THRESHOLD;
            let wait = match (backing_off, self.pending.urgent) {
                (true, _) => REPAIR_BACKOFF,
                (false, true) => Duration::ZERO,
                (false, false) => DEBOUNCE,
            };
            let at = now + wait;
            self.observe_at = Some(self.observe_at.map_or(at, |planned| planned.min(at)));
        }
    }

    /// Returns when [`Engine::run_due`] next has work to do.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        let deadlines = [self.observe_at, self.sweep_at, self.retry_at, self.mesh.poll_at];
        deadlines.into_iter().flatten().chain([self.legacy_poll_at]).min()
    }

    /// Runs the timers that have expired.
    pub(super) fn run_due(&mut self, now: Instant) {
        if self.legacy_poll_at <= now {
            self.legacy_poll_at = now + LEGACY_POLL_INTERVAL;
            self.poll_legacy();
        }
        self.poll_mesh(now);
        let retry = self.retry_at.take_if(|at| *at <= now).is_some();
        if retry {
            self.pending.endpoints.extend(self.rejected.keys().cloned());
            // Read the links again too: the missing parent of a macvlan or ipvlan network may exist by now.
            self.pending.links.extend([Side::Router, Side::Host]);
        }
        if retry || self.observe_at.is_some_and(|at| at <= now) {
            self.observe_at = None;
            let mut selection = std::mem::take(&mut self.pending);
            self.resolve_router_links(&mut selection);
            if !selection.has_only_endpoints() || !self.are_intact(&selection) {
                self.repair(&selection, now);
            }
        }
        if self.sweep_at.take_if(|at| *at <= now).is_some() && self.has_leftover_links() {
            let scope = Scope {
                sweep: true,
                ..Scope::whole()
            };
            if let Err(error) = self.reconcile(&Selection::all(), &scope) {
                tracing::error!(%error, "cannot remove the links of exited containers");
            }
        }
    }

    /// Drops the links that disappeared with their containers from the cached state. Selects the router's
    /// links if any other link was reported.
    fn resolve_router_links(&mut self, selection: &mut Selection) {
        for index in std::mem::take(&mut selection.router_links) {
            let Some(link) = self.observed.router.links.get(&index) else {
                continue;
            };
            let id = self.endpoint_of(link);
            let has_exited = |id| matches!(self.kernel.namespace_of(id), Ok(None));
            if !id.as_ref().is_some_and(has_exited) || self.forget_if_removed(index).is_err() {
                selection.links.insert(Side::Router);
            }
            selection.endpoints.extend(id);
        }
    }

    /// Drops a link from the cached state if the kernel has removed it. Otherwise another notification will
    /// report that.
    fn forget_if_removed(&mut self, index: u32) -> Result<(), KernelError> {
        let link = self.kernel.router.links.link_by_index(index);
        if link.map_err(|error| KernelError(error.to_string()))?.is_some() {
            return Ok(());
        }
        let removal = Change::Links {
            location: Location::Side(Side::Router),
            requests: vec![Request::RemoveLink(index)],
        };
        self.observed
            .apply(&removal)
            .map_err(|error| KernelError(error.to_string()))?;
        self.update_fast_path();
        if !self.has_leftover_links() {
            self.sweep_at = None;
        }
        Ok(())
    }

    /// Reads the selected endpoints, and returns whether they need no change.
    fn are_intact(&mut self, selection: &Selection) -> bool {
        let selected = selection.endpoints.iter();
        let attached = selected.filter(|id| self.desired.endpoints.contains_key(*id));
        let endpoints: BTreeSet<EndpointId> = attached.cloned().collect();
        if endpoints.is_empty() {
            return true;
        }
        let scope = Scope {
            endpoints,
            ..Scope::default()
        };
        let intact = self.kernel.observe(selection, &mut self.observed).is_ok()
            && plan(&self.kernel.tag, &self.desired, &self.observed, &scope).is_empty();
        self.update_status();
        intact
    }

    fn repair(&mut self, selection: &Selection, now: Instant) {
        let crossing = self.overlapping_routes();
        let mesh = self.observed.mesh.is_some();
        match self.reconcile(selection, &Scope::whole()) {
            Ok(0) => {}
            // Adapting to another program's routes is not a repair, so it does not count towards the backoff.
            Ok(changes) if self.overlapping_routes() != crossing => {
                tracing::info!(changes, "adapted to a change in the host's routes");
            }
            Ok(_) if self.observed.mesh.is_some() && (!mesh || self.mesh.is_new) => {
                tracing::info!("encrypted mesh device is ready");
            }
            Ok(changes) => {
                tracing::warn!(changes, "repaired external changes to the network");
                self.status.healed += 1;
                self.repairs.push(now);
            }
            Err(error) => tracing::error!(%error, "cannot reconcile the node's network; retrying"),
        }
        self.mesh.is_new = false;
    }

    /// Returns whether the router has a link of a detached endpoint.
    fn has_leftover_links(&self) -> bool {
        let links = self.observed.router.links.values();
        let mut ids = links.filter_map(|link| self.endpoint_of(link));
        ids.any(|id| !self.desired.endpoints.contains_key(&id))
    }

    fn endpoint_of(&self, link: &LinkState) -> Option<EndpointId> {
        endpoint_of(&self.kernel.tag, &link.alias)?.parse().ok()
    }
}
