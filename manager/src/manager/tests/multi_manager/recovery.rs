//! Tests of managers that return after their cluster was recovered without them.

use super::*;
use crate::{driver::DriverExit, recover::recover, testing::TEST_TIMEOUT};
use shoal_machine::StopReason;

#[tokio::test]
async fn superseded_managers_stop() {
    let mut cluster = TestCluster::start(3).await;
    let survivor = cluster.managers.remove(0);
    let credentials = survivor.credentials.clone();
    let address = survivor.address;
    survivor.stop().await;
    let state = cluster.states[0].path();
    recover(&state.join("raft"), &credentials).unwrap();
    // The two other managers do not know of the recovery and still form a quorum, so they accept writes.
    let mut control = cluster.control(0).await;
    control.create_service(create("old", 1)).await.unwrap();

    let survivor = TestManager::restart_at(state, credentials, address).await;
    for lost in cluster.managers {
        let exit = timeout(TEST_TIMEOUT, lost.manager.wait()).await.unwrap();
        let superseded = matches!(exit, DriverExit::Stopped(StopReason::Superseded { epoch: 1 }));
        assert!(superseded, "{exit}");
        assert!(exit.to_string().contains("cluster leave --force"), "{exit}");
    }
    survivor.stop().await;
}
