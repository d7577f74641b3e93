//! Tests of manager membership: role changes, node removal, join tokens and certificates.

use super::*;
use shoal_api::{
    identity::{LEAF_LIFETIME, NewKey},
    v1::{ManagerReachability, ca_client::CaClient},
};
use shoal_core::model::Role;

async fn node(control: &mut ControlClient<Channel>, reference: &str) -> v1::NodeSummary {
    let request = v1::GetNodeRequest {
        reference: reference.to_owned(),
    };
    control
        .get_node(request)
        .await
        .unwrap()
        .into_inner()
        .node
        .unwrap()
}

/// Builds the request that sets a node's role.
async fn role_update(
    control: &mut ControlClient<Channel>,
    reference: &str,
    role: v1::Role,
) -> v1::UpdateNodeRequest {
    let found = node(control, reference).await.node.unwrap();
    let mut spec = found.spec.unwrap();
    spec.role = role.into();
    v1::UpdateNodeRequest {
        reference: reference.to_owned(),
        version: found.meta.unwrap().version,
        spec: Some(spec),
        ..v1::UpdateNodeRequest::default()
    }
}

fn error_text(result: Result<impl std::fmt::Debug, tonic::Status>) -> String {
    let details = error_details(&result.unwrap_err());
    format!("{}; {}", details.message, details.hint)
}

#[tokio::test]
async fn demotes_all_managers_but_the_last() {
    let cluster = TestCluster::start(3).await;
    let follower = cluster.follower().await;
    let mut control = cluster.control(follower).await;
    let own = node(&mut control, "self").await;
    assert!(own.self_ && own.voter && !own.leader, "{own:?}");
    assert_eq!(own.node.unwrap().id, cluster.managers[follower].node.to_string());
    assert_eq!(own.reachability, i32::from(ManagerReachability::Reachable));

    let leader = cluster.leader().await;
    let demoted = cluster.managers[leader].node.to_string();
    let demotion = role_update(&mut control, &demoted, v1::Role::Worker).await;
    control.update_node(demotion).await.unwrap();
    wait_until("the old leader is no manager", async || {
        let summary = node(&mut control, &demoted).await;
        !summary.leader && summary.node.unwrap().manager.is_none()
    })
    .await;
    assert_eq!(cluster.members().await.len(), 2);

    let other = (0..3)
        .find(|manager| ![leader, follower].contains(manager))
        .unwrap();
    let other = cluster.managers[other].node.to_string();
    let demotion = role_update(&mut control, &other, v1::Role::Worker).await;
    control.update_node(demotion).await.unwrap();
    wait_until("one manager is left", async || {
        node(&mut control, &other).await.node.unwrap().manager.is_none()
    })
    .await;
    let last = role_update(&mut control, "self", v1::Role::Worker).await;
    let forced = v1::UpdateNodeRequest {
        force: true,
        ..last.clone()
    };
    for request in [last, forced] {
        let error = error_text(control.update_node(request).await);
        assert!(error.contains("the last manager"), "{error}");
    }
    cluster.stop().await;
}

#[tokio::test]
async fn removes_lost_manager_and_preserves_quorum() {
    let mut cluster = TestCluster::start(3).await;
    let lost = cluster.follower().await;
    let lost = cluster.kill(lost);
    let lost_id = lost.node.to_string();
    let mut control = cluster.control(0).await;
    wait_until("the manager is unreachable", async || {
        node(&mut control, &lost_id).await.reachability == i32::from(ManagerReachability::Unreachable)
    })
    .await;
    let other = cluster.managers[1].node.to_string();
    let demotion = role_update(&mut control, &other, v1::Role::Worker).await;
    let error = error_text(control.update_node(demotion).await);
    assert!(
        error.contains("2 managers would be left") && error.contains("--force"),
        "{error}"
    );
    let mut removal = v1::RemoveNodeRequest {
        reference: lost_id,
        ..v1::RemoveNodeRequest::default()
    };
    let error = error_text(control.remove_node(removal.clone()).await);
    assert!(error.contains("is a manager"), "{error}");
    removal.force = true;
    control.remove_node(removal).await.unwrap();
    cluster.wait_for_voters(2).await;
    // The removed manager's certificate has not expired, but grants no rights.
    let channel = cluster.managers[0].client(&lost.credentials).await.unwrap();
    let renewal = CaClient::new(channel).renew(v1::RenewRequest::default()).await;
    let error = error_text(renewal);
    assert!(error.contains("does not belong to this cluster"), "{error}");
    cluster.stop().await;
}

