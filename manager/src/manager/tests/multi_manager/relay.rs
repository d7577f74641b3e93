//! Tests of writes that a follower forwards to the leader on a shared stream.

use super::*;
use shoal_api::v1::{
    PassedCall, PassedCalls, PassedHeader, payloads_client::PayloadsClient, relay_client::RelayClient,
};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;

/// More writers than fit in one relay message.
const WRITERS: usize = 200;

#[tokio::test]
async fn each_writer_gets_its_own_response() {
    let cluster = TestCluster::start(2).await;
    let control = cluster.control(cluster.follower().await).await;
    let mut writers = JoinSet::new();
    for number in 0..WRITERS {
        let mut control = control.clone();
        writers.spawn(async move {
            // Every name is used by two writers.
            let name = format!("web-{}", number / 2);
            let response = control.create_service(create(&name, 0)).await;
            (name, response.map(|response| response.into_inner().id))
        });
    }
    let mut created = std::collections::BTreeMap::new();
    let mut rejected = 0;
    while let Some(written) = writers.join_next().await {
        match written.unwrap() {
            (name, Ok(id)) => assert_eq!(created.insert(name, id), None),
            (name, Err(error)) => {
                let details = error_details(&error);
                assert_eq!(details.code(), ErrorCode::Conflict);
                assert!(details.message.contains(&name), "{details:?}");
                rejected += 1;
            }
        }
    }
    assert_eq!((created.len(), rejected), (WRITERS / 2, WRITERS / 2));
    let leader = cluster.managers[cluster.leader().await].manager.handle().view();
    for (name, id) in created {
        assert_eq!(leader.service_by_name(&name).unwrap().id.as_str(), id);
    }
    cluster.stop().await;
}

#[tokio::test]
async fn forwards_large_write_separately() {
    let cluster = TestCluster::start(2).await;
    let mut payloads = PayloadsClient::new(cluster.channel(cluster.follower().await).await);
    let request = v1::CreatePayloadRequest {
        spec: Some(v1::PayloadSpec {
            kind: v1::PayloadKind::Config.into(),
            name: "page".to_owned(),
            ..v1::PayloadSpec::default()
        }),
        content: vec![b'x'; 100 << 10],
        request_id: String::new(),
    };
    payloads.create_payload(request).await.unwrap();
    let view = cluster.managers[cluster.leader().await].manager.handle().view();
    assert_eq!(view.payloads().count(), 1);
    cluster.stop().await;
}

/// The leader trusts a manager's claim about the caller's identity, but authorizes that caller itself.
#[tokio::test]
async fn forwarding_grants_no_extra_rights() {
    let cluster = TestCluster::start(2).await;
    let leader = cluster.leader().await;
    let follower = cluster.follower().await;
    let manager = &cluster.managers[leader];
    let other = &cluster.managers[follower];
    let forward = async |credentials, on_behalf_of: &str| {
        let mut relay = RelayClient::new(manager.client(credentials).await.unwrap());
        let header = |name: &str, value: &str| PassedHeader {
            name: name.to_owned(),
            value: value.as_bytes().to_vec(),
        };
        let call = PassedCall {
            number: 7,
            path: "/shoal.v1.Control/RotateJoinToken".to_owned(),
            headers: vec![
                header("content-type", "application/grpc"),
                header("shoal-on-behalf-of", on_behalf_of),
            ],
            body: vec![0; 5].into(),
        };
        let calls = tokio_stream::iter([PassedCalls { calls: vec![call] }]).chain(tokio_stream::pending());
        let mut responses = relay.pass(calls).await?.into_inner();
        let response = responses.message().await?.unwrap().answers.remove(0);
        assert_eq!(response.number, 7);
        let status = response
            .headers
            .into_iter()
            .find(|header| header.name == "grpc-status");
        Ok::<_, tonic::Status>(status.map(|header| String::from_utf8(header.value).unwrap()))
    };
    let forbidden = Some((tonic::Code::PermissionDenied as i32).to_string());
    let worker = format!("worker 0 {}", other.node);
    assert_eq!(forward(&other.credentials, &worker).await.unwrap(), forbidden);
    assert_ne!(forward(&other.credentials, "socket 0").await.unwrap(), forbidden);
    let admin = issue(
        &cluster.root,
        &Identity::admin(manager.cluster.clone(), "ann"),
        now(),
    );
    let error = forward(&admin, "socket 0").await.unwrap_err();
    assert_eq!(
        error.code(),
        tonic::Code::PermissionDenied,
        "the caller is not a manager"
    );
    cluster.stop().await;
}
