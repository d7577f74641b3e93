//! Keeps a member in sync with its cluster: its own and the managers' addresses, its certificate, its unlock
//! key, and whether a manager runs here.
//!
//! A single loop owns the node's identity. A failed manager is restarted with backoff and does not affect the
//! worker. The role in the certificate is the node's current role; when the managers announce a different
//! one, the node renews its certificate.

use super::RolesError;
use super::autolock::KeyLock;
use super::manager::{ManagerExit, ManagerHost, ManagerState, ManagerView, RunningManager};
use super::reconnect::ReconnectCall;
use crate::address;
use crate::identity::{Identity, Membership};
use crate::interfaces::Interfaces;
use crate::key_file::UnlockKey;
use crate::location::{Location, record_interfaces, record_source};
use crate::renewal::{
    Renewed, confirm_roots, has_expired, now, renew, renewal_due, wait_until, wait_until_premature,
};
use crate::router::ManagerRoute;
use shoal_api::call::Managers;
use shoal_api::identity::LiveCredentials;
use shoal_core::error_chain;
use shoal_core::model::Role;
use shoal_worker::session::membership::{KnownManager, Membership as SessionMembership};
use shoal_worker::{ImageServer, NodeIdentity};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Delays before retrying a failed renewal. The urgent one applies if the certificate has expired or a role
/// change is waiting for the new certificate.
const RENEW_RETRY_DELAY: Duration = Duration::from_secs(60);
const URGENT_RENEW_RETRY_DELAY: Duration = Duration::from_secs(1);

/// Delay before retrying a failed write of the managers' addresses.
const SAVE_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A snapshot of a member's state, for status reports.
#[derive(Clone, Debug)]
pub(super) struct MemberState {
    pub(super) membership: Membership,
    pub(super) manager: ManagerState<ManagerView>,
    pub(super) removed: Option<String>,
    /// The key that the key file is sealed with.
    pub(super) unlock_key: Option<UnlockKey>,
    /// The reason why the key file could not be sealed or unsealed.
    pub(super) key_problem: Option<String>,
}

#[derive(Debug)]
enum Input {
    /// The managers reported a change in this node's membership.
    MembershipChanged,
    RenewalDue,
    RetrySave,
    ManagerEnded(ManagerExit),
    /// The other managers removed this node's Raft member without its knowledge.
    MemberRemoved(Box<Renewed>),
    Moved(Box<Location>),
    Reconnect(Box<ReconnectCall>),
    RestartManager,
    /// The key file must be sealed with this key, or unsealed.
    UnlockKey(Option<UnlockKey>),
}

/// The loop that owns a member's identity and starts and stops its manager.
#[derive(Debug)]
pub(super) struct RoleManager {
    pub(super) host: ManagerHost,
    pub(super) identity: Identity,
    pub(super) location: Location,
    /// The host name and address that the worker reports.
    pub(super) reported: NodeIdentity,
    /// Uses the manager's port while this node is a worker.
    pub(super) image_server: ImageServer,
    pub(super) reconnects: mpsc::Receiver<ReconnectCall>,
    pub(super) key_lock: KeyLock,
    pub(super) live: Arc<LiveCredentials>,
    pub(super) managers: Managers,
    pub(super) remote_membership: watch::Receiver<SessionMembership>,
    pub(super) manager: ManagerState<RunningManager>,
    pub(super) role: watch::Sender<Role>,
    pub(super) member: watch::Sender<MemberState>,
    /// When to retry saving the managers' addresses, if the last attempt failed.
    pub(super) save_at: Option<Instant>,
    /// The last step of a root CA's rotation that this process has confirmed.
    pub(super) root_step: u64,
}

