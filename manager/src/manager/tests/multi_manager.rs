//! Tests of several managers in one process, connected over TLS on the loopback interface.

mod members;
mod recovery;
mod relay;
mod roles;
mod sessions;
mod users;

use super::*;
use crate::testing::{wait_for, wait_until};
use shoal_machine::MemberProgress;

/// The managers of one cluster, starting with the one that bootstrapped it.
struct TestCluster {
    managers: Vec<TestManager>,
    /// The managers' state directories.
    states: Vec<tempfile::TempDir>,
    root: shoal_api::identity::Root,
}

impl TestCluster {
    /// Starts `count` managers and waits until all are voters.
    async fn start(count: usize) -> Self {
        let state = tempfile::tempdir().unwrap();
        let first = Box::pin(TestManager::bootstrap(state.path())).await;
        let mut cluster = Self {
            root: first.root(state.path()),
            managers: vec![first],
            states: vec![state],
        };
        while cluster.managers.len() < count {
            let state = tempfile::tempdir().unwrap();
            let manager = Box::pin(TestManager::join(&cluster.managers[0], state.path())).await;
            cluster.managers.push(manager);
            cluster.states.push(state);
        }
        cluster.wait_for_voters(count).await;
        cluster
    }

    /// Waits until there are `count` members and all are responsive voters.
    async fn wait_for_voters(&self, count: usize) {
        wait_until("all members vote", async || {
            let members = self.members().await;
            members.len() == count
                && members
                    .iter()
                    .all(|member| member.is_voter && member.is_responsive)
        })
        .await;
    }

    /// Returns the members as seen by the leader.
    async fn members(&self) -> Vec<MemberProgress> {
        let leader = self.leader().await;
        let members = self.managers[leader].manager.handle().members().await;
        members.ok().flatten().unwrap_or_default()
    }

    async fn leader(&self) -> usize {
        let is_leader = |manager: &TestManager| manager.manager.handle().leader().borrow().established;
        wait_for("a leader", async || self.managers.iter().position(is_leader)).await
    }

    async fn follower(&self) -> usize {
        usize::from(self.leader().await == 0)
    }

    async fn channel(&self, manager: usize) -> Channel {
        let manager = &self.managers[manager];
        let identity = Identity::admin(manager.cluster.clone(), "ann");
        manager
            .client(&issue(&self.root, &identity, now()))
            .await
            .unwrap()
    }

    async fn control(&self, manager: usize) -> ControlClient<Channel> {
        ControlClient::new(self.channel(manager).await)
    }

    /// Kills a manager, simulating a power loss.
    fn kill(&mut self, manager: usize) -> TestManager {
        let mut killed = self.managers.remove(manager);
        let Manager {
            server,
            driver,
            tasks,
            ..
        } = &mut killed.manager;
        driver.abort();
        server.abort();
        tasks.abort_all();
        killed.shutdown.cancel();
        killed
    }

    async fn stop(self) {
        for manager in self.managers {
            manager.stop().await;
        }
    }
}

#[tokio::test]
async fn replicates_write_to_three_managers() {
    let cluster = TestCluster::start(3).await;
    let follower = cluster.follower().await;
    let mut control = cluster.control(follower).await;
    control.create_service(create("web", 10)).await.unwrap();
    for manager in 0..3 {
        let mut control = cluster.control(manager).await;
        assert_eq!(
            names(&mut control).await,
            ["web"],
            "a read sees every earlier write"
        );
    }
    wait_until("all have the same state", async || {
        let digests = cluster
            .managers
            .iter()
            .map(|manager| manager.manager.handle().digest().1);
        digests.collect::<std::collections::BTreeSet<_>>().len() == 1
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn write_waits_for_next_leader() {
    let mut cluster = TestCluster::start(3).await;
    let leader = cluster.leader().await;
    let survivor = usize::from(leader == 0);
    let mut control = cluster.control(survivor).await;
    cluster.kill(leader);
    let mut request = create("web", 10);
    request.request_id = shoal_core::model::RequestId::mint(&mut IdGen::from_number(1)).to_string();
    control.create_service(request.clone()).await.unwrap();
    let again = control.create_service(request).await.unwrap().into_inner();
    assert!(!again.id.is_empty());
    assert_eq!(names(&mut control).await, ["web"]);
    cluster.stop().await;
}

#[tokio::test]
async fn finds_manager_restarted_at_new_address() {
    let mut cluster = TestCluster::start(3).await;
    let moved = cluster.follower().await;
    let manager = cluster.managers.remove(moved);
    let credentials = manager.credentials.clone();
    let node = manager.node.clone();
    manager.stop().await;
    let manager = TestManager::start(cluster.states[moved].path(), credentials).await;
    let address = manager.address.to_string();
    cluster.managers.insert(moved, manager);
    cluster.wait_for_voters(3).await;
    wait_until("the store has its new address", async || {
        let view = cluster.managers[0].manager.handle().view();
        view.node(&node).unwrap().manager.as_ref().unwrap().address == address
    })
    .await;
    cluster.stop().await;
}

#[tokio::test]
async fn moved_managers_reconnect_from_one_address() {
    let mut cluster = TestCluster::start(3).await;
    let credentials: Vec<_> = cluster.managers.iter().map(|it| it.credentials.clone()).collect();
    for manager in cluster.managers.drain(..) {
        manager.stop().await;
    }
    let mut first = None;
    let mut starting = Vec::new();
    for (state, credentials) in cluster.states.iter().zip(credentials) {
        let listener = crate::testing::listen_on_unique_address().await;
        let first = first.get_or_insert(listener.local_addr().unwrap().to_string());
        starting.push(TestManager::start_at(
            state.path(),
            credentials,
            listener,
            vec![first.clone()],
        ));
    }
    cluster.managers = futures::future::join_all(starting).await;
    cluster.wait_for_voters(3).await;
    cluster.stop().await;
}
