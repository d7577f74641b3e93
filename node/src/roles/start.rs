//! Starting and stopping the roles of a member.
//!
//! Called by `roles`; never leaves one half running when the other does not start.

use super::autolock::KeyLock;
use super::keeper::{Keeper, Member, addresses, member};
use super::manager::{Bound, End, ManagerSite, ManagerState};
use super::own::OwnManager;
use super::reconnect::ReconnectCall;
use super::{NodeStatus, Roles, RolesError};
use crate::gate::Door;
use crate::identity::{Identity, Membership};
use crate::location::Location;
use shoal_api::call::Managers;
use shoal_api::identity::LiveCredentials;
use shoal_api::v1::Node;
use shoal_core::model::Role;
use shoal_manager::driver::Handle;
use shoal_worker::dial::Dial;
use shoal_worker::local::NodeFacts;
use shoal_worker::network::NodeSide;
use shoal_worker::{Contact, Worker, WorkerConfig};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// Between looks whether a new manager has its vote, which takes an election's time at least.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// The roles of a member, running.
#[derive(Debug)]
pub(super) struct Running {
    pub(super) member: watch::Receiver<Member>,
    /// For workers and for managers, where this node is one.
    pub(super) tokens: (String, String),
    pub(super) managers: Managers,
    pub(super) reconnect: mpsc::Sender<ReconnectCall>,
    worker: Worker,
    stop: CancellationToken,
    keeper: JoinHandle<()>,
}

impl Roles {
    pub(super) fn site(&self) -> ManagerSite {
        ManagerSite {
            config: Arc::clone(&self.config),
            runtime: self.runtime.clone(),
            door: self.door.clone(),
        }
    }

    /// Starts the roles of an identity: a manager where there is a listener and a state, and a worker. The manager of a
    /// node that has just joined is made by its keeper.
    pub(super) async fn start(
        &self,
        identity: Identity,
        listener: Option<Bound>,
    ) -> Result<Running, RolesError> {
        let site = self.site();
        let live = LiveCredentials::new(&identity.credentials)?;
        let location = Location::find(&identity.membership, self.config.listen).await;
        let (mut manager, mut tokens, mut listen) = (ManagerState::None, Default::default(), None);
        if let Some(bound) = listener.filter(|_| site.is_prepared()) {
            match site.start(&identity, &live, &location, bound).await {
                Ok(started) => {
                    (tokens, listen) = (started.tokens.clone(), Some(started.view.listen));
                    manager = ManagerState::Running(started);
                }
                Err(error) => {
                    let end = End::of_start(&error);
                    if !end.is_left_out() {
                        return Err(error);
                    }
                    site.failed(&mut manager, end);
                }
            }
        } else {
            self.door.send_replace(Door::Worker);
            // A manager whose port was in use will listen there later.
            if identity.membership.role == Role::Manager && site.is_prepared() {
                listen = Some(identity.membership.listen.unwrap_or(self.config.listen));
            }
        }
        let membership = &identity.membership;
        let role = watch::Sender::new(membership.role);
        let started = async {
            let managers = Managers::new(addresses(membership, listen), &live, &membership.cluster)?;
            let worker = self.start_worker(membership, &location, role.subscribe(), managers.clone());
            Ok((worker.await?, managers))
        };
        let (worker, managers) = match started.await {
            Ok(started) => started,
            Err(error) => {
                // The daemon may go on, and the next attempt needs the manager's port and log.
                if let ManagerState::Running(manager) = manager {
                    manager.stop().await;
                }
                return Err(error);
            }
        };
        self.worker.send_replace(Some(worker.view()));
        let (reconnect, reconnects) = mpsc::channel(1);
        let keeper = Keeper {
            location,
            reported: worker.identity(),
            reconnects,
            site,
            live,
            managers: managers.clone(),
            heard: worker.membership(),
            role,
            member: watch::Sender::new(member(&identity, &manager)),
            key_lock: KeyLock::of(&identity),
            save_at: None,
            identity,
            manager,
        };
        let stop = CancellationToken::new();
        Ok(Running {
            member: keeper.member.subscribe(),
            tokens,
            managers,
            reconnect,
            worker,
            keeper: tokio::spawn(keeper.run(stop.clone())),
            stop,
        })
    }

