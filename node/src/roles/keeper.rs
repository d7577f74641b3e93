//! Keeps a member in step with its cluster: its own and the managers' addresses, its certificate, its unlock key, and whether a manager runs here.
//!
//! One loop owns the identity. The worker goes on whatever becomes of the manager, which is started again after growing
//! pauses if it fails. The certificate says the role; the managers say when it is to be another.

use super::RolesError;
use super::autolock::KeyLock;
use super::manager::{End, ManagerSite, ManagerState, ManagerView, RunningManager};
use super::reconnect::ReconnectCall;
use crate::address;
use crate::gate::Door;
use crate::identity::{Identity, Membership};
use crate::interfaces::Interfaces;
use crate::key_file::UnlockKey;
use crate::location::{Location, record_interfaces};
use crate::renewal::{Renewed, has_expired, now, renew, renewal_due, wait_until};
use shoal_api::call::Managers;
use shoal_api::identity::LiveCredentials;
use shoal_core::model::Role;
use shoal_worker::NodeIdentity;
use shoal_worker::membership::{KnownManager, Membership as Heard};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

/// Before a certificate is asked for again: while the old one can be used, and while the node waits for the new one.
const RENEW_AGAIN: Duration = Duration::from_secs(60);
const RENEW_SOON: Duration = Duration::from_secs(1);

/// Before the managers' addresses are written again that the disk did not take.
const SAVE_AGAIN: Duration = Duration::from_secs(2);

/// What the daemon shows of a member.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) membership: Membership,
    pub(super) manager: ManagerState<ManagerView>,
    pub(super) removed: Option<String>,
    /// What the key file is sealed with.
    pub(super) unlock_key: Option<UnlockKey>,
    /// Why the key file could not be sealed or unsealed.
    pub(super) key_problem: Option<String>,
}

#[derive(Debug)]
enum Input {
    /// The managers said something new of this node.
    Heard,
    RenewalDue,
    SaveAgain,
    ManagerEnded(End),
    /// The others have removed this node's member without its knowledge.
    MemberRemoved(Box<Renewed>),
    Moved(Box<Location>),
    Reconnect(Box<ReconnectCall>),
    StartAgain,
    /// The key file must be sealed with this key, or with none.
    UnlockKey(Option<UnlockKey>),
}

/// See the module.
#[derive(Debug)]
pub(super) struct Keeper {
    pub(super) site: ManagerSite,
    pub(super) identity: Identity,
    pub(super) location: Location,
    /// The host name and address that the worker reports.
    pub(super) reported: NodeIdentity,
    pub(super) reconnects: mpsc::Receiver<ReconnectCall>,
    pub(super) key_lock: KeyLock,
    pub(super) live: Arc<LiveCredentials>,
    pub(super) managers: Managers,
    pub(super) heard: watch::Receiver<Heard>,
    pub(super) manager: ManagerState<RunningManager>,
    pub(super) role: watch::Sender<Role>,
    pub(super) member: watch::Sender<Member>,
    /// When to write the managers' addresses again, if they are not on disk.
    pub(super) save_at: Option<Instant>,
}