impl RoleManager {
    /// Runs until `stop` is cancelled. The manager has stopped when this returns.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut renew_at = renewal_due(&self.identity);
        // If this clock is the wrong one, a renewal does not help, so such renewals are spaced out.
        let mut recheck_at = Instant::now();
        if self.record_interfaces() {
            self.save_managers();
        }
        loop {
            self.reconcile_manager().await;
            self.report_location();
            self.key_lock.apply(&mut self.identity, &self.host);
            self.publish();
            let handle = match &self.manager {
                ManagerState::Running(manager) => Some(manager.view.handle().clone()),
                ManagerState::None | ManagerState::Failed(_) => None,
            };
            let input = tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = self.remote_membership.changed() => Input::MembershipChanged,
                () = wait_until(renew_at) => Input::RenewalDue,
                () = wait_until_premature(&self.identity, recheck_at) => {
                    recheck_at = Instant::now() + RENEW_RETRY_DELAY;
                    Input::RenewalDue
                }
                () = sleep_until(self.save_at.unwrap_or_else(Instant::now)), if self.save_at.is_some() => Input::RetrySave,
                key = self.key_lock.changed(handle) => Input::UnlockKey(key),
                input = next_manager_event(&mut self.manager, &self.identity, &self.live) => input,
                location = self.location.changed(&self.identity.membership, self.host.config.listen) => Input::Moved(Box::new(location)),
                Some(call) = self.reconnects.recv() => Input::Reconnect(Box::new(call)),
            };
            match input {
                Input::MembershipChanged => {
                    self.apply_membership();
                    if self.is_renewal_awaited() {
                        renew_at = self.renew().await;
                    }
                }
                Input::RenewalDue => renew_at = self.renew().await,
                Input::RetrySave => self.save_managers(),
                Input::ManagerEnded(end) => self.host.record_exit(&mut self.manager, end),
                Input::MemberRemoved(renewed) => self.discard_manager(*renewed).await,
                Input::Moved(location) => self.move_to(*location).await,
                Input::Reconnect(call) => self.reconnect(*call).await,
                Input::RestartManager => self.start_manager().await,
                Input::UnlockKey(key) => self.key_lock.desired = key,
            }
        }
        self.image_server.set_address(None).await;
        if let ManagerState::Running(manager) = self.manager {
            manager.stop().await;
        }
    }

    /// Returns the role that this node should have. A demoted manager keeps its role until the cluster no
    /// longer lists it among the managers.
    fn desired_role(&self) -> Role {
        let membership = &self.identity.membership;
        match &*self.remote_membership.borrow() {
            SessionMembership::Member {
                role: Role::Manager, ..
            } => Role::Manager,
            SessionMembership::Member { managers, .. }
                if managers.iter().all(|manager| manager.node != membership.node) =>
            {
                Role::Worker
            }
            SessionMembership::Member { .. }
            | SessionMembership::Removed { .. }
            | SessionMembership::Unknown => membership.role,
        }
    }

    /// Starts or stops the manager to match the role. On a worker, the image server gets the manager's port.
    async fn reconcile_manager(&mut self) {
        let removed = matches!(
            *self.remote_membership.borrow(),
            SessionMembership::Removed { .. }
        );
        let serves_images = self.identity.membership.role == Role::Worker && !removed;
        let address = serves_images.then_some(self.location.configured.listen);
        self.image_server.set_address(address).await;
        match (self.identity.membership.role, &self.manager) {
            (Role::Manager, ManagerState::None) if !removed => self.start_manager().await,
            (Role::Worker, ManagerState::Running(_) | ManagerState::Failed(_)) => {
                self.stop_manager(ManagerRoute::Worker).await;
                self.retire();
            }
            (_, ManagerState::Running(_) | ManagerState::Failed(_)) if removed => {
                self.stop_manager(ManagerRoute::Removed).await;
            }
            (Role::Manager | Role::Worker, _) => {}
        }
    }

    async fn stop_manager(&mut self, route: ManagerRoute) {
        self.host.route.send_replace(route);
        if let ManagerState::Running(manager) = std::mem::replace(&mut self.manager, ManagerState::None) {
            manager.stop().await;
        }
        self.managers.set(addresses(&self.identity.membership, None));
        tracing::info!("this node's manager has stopped");
    }

    async fn start_manager(&mut self) {
        let mut started = self.try_start_manager().await;
        if matches!(&started, Err(RolesError::Manager(error)) if error.is_damage())
            && self.discard_damaged_log().await.is_ok()
        {
            started = self.try_start_manager().await;
        }
        match started {
            Ok(mut manager) => {
                manager.failures = self.manager.failures();
                self.managers
                    .set(addresses(&self.identity.membership, Some(manager.view.listen)));
                self.manager = ManagerState::Running(manager);
            }
            Err(error) => self
                .host
                .record_exit(&mut self.manager, ManagerExit::from_start_error(&error)),
        }
    }

    /// Discards a manager that the others have removed. If the node was promoted again in the meantime,
    /// `reconcile_manager` starts a new one.
    async fn discard_manager(&mut self, renewed: Renewed) {
        self.stop_manager(ManagerRoute::Worker).await;
        self.retire();
        if let Err(error) = self.install_certificate(renewed) {
            tracing::warn!(error = %error_chain(&error), "the certificate was not renewed");
        }
    }

    /// Switches to a new host name or address. A manager whose listen address is gone is stopped, and
    /// `reconcile_manager` restarts it.
    async fn move_to(&mut self, location: Location) {
        tracing::info!(?location, "this machine's host name or address has changed");
        let must_rebind = location.configured.listen != self.location.configured.listen;
        self.location = location;
        self.report_location();
        if must_rebind && matches!(self.manager, ManagerState::Running(_)) {
            self.stop_manager(ManagerRoute::Failed("its address has changed".to_owned()))
                .await;
        }
    }

    fn report_location(&self) {
        let address = self.location.node_address(self.identity.membership.role);
        self.reported.set(&self.location.hostname, &address);
        if let ManagerState::Running(RunningManager { view, .. }) = &self.manager {
            view.discovery
                .advertise(self.location.manager_address(view.listen));
        }
    }

    async fn reconnect(&mut self, (mut request, done): ReconnectCall) {
        let installed = request
            .renewed
            .take()
            .map_or(Ok(()), |it| self.install_certificate(it));
        request.apply(&mut self.identity.membership);
        self.record_interfaces();
        self.save_managers();
        self.apply_manager_addresses();
        // The route to the new addresses may lead through another interface.
        let location = Location::detect(&self.identity.membership, self.host.config.listen).await;
        if location != self.location {
            self.move_to(location).await;
        }
        // The client may have disconnected.
        let _gone = done.send(installed);
    }

    fn record_interfaces(&mut self) -> bool {
        let membership = &mut self.identity.membership;
        let listen = self.host.config.listen;
        record_source(membership)
            | Interfaces::list().is_ok_and(|host| record_interfaces(membership, listen, &host))
    }

    fn retire(&self) {
        if let Err(error) = self.host.retire() {
            tracing::error!(%error, "cannot move the manager's directory aside");
        }
    }

    async fn try_start_manager(&mut self) -> Result<RunningManager, RolesError> {
        if matches!(&self.manager, ManagerState::Failed(failure) if failure.removed) {
            self.retire();
        }
        if !self.host.is_prepared() {
            let renewed = renew(&self.identity, &self.managers, self.local_manager()).await?;
            let key = renewed.cluster_key.clone();
            self.install_certificate(renewed)?;
            self.host.prepare(&self.identity, key).await?;
        }
        let bound = self.host.listen(&self.identity.membership).await?;
        self.host
            .start(&self.identity, &self.live, &self.location, bound)
            .await
    }

    fn apply_membership(&mut self) {
        let remote_membership = self.remote_membership.borrow_and_update().clone();
        if let SessionMembership::Member { managers, .. } = remote_membership {
            self.update_managers(&managers);
        }
    }

    /// Stores the managers' addresses for the next start and applies them immediately.
    fn update_managers(&mut self, managers: &[KnownManager]) {
        let membership = &mut self.identity.membership;
        let others = managers.iter().filter(|manager| manager.node != membership.node);
        let others: Vec<String> = others.map(|manager| manager.address.clone()).collect();
        let before = membership.clone();
        let own = managers.iter().find(|manager| manager.node == membership.node);
        membership.manager_address = own.map(|it| it.address.clone());
        // On a worker, ignore an empty list: without any manager address it could never reconnect.
        if !others.is_empty() || membership.role == Role::Manager {
            membership.managers = others;
        }
        let is_confirmed = |address: &String| managers.iter().any(|manager| manager.address == *address);
        membership
            .suggested_managers
            .retain(|address| !is_confirmed(address));
        if *membership != before {
            self.save_managers();
            self.apply_manager_addresses();
        }
    }

    /// Passes the managers' addresses to the worker and the manager.
    fn apply_manager_addresses(&self) {
        let membership = &self.identity.membership;
        let mut listen = None;
        if let ManagerState::Running(manager) = &self.manager {
            listen = Some(manager.view.listen);
            manager
                .view
                .discovery
                .set_candidates(membership.manager_addresses());
        }
        self.managers.set(addresses(membership, listen));
    }

    fn save_managers(&mut self) {
        let saved = self.identity.save_membership(&self.host.config.state("node"));
        if let (Err(error), None) = (&saved, self.save_at) {
            tracing::warn!(error = %error_chain(error), "cannot save the managers' addresses; retrying");
        }
        self.save_at = saved.is_err().then(|| Instant::now() + SAVE_RETRY_DELAY);
    }

    /// Renews the certificate and returns the time of the next renewal.
    async fn renew(&mut self) -> i64 {
        if let Err(error) = self.try_renew().await {
            tracing::warn!(error = %error_chain(&error), "the certificate was not renewed");
            let is_urgent = self.is_renewal_awaited() || has_expired(&self.identity);
            let pause = if is_urgent {
                URGENT_RENEW_RETRY_DELAY
            } else {
                RENEW_RETRY_DELAY
            };
            return now().saturating_add(i64::try_from(pause.as_nanos()).unwrap_or(i64::MAX));
        }
        tracing::info!(role = ?self.identity.membership.role, "the certificate was renewed");
        renewal_due(&self.identity)
    }

    async fn try_renew(&mut self) -> Result<(), RolesError> {
        let renewed = renew(&self.identity, &self.managers, self.local_manager()).await?;
        let step = renewed.root_step;
        self.install_certificate(renewed)?;
        if step > 0 {
            confirm_roots(&self.managers, step).await?;
        }
        self.root_step = step;
        Ok(())
    }

    /// Returns whether a change of this node's role or of the root CA waits for a new certificate.
    fn is_renewal_awaited(&self) -> bool {
        self.desired_role() != self.identity.membership.role
            || matches!(*self.remote_membership.borrow(), SessionMembership::Member { due_root_step, .. } if ![0, self.root_step].contains(&due_root_step))
    }

    fn install_certificate(&mut self, renewed: Renewed) -> Result<(), RolesError> {
        // If no manager runs yet, seal the key file now, because a new manager must not write any data while
        // the key is in plain text. A running manager reads the unlock key from the cluster state instead.
        if let Some(key) = renewed.unlock_key
            && !matches!(self.manager, ManagerState::Running(_))
        {
            self.key_lock.seal(&mut self.identity, &self.host, key)?;
        }
        // Replace the in-memory credentials first, because that validates them before anything is written to
        // disk.
        self.live.replace(&renewed.credentials)?;
        self.identity.set_renewed(renewed.credentials, renewed.role);
        self.identity.save_certificate(&self.host.config.state("node"))?;
        Ok(())
    }

    fn local_manager(&self) -> Option<Routes> {
        self.host.route.borrow().manager()
    }

    fn publish(&self) {
        let role = self.identity.membership.role;
        self.role
            .send_if_modified(|current| std::mem::replace(current, role) != role);
        let mut member = member_state(&self.identity, &self.manager);
        if let SessionMembership::Removed { reason } = &*self.remote_membership.borrow() {
            member.removed = Some(reason.clone());
        }
        member.key_problem.clone_from(&self.key_lock.problem);
        self.member.send_replace(member);
    }
}

