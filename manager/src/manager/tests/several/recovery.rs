//! Managers that were lost when their cluster was recovered without them.

use super::*;
use crate::{driver::Ended, recover::recover, testing::PATIENCE};
use shoal_machine::StopReason;

#[tokio::test]
async fn lost_managers_stop_when_they_hear_that_the_cluster_went_on() {
    let mut cluster = Cluster::of(3).await;
    let survivor = cluster.managers.remove(0);
    let (credentials, address) = (survivor.credentials.clone(), survivor.address);
    survivor.stop().await;
    let state = cluster.states[0].path();
    recover(&state.join("raft"), &credentials).unwrap();
    // They are a majority of the managers that they know.
    let mut control = cluster.control(0).await;
    control.create_service(create("old", 1)).await.unwrap();

    let survivor = TestManager::start_there(state, credentials, address).await;
    for lost in cluster.managers {
        let ended = timeout(PATIENCE, lost.manager.ended()).await.unwrap();
        let superseded = matches!(ended, Ended::Stopped(StopReason::Superseded { epoch: 1 }));
        assert!(superseded, "{ended}");
        assert!(ended.to_string().contains("cluster leave --force"), "{ended}");
    }
    survivor.stop().await;
}