impl Keeper {
    /// Runs until it is stopped; the manager has ended when it returns.
    pub(super) async fn run(mut self, stop: CancellationToken) {
        let mut renew_at = renewal_due(&self.identity);
        if self.record_interfaces() {
            self.save_managers();
        }
        loop {
            self.settle().await;
            self.report_location();
            self.key_lock.apply(&mut self.identity, &self.site);
            self.publish();
            let handle = match &self.manager {
                ManagerState::Running(manager) => Some(manager.view.handle().clone()),
                ManagerState::None | ManagerState::Failed(_) => None,
            };
            let input = tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = self.heard.changed() => Input::Heard,
                () = wait_until(renew_at) => Input::RenewalDue,
                () = sleep_until(self.save_at.unwrap_or_else(Instant::now)), if self.save_at.is_some() => Input::SaveAgain,
                key = self.key_lock.changed(handle) => Input::UnlockKey(key),
                input = next(&mut self.manager, &self.identity, &self.live) => input,
                location = self.location.changed(&self.identity.membership, self.site.config.listen) => Input::Moved(Box::new(location)),
                Some(call) = self.reconnects.recv() => Input::Reconnect(Box::new(call)),
            };
            match input {
                Input::Heard => {
                    self.follow();
                    if self.role_due() != self.identity.membership.role {
                        renew_at = self.renew().await;
                    }
                }
                Input::RenewalDue => renew_at = self.renew().await,
                Input::SaveAgain => self.save_managers(),
                Input::ManagerEnded(end) => self.site.failed(&mut self.manager, end),
                Input::MemberRemoved(renewed) => self.discard_manager(*renewed).await,
                Input::Moved(location) => self.move_to(*location).await,
                Input::Reconnect(call) => self.reconnect(*call).await,
                Input::StartAgain => self.start_manager().await,
                Input::UnlockKey(key) => self.key_lock.desired = key,
            }
        }
        if let ManagerState::Running(manager) = self.manager {
            manager.stop().await;
        }
    }

    /// The role that this node shall have. A demoted manager is one for as long as the others count on it.
    fn role_due(&self) -> Role {
        let membership = &self.identity.membership;
        match &*self.heard.borrow() {
            Heard::Member {
                role: Role::Manager, ..
            } => Role::Manager,
            Heard::Member { managers, .. }
                if managers.iter().all(|manager| manager.node != membership.node) =>
            {
                Role::Worker
            }
            Heard::Member { .. } | Heard::Removed { .. } | Heard::Unknown => membership.role,
        }
    }

    /// Starts or stops the manager as the role says.
    async fn settle(&mut self) {
        let removed = matches!(*self.heard.borrow(), Heard::Removed { .. });
        match (self.identity.membership.role, &self.manager) {
            (Role::Manager, ManagerState::None) if !removed => self.start_manager().await,
            (Role::Worker, ManagerState::Running(_) | ManagerState::Failed(_)) => {
                self.stop_manager(Door::Worker).await;
                self.retire();
            }
            (_, ManagerState::Running(_) | ManagerState::Failed(_)) if removed => {
                self.stop_manager(Door::Removed).await;
            }
            (Role::Manager | Role::Worker, _) => {}
        }
    }

    async fn stop_manager(&mut self, door: Door) {
        self.site.door.send_replace(door);
        if let ManagerState::Running(manager) = std::mem::replace(&mut self.manager, ManagerState::None) {
            manager.stop().await;
        }
        self.managers.set(addresses(&self.identity.membership, None));
        tracing::info!("the manager of this node has stopped");
    }

    async fn start_manager(&mut self) {
        match self.try_start_manager().await {
            Ok(mut manager) => {
                manager.failures = self.manager.failures();
                self.managers
                    .set(addresses(&self.identity.membership, Some(manager.view.listen)));
                self.manager = ManagerState::Running(manager);
            }
            Err(error) => self.site.failed(&mut self.manager, End::of_start(&error)),
        }
    }

    /// Discards a manager that the others have removed. If the node was promoted again meanwhile, `settle` starts a new one.
    async fn discard_manager(&mut self, renewed: Renewed) {
        self.stop_manager(Door::Worker).await;
        self.retire();
        if let Err(error) = self.take(renewed) {
            tracing::warn!(error = %crate::chain(&error), "the certificate was not renewed");
        }
    }

    /// Uses a new host name or address. A manager whose listener has lost its address is stopped; `settle` starts it again.
    async fn move_to(&mut self, location: Location) {
        tracing::info!(?location, "this machine's host name or address has changed");
        let must_rebind = location.configured.listen != self.location.configured.listen;
        self.location = location;
        self.report_location();
        if must_rebind && matches!(self.manager, ManagerState::Running(_)) {
            self.stop_manager(Door::Failed("its address has changed".to_owned()))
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

    async fn reconnect(&mut self, (request, done): ReconnectCall) {
        request.apply(&mut self.identity.membership);
        self.record_interfaces();
        self.save_managers();
        self.use_managers();
        // The route to the new addresses may lead through another interface.
        let location = Location::find(&self.identity.membership, self.site.config.listen).await;
        if location != self.location {
            self.move_to(location).await;
        }
        // The client may have hung up.
        let _gone = done.send(());
    }

    fn record_interfaces(&mut self) -> bool {
        let (membership, listen) = (&mut self.identity.membership, self.site.config.listen);
        Interfaces::of_host().is_ok_and(|host| record_interfaces(membership, listen, &host))
    }

    fn retire(&self) {
        if let Err(error) = self.site.retire() {
            tracing::error!(%error, "the folder of this node's manager cannot be moved aside");
        }
    }

    async fn try_start_manager(&mut self) -> Result<RunningManager, RolesError> {
        if matches!(&self.manager, ManagerState::Failed(failure) if failure.removed) {
            self.retire();
        }
        if !self.site.is_prepared() {
            let renewed = renew(&self.identity, &self.managers, self.own()).await?;
            let key = renewed.cluster_key.clone();
            self.take(renewed)?;
            self.site.prepare(&self.identity, key).await?;
        }
        let bound = self.site.listen(&self.identity.membership).await?;
        self.site
            .start(&self.identity, &self.live, &self.location, bound)
            .await
    }

    fn follow(&mut self) {
        let heard = self.heard.borrow_and_update().clone();
        if let Heard::Member { managers, .. } = heard {
            self.note_managers(&managers);
        }
    }

    /// Where the managers are is kept for the next start, and used at once.
    fn note_managers(&mut self, managers: &[KnownManager]) {
        let membership = &mut self.identity.membership;
        let others = managers.iter().filter(|manager| manager.node != membership.node);
        let others: Vec<String> = others.map(|manager| manager.address.clone()).collect();
        let before = membership.clone();
        // A worker that forgot all of them would never find back.
        if !others.is_empty() || membership.role == Role::Manager {
            membership.managers = others;
        }
        let is_confirmed = |address: &String| managers.iter().any(|manager| manager.address == *address);
        membership
            .suggested_managers
            .retain(|address| !is_confirmed(address));
        if *membership != before {
            self.save_managers();
            self.use_managers();
        }
    }

    /// Passes the managers' addresses to the worker and the manager.
    fn use_managers(&self) {
        let membership = &self.identity.membership;
        let mut listen = None;
        if let ManagerState::Running(manager) = &self.manager {
            listen = Some(manager.view.listen);
            manager.view.discovery.look_at(membership.manager_addresses());
        }
        self.managers.set(addresses(membership, listen));
    }

    fn save_managers(&mut self) {
        let saved = self.identity.save_membership(&self.site.config.state("node"));
        if let (Err(error), None) = (&saved, self.save_at) {
            tracing::warn!(error = %crate::chain(error), "the managers' addresses are not on disk; it is tried again");
        }
        self.save_at = saved.is_err().then(|| Instant::now() + SAVE_AGAIN);
    }

    /// Gives the time of the next renewal.
    async fn renew(&mut self) -> i64 {
        let renewed = match renew(&self.identity, &self.managers, self.own()).await {
            Ok(renewed) => self.take(renewed),
            Err(error) => Err(error.into()),
        };
        if let Err(error) = renewed {
            tracing::warn!(error = %crate::chain(&error), "the certificate was not renewed");
            let waits = self.role_due() != self.identity.membership.role || has_expired(&self.identity);
            let pause = if waits { RENEW_SOON } else { RENEW_AGAIN };
            return now().saturating_add(i64::try_from(pause.as_nanos()).unwrap_or(i64::MAX));
        }
        tracing::info!(role = ?self.identity.membership.role, "the certificate was renewed");
        renewal_due(&self.identity)
    }

    fn take(&mut self, renewed: Renewed) -> Result<(), RolesError> {
        // A manager that runs has the key from its own state. A new one must not write anything before its key is sealed.
        if let Some(key) = renewed.unlock_key
            && !matches!(self.manager, ManagerState::Running(_))
        {
            self.key_lock.seal(&mut self.identity, &self.site, key)?;
        }
        // Only what can be used replaces what is used.
        self.live.replace(&renewed.credentials)?;
        self.identity.renewed(renewed.credentials, renewed.role);
        self.identity.save_certificate(&self.site.config.state("node"))?;
        Ok(())
    }

    fn own(&self) -> Option<Routes> {
        self.site.door.borrow().manager()
    }

    fn publish(&self) {
        let role = self.identity.membership.role;
        self.role
            .send_if_modified(|known| std::mem::replace(known, role) != role);
        let mut member = member(&self.identity, &self.manager);
        if let Heard::Removed { reason } = &*self.heard.borrow() {
            member.removed = Some(reason.clone());
        }
        member.key_problem.clone_from(&self.key_lock.problem);
        self.member.send_replace(member);
    }
}

/// What there is to show.
pub(super) fn member(identity: &Identity, manager: &ManagerState<RunningManager>) -> Member {
    Member {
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

/// This node's own manager first, which is the nearest.
pub(super) fn addresses(membership: &Membership, listen: Option<SocketAddr>) -> Vec<String> {
    let own = listen.map(|listen| address::own(listen).to_string());
    own.into_iter().chain(membership.manager_addresses()).collect()
}

/// What happens next to the manager by itself; nothing, if there is none.
async fn next(
    manager: &mut ManagerState<RunningManager>,
    identity: &Identity,
    live: &Arc<LiveCredentials>,
) -> Input {
    match manager {
        ManagerState::None => std::future::pending().await,
        ManagerState::Running(manager) => {
            let view = manager.view.clone();
            tokio::select! {
                end = manager.ended() => Input::ManagerEnded(end),
                renewed = removed(&view, identity, live) => Input::MemberRemoved(Box::new(renewed)),
            }
        }
        ManagerState::Failed(failure) => {
            sleep_until(failure.again_at).await;
            Input::StartAgain
        }
    }
}

/// Asks the other managers whenever this one has no leader, and returns once their leader does not list it as a member.
async fn removed(view: &ManagerView, identity: &Identity, live: &Arc<LiveCredentials>) -> Renewed {
    let membership = &identity.membership;
    loop {
        view.stranded().await;
        if let Ok(others) = Managers::new(membership.manager_addresses(), live, &membership.cluster)
            && let Ok(renewed) = renew(identity, &others, None).await
            && !renewed.members.contains(&view.discovery.raft_id())
        {
            return renewed;
        }
    }
}