/// Returns a snapshot of the member's state.
pub(super) fn member_state(identity: &Identity, manager: &ManagerState<RunningManager>) -> MemberState {
    MemberState {
        membership: identity.membership.clone(),
        manager: match manager {
            ManagerState::None => ManagerState::None,
            ManagerState::Running(manager) => ManagerState::Running(manager.view.clone()),
            ManagerState::Failed(failure) => ManagerState::Failed(failure.clone()),
        },
        removed: None,
        unlock_key: identity.unlock_key.clone(),
        key_problem: None,
    }
}

/// Returns the managers' addresses, starting with the local manager.
pub(super) fn addresses(membership: &Membership, listen: Option<SocketAddr>) -> Vec<String> {
    let local = listen.map(|listen| address::local_address(listen).to_string());
    local.into_iter().chain(membership.manager_addresses()).collect()
}

/// Waits for the next event of the local manager. Never returns if there is none.
async fn next_manager_event(
    manager: &mut ManagerState<RunningManager>,
    identity: &Identity,
    live: &Arc<LiveCredentials>,
) -> Input {
    match manager {
        ManagerState::None => std::future::pending().await,
        ManagerState::Running(manager) => {
            let view = manager.view.clone();
            tokio::select! {
                end = manager.wait_for_exit() => Input::ManagerEnded(end),
                renewed = wait_for_removal(&view, identity, live) => Input::MemberRemoved(Box::new(renewed)),
            }
        }
        ManagerState::Failed(failure) => {
            sleep_until(failure.retry_at).await;
            Input::RestartManager
        }
    }
}

/// Queries the other managers whenever this one has no leader, and returns once their leader no longer lists
/// it as a member.
async fn wait_for_removal(view: &ManagerView, identity: &Identity, live: &Arc<LiveCredentials>) -> Renewed {
    let membership = &identity.membership;
    loop {
        view.wait_until_leaderless().await;
        if let Ok(others) = Managers::new(membership.manager_addresses(), live, &membership.cluster)
            && let Ok(renewed) = renew(identity, &others, None).await
            && !renewed.members.contains(&view.discovery.raft_id())
        {
            return renewed;
        }
    }
}
