//! Starts and stops the roles of a member.
//!
//! If one role fails to start, the other is not left running.

use super::autolock::KeyLock;
use super::local_manager::LocalManager;
use super::manager::{BoundListener, ManagerExit, ManagerHost, ManagerState};
use super::reconnect::ReconnectCall;
use super::role_manager::{MemberState, RoleManager, addresses, member_state};
use super::{NodeStatus, Roles, RolesError};
use crate::identity::{Identity, Membership};
use crate::location::Location;
use crate::manager_link::ManagerLink;
use crate::router::ManagerRoute;
use futures::{FutureExt, future::join};
use shoal_api::call::{Managers, Peers};
use shoal_api::identity::LiveCredentials;
use shoal_api::v1::Node;
use shoal_core::model::Role;
use shoal_manager::driver::DriverHandle;
use shoal_worker::local::NodeFacts;
use shoal_worker::network::NodeNetConfig;
use shoal_worker::session::dial::Dial;
use shoal_worker::{Contact, Worker, WorkerConfig};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Interval between checks whether a new manager has become a voter, which takes at least as long as an
/// election.
const VOTER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The running roles of a member.
#[derive(Debug)]
pub(super) struct RunningRoles {
    pub(super) member: watch::Receiver<MemberState>,
    /// Join tokens for workers and managers, if this node is a manager.
    pub(super) tokens: (String, String),
    pub(super) managers: Managers,
    pub(super) reconnect: mpsc::Sender<ReconnectCall>,
    worker: Worker,
    stop: CancellationToken,
    /// Also runs the container cache.
    role_manager: JoinHandle<()>,
}

impl Roles {
    pub(super) fn manager_host(&self) -> ManagerHost {
        ManagerHost {
            config: Arc::clone(&self.config),
            runtime: self.runtime.clone(),
            route: self.route.clone(),
        }
    }

    /// Starts the worker, and the manager if there is a listener and a prepared directory. The manager of a
    /// node that has just joined is created later, by the `RoleManager`.
    pub(super) async fn start(
        &self,
        identity: Identity,
        listener: Option<BoundListener>,
    ) -> Result<RunningRoles, RolesError> {
        let host = self.manager_host();
        let live = LiveCredentials::new(&identity.credentials)?;
        let location = Location::detect(&identity.membership, self.config.listen).await;
        let mut manager = ManagerState::None;
        let mut tokens = Default::default();
        let mut listen = None;
        if let Some(bound) = listener
            && host.is_prepared()
        {
            match host.start(&identity, &live, &location, bound).await {
                Ok(started) => {
                    (tokens, listen) = (started.tokens.clone(), Some(started.view.listen));
                    manager = ManagerState::Running(started);
                }
                Err(error) => {
                    let exit = ManagerExit::from_start_error(&error);
                    if !exit.is_excluded() {
                        return Err(error);
                    }
                    host.record_exit(&mut manager, exit);
                }
            }
        } else {
            self.route.send_replace(ManagerRoute::Worker);
            // The manager could not bind its port yet. Give the worker that address anyway, since the manager
            // will be retried there.
            if identity.membership.role == Role::Manager && host.is_prepared() {
                listen = Some(identity.membership.listen.unwrap_or(self.config.listen));
            }
        }
        let membership = &identity.membership;
        let role = watch::Sender::new(identity.membership.role);
        let started = async {
            let managers = Managers::new(addresses(membership, listen), &live, &membership.cluster)?;
            let worker = self.start_worker(membership, &location, role.subscribe(), managers.clone(), &live);
            Ok((worker.await?, managers))
        };
        let (worker, managers) = match started.await {
            Ok(started) => started,
            Err(error) => {
                // Stop the manager: the daemon may keep running, and the next attempt needs its port and log.
                if let ManagerState::Running(manager) = manager {
                    manager.stop().await;
                }
                return Err(error);
            }
        };
        self.publish_worker(&worker, &managers);
        let (reconnect, reconnects) = mpsc::channel(1);
        let stop = CancellationToken::new();
        let role_manager = RoleManager {
            location,
            reported: worker.identity(),
            image_server: worker.image_server(),
            reconnects,
            host,
            live,
            managers: managers.clone(),
            remote_membership: worker.membership(),
            role,
            member: watch::Sender::new(member_state(&identity, &manager)),
            key_lock: KeyLock::new(&identity),
            save_at: None,
            root_step: 0,
            identity,
            manager,
        };
        let caching = self.cache_containers(managers.clone(), stop.clone());
        Ok(RunningRoles {
            member: role_manager.member.subscribe(),
            tokens,
            managers,
            reconnect,
            worker,
            role_manager: tokio::spawn(join(role_manager.run(stop.clone()), caching).map(drop)),
            stop,
        })
    }

    /// Makes a started worker available to the local socket.
    fn publish_worker(&self, worker: &Worker, managers: &Managers) {
        self.worker.send_replace(Some(worker.view()));
        let link = ManagerLink::new(managers.clone(), worker.contact());
        self.link.send_replace(Some(link));
    }