    async fn start_worker(
        &self,
        membership: &Membership,
        location: &Location,
        role: watch::Receiver<Role>,
        managers: Managers,
    ) -> Result<Worker, RolesError> {
        let facts = NodeFacts {
            node_id: membership.node.to_string(),
            cluster_id: membership.cluster.to_string(),
            role,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_dir: self.config.state_dir.clone(),
            run_dir: self.config.run_dir.clone(),
        };
        let config = WorkerConfig {
            state_dir: self.config.state("worker"),
            facts,
            hostname: location.hostname.clone(),
            address: location.node_address(membership.role),
            node: membership.node.clone(),
            labels: self.config.labels.clone(),
            generic: self.config.generic_resources.clone(),
            side: NodeSide {
                tag: self.net.tag.clone(),
                open_host_ports: self.config.open_host_ports.clone(),
            },
            net: self.net.clone(),
            images: self.config.images,
        };
        let dial: Arc<dyn Dial> = Arc::new(managers);
        Ok(Worker::start(config, self.runtime.clone(), dial).await?)
    }
}

impl Running {
    /// Returns once a manager keeps a session with this node, and this node's own manager, if it has one, has a vote
    /// and knows the node's name.
    pub(super) async fn taking_part(&self, door: &watch::Sender<Door>) {
        let mut contact = self.worker.contact();
        let in_session = contact.wait_for(|contact| matches!(contact, Contact::Manager(_)));
        // Its sender lives as long as the worker.
        drop(in_session.await);
        while self.member.borrow().membership.role == Role::Manager && !is_listed_with_a_vote(door).await {
            sleep(LOOK_AGAIN).await;
        }
    }

    pub(super) fn manager(&self) -> Option<Handle> {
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
                problems.push(format!("the manager has failed and is started again: {reason}"));
            }
        }
        let manager_serves = listen.is_some() && problems.is_empty();
        if let Some(reason) = member.removed {
            problems.push(format!(
                "the cluster has removed this node ({reason}): `shoal cluster leave` ends its membership here too"
            ));
        }
        if let Some(reason) = member.key_problem {
            problems.push(format!(
                "this node's key file does not follow the cluster's autolock setting and unlock key yet: {reason}"
            ));
        }
        let contact = self.worker.contact().borrow().clone();
        let manager = match contact {
            Contact::Manager(address) => Some(address),
            Contact::Lost(reason) => {
                problems.push(format!("the worker is in no session with a manager: {reason}"));
                None
            }
        };
        NodeStatus {
            membership: Some(member.membership),
            listen,
            ready: problems.is_empty(),
            manager_serves,
            locked: false,
            problems,
            of_containers: self.worker.description().borrow().problems.clone(),
            manager,
        }
    }

    /// Ends the worker, then the manager. Containers go on.
    pub(super) async fn stop(self) {
        self.worker.stop().await;
        stop(self.keeper, &self.stop).await;
    }

    /// The same, for good: the managers hear of it once `containers`, which ends them, is done.
    pub(super) async fn leave<E>(self, containers: impl Future<Output = Result<(), E>>) -> Result<(), E> {
        let ended = self.worker.leave(containers).await;
        stop(self.keeper, &self.stop).await;
        ended
    }
}

async fn stop(keeper: JoinHandle<()>, stop: &CancellationToken) {
    stop.cancel();
    if keeper.await.is_err() {
        tracing::error!("keeping up with the cluster panicked");
    }
}

async fn is_listed_with_a_vote(door: &watch::Sender<Door>) -> bool {
    let Some(mut own) = OwnManager::behind(door) else {
        return false;
    };
    let is_described = |node: Node| node.description.is_some();
    let found = own.node().await;
    found.is_ok_and(|found| found.voter && found.node.is_some_and(is_described))
}