/// A node that gets `Forbidden` stops its tasks. A manager without a leader may have stale state, so it must
/// return `Unavailable` instead.
#[tokio::test]
async fn leaderless_manager_rejects_no_node() {
    let mut cluster = TestCluster::start(2).await;
    let unknown = NodeId::mint(&mut IdGen::from_number(9));
    let identity = Identity::node(cluster.managers[0].cluster.clone(), unknown, Role::Worker);
    let credentials = issue(&cluster.root, &identity, now());
    let mut ca = CaClient::new(cluster.managers[0].client(&credentials).await.unwrap());
    for expected in [ErrorCode::Forbidden, ErrorCode::Unavailable] {
        let error = ca.renew(v1::RenewRequest::default()).await.unwrap_err();
        assert_eq!(error_details(&error).code(), expected, "{error}");
        if expected == ErrorCode::Forbidden {
            cluster.kill(1);
        }
    }
    cluster.stop().await;
}

#[tokio::test]
async fn rotated_token_is_rejected_by_all_managers() {
    let cluster = TestCluster::start(2).await;
    let follower = cluster.follower().await;
    let (old, _) = cluster.managers[follower].manager.tokens().unwrap();
    let request = v1::RotateJoinTokenRequest {
        role: v1::Role::Worker.into(),
        ..v1::RotateJoinTokenRequest::default()
    };
    let mut control = cluster.control(follower).await;
    let new = control
        .rotate_join_token(request)
        .await
        .unwrap()
        .into_inner()
        .token;
    let addresses = vec![cluster.managers[follower].address.to_string()];
    let managers = Managers::joining(addresses, &old).unwrap();
    let mut ca = CaClient::new(managers.connect().await.unwrap().channel);
    let mut join = async |token: String, hostname: &str| {
        let request = v1::JoinRequest {
            token,
            csr: NewKey::generate().unwrap().csr_pem,
            hostname: hostname.to_owned(),
            ..v1::JoinRequest::default()
        };
        ca.join(request).await
    };
    let error = error_text(join(old.to_string(), "one").await);
    assert!(error.contains("no longer"), "{error}");
    let joined = join(new, "one").await.unwrap().into_inner();
    assert_eq!(
        (joined.role, joined.cluster_key.len()),
        (v1::Role::Worker.into(), 0)
    );
    assert_eq!(joined.managers.len(), 2);
    cluster.stop().await;
}

#[tokio::test]
async fn readmits_only_with_the_same_key() {
    let cluster = TestCluster::start(2).await;
    let follower = &cluster.managers[cluster.follower().await];
    let (token, _) = follower.manager.tokens().unwrap();
    let managers = Managers::joining(vec![follower.address.to_string()], &token).unwrap();
    let mut ca = CaClient::new(managers.connect().await.unwrap().channel);
    let key = NewKey::from_existing(&follower.credentials.key_pem).unwrap();
    let mut readmit = async |csr: String| {
        let node_id = follower.node.to_string();
        ca.readmit(v1::ReadmitRequest { node_id, csr }).await
    };
    let error = error_text(readmit(NewKey::generate().unwrap().csr_pem).await);
    assert!(error.contains("another key"), "{error}");
    let readmitted = readmit(key.csr_pem.clone()).await.unwrap().into_inner();
    assert_eq!(
        (readmitted.role(), readmitted.cluster_key.len()),
        (v1::Role::Manager, 32)
    );
    let credentials = key.into_credentials(readmitted.certificate, readmitted.root_certificate);
    let validity = credentials.validity().unwrap();
    assert!(validity.not_after.0 > now().0 + i64::try_from(LEAF_LIFETIME.as_nanos() / 2).unwrap());
    cluster.stop().await;
}