    async fn start_worker(
        &self,
        membership: &Membership,
        location: &Location,
        role: watch::Receiver<Role>,
        managers: Managers,
        live: &Arc<LiveCredentials>,
    ) -> Result<Worker, RolesError> {
        let facts = NodeFacts {
            node_id: membership.node.to_string(),
            cluster_id: membership.cluster.to_string(),
            role,
            version: super::full_version(),
            state_dir: self.config.state_dir.clone(),
            run_dir: self.config.run_dir.clone(),
            data_program: self.config.programs.data.clone(),
        };
        let config = WorkerConfig {
            state_dir: self.config.state("worker"),
            facts,
            hostname: location.hostname.clone(),
            address: location.node_address(membership.role),
            node: membership.node.clone(),
            labels: self.config.labels.clone(),
            generic: self.config.generic_resources.clone(),
            side: NodeNetConfig {
                tag: self.net.tag.clone(),
                open_host_ports: self.config.open_host_ports.clone(),
            },
            net: self.net.clone(),
            http_program: self.config.programs.http.clone(),
            images: self.config.images,
            logs: self.config.logs,
            peers: Some(Peers::new(live, &membership.cluster)?),
            events: self.events.clone(),
            start_reported: Arc::clone(&self.start_reported),
        };
        let dial: Arc<dyn Dial> = Arc::new(managers);
        let start = || {
            Box::pin(Worker::start(
                config.clone(),
                self.runtime.clone(),
                Arc::clone(&dial),
            ))
        };
        match start().await {
            Err(shoal_worker::WorkerError::Disk(error)) if error.is_damage() => {
                self.discard_damaged_assignments().await?;
                Ok(start().await?)
            }
            started => Ok(started?),
        }
    }
}

impl RunningRoles {
    /// Waits until the worker has a session with a manager. If this node is a manager, also waits until it is
    /// a Raft voter and the cluster has stored its node description.
    pub(super) async fn wait_until_ready(&self, route: &watch::Sender<ManagerRoute>) {
        let mut contact = self.worker.contact();
        let in_session = contact.wait_for(|contact| matches!(contact, Contact::Manager(_)));
        // This cannot fail: the sender lives as long as the worker.
        drop(in_session.await);
        while self.member.borrow().membership.role == Role::Manager && !is_listed_as_voter(route).await {
            sleep(VOTER_POLL_INTERVAL).await;
        }
    }

    pub(super) fn manager(&self) -> Option<DriverHandle> {
        match &self.member.borrow().manager {
            ManagerState::Running(manager) => Some(manager.handle().clone()),
            ManagerState::None | ManagerState::Failed(_) => None,
        }
    }

    pub(super) fn status(&self) -> NodeStatus {
        let member = self.member.borrow().clone();
        let mut problems: Vec<String> = Vec::new();
        let mut listen = None;
        match &member.manager {
            ManagerState::None if member.membership.role == Role::Manager && member.removed.is_none() => {
                problems.push("the manager is being started".to_owned());
            }
            ManagerState::None => {}
            ManagerState::Running(manager) => {
                listen = Some(manager.listen);
                problems.extend(manager.problem());
            }
            ManagerState::Failed(failure) => {
                let reason = &failure.reason;
                problems.push(format!(
                    "the manager has failed and will be started again: {reason}"
                ));
            }
        }
        let manager_serves = listen.is_some() && problems.is_empty();
        if let Some(reason) = member.removed {
            problems.push(format!(
                "the cluster has removed this node ({reason}): run `shoal cluster leave` to remove its \
                 local state"
            ));
        }
        if let Some(reason) = member.key_problem {
            problems.push(format!(
                "this node's key file does not match the cluster's autolock setting and unlock key \
                 yet: {reason}"
            ));
        }
        let contact = self.worker.contact().borrow().clone();
        let manager = match contact {
            Contact::Manager(address) => Some(address),
            Contact::Lost(reason) => {
                problems.push(format!("the worker has no session with a manager: {reason}"));
                None
            }
        };
        NodeStatus {
            membership: Some(member.membership),
            listen,
            ready: problems.is_empty(),
            manager_serves,
            locked: false,
            implicit: self.implicit_cluster().is_some(),
            problems,
            container_problems: self.worker.description().borrow().problems.clone(),
            manager,
        }
    }

    /// Stops the worker, then the manager. Containers keep running.
    pub(super) async fn stop(self) {
        self.worker.stop().await;
        stop_role_manager(self.role_manager, &self.stop).await;
    }

    /// Stops the roles for leaving the cluster. `containers` is a future that removes this node's containers;
    /// the managers are notified after it has completed.
    pub(super) async fn leave<E>(self, containers: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let result = self.worker.leave(containers).await;
        stop_role_manager(self.role_manager, &self.stop).await;
        result
    }
}

async fn stop_role_manager(role_manager: JoinHandle<()>, stop: &CancellationToken) {
    stop.cancel();
    if role_manager.await.is_err() {
        tracing::error!("the role manager panicked");
    }
}

async fn is_listed_as_voter(route: &watch::Sender<ManagerRoute>) -> bool {
    let Some(mut manager) = LocalManager::from_route(route) else {
        return false;
    };
    let is_described = |node: Node| node.description.is_some();
    let summary = manager.node().await;
    summary.is_ok_and(|summary| summary.voter && summary.node.is_some_and(is_described))
}
