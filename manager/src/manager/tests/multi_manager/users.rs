//! Tests of client certificates that one manager issues and another revokes.
//!
//! Afterwards every manager must reject them and close their open streams.

use super::TestCluster;
use crate::testing::TEST_TIMEOUT;
use shoal_api::{
    convert::error_details,
    identity::{Credentials, NewKey},
    v1::{
        self, ErrorCode, ca_client::CaClient, control_client::ControlClient, users_client::UsersClient,
        watch_client::WatchClient,
    },
};
use tokio::time::timeout;
use tonic::{Status, Streaming, transport::Channel};

async fn issue(channel: Channel, name: &str) -> Result<Credentials, Status> {
    let key = NewKey::generate().unwrap();
    let request = v1::IssueAdminRequest {
        csr: key.csr_pem.clone(),
        name: name.to_owned(),
    };
    let issued = CaClient::new(channel).issue_admin(request).await?.into_inner();
    Ok(key.into_credentials(issued.certificate, issued.root_certificate))
}

async fn list(channel: Channel) -> Result<Vec<v1::User>, Status> {
    let response = UsersClient::new(channel)
        .list_users(v1::ListUsersRequest {})
        .await;
    Ok(response?.into_inner().users)
}

/// Opens a stream on every manager.
async fn watch_all(cluster: &TestCluster, credentials: &Credentials) -> Vec<Streaming<v1::WatchResponse>> {
    let mut streams = Vec::new();
    for manager in &cluster.managers {
        let mut client = WatchClient::new(manager.client(credentials).await.unwrap());
        streams.push(
            client
                .watch(v1::WatchRequest::default())
                .await
                .unwrap()
                .into_inner(),
        );
    }
    streams
}

async fn assert_revoked(
    cluster: &TestCluster,
    credentials: &Credentials,
    streams: Vec<Streaming<v1::WatchResponse>>,
) {
    for manager in &cluster.managers {
        let channel = manager.client(credentials).await.unwrap();
        let read = list(channel.clone()).await.map(drop);
        for result in [read, issue(channel, "eve").await.map(drop)] {
            let details = error_details(&result.unwrap_err());
            assert_eq!(details.code(), ErrorCode::Unauthenticated);
            assert!(details.message.contains("revoked"), "{details:?}");
        }
    }
    for mut stream in streams {
        let ended = async { while let Ok(Some(_)) = stream.message().await {} };
        timeout(TEST_TIMEOUT, ended)
            .await
            .expect("the stream outlives its certificate");
    }
}

async fn disable_legacy(channel: Channel) -> Result<(), Status> {
    let mut control = ControlClient::new(channel);
    let cluster = control
        .get_cluster(v1::GetClusterRequest { omit_tokens: false })
        .await?
        .into_inner()
        .cluster
        .unwrap();
    let request = v1::UpdateClusterRequest {
        version: cluster.meta.unwrap().version,
        spec: Some(v1::ClusterSpec {
            legacy_admins: Some(false),
            ..cluster.spec.unwrap()
        }),
        ..v1::UpdateClusterRequest::default()
    };
    control.update_cluster(request).await.map(drop)
}

#[tokio::test]
async fn revocation_applies_on_every_manager() {
    let cluster = TestCluster::start(3).await;
    let follower = cluster.follower().await;
    let connect = async |credentials| cluster.managers[follower].client(credentials).await.unwrap();
    let laptop = issue(cluster.channel(follower).await, "bob").await.unwrap();
    let desktop = issue(connect(&laptop).await, "bob").await.unwrap();
    let users = list(connect(&desktop).await).await.unwrap();
    let issuers: Vec<_> = users[0]
        .credentials
        .iter()
        .map(|it| it.issued_by.as_str())
        .collect();
    assert_eq!((users[0].name.as_str(), issuers), ("bob", vec!["ann", "bob"]));

    let laptop_streams = watch_all(&cluster, &laptop).await;
    let desktop_streams = watch_all(&cluster, &desktop).await;
    let mut client = UsersClient::new(connect(&desktop).await);
    let request = v1::RevokeCertificateRequest {
        reference: hex::encode(&laptop.key_digest().unwrap()[..6]),
        request_id: String::new(),
    };
    client.revoke_certificate(request).await.unwrap();
    assert_revoked(&cluster, &laptop, laptop_streams).await;

    let request = v1::RemoveUserRequest {
        name: "bob".to_owned(),
        request_id: String::new(),
    };
    UsersClient::new(cluster.channel(follower).await)
        .remove_user(request)
        .await
        .unwrap();
    // Recreating a user with the same name does not restore the old certificates.
    issue(cluster.channel(follower).await, "bob").await.unwrap();
    assert_revoked(&cluster, &desktop, desktop_streams).await;
    cluster.stop().await;
}

#[tokio::test]
async fn legacy_certificates_work_until_disabled() {
    let cluster = TestCluster::start(1).await;
    let manager = &cluster.managers[0];
    let identity = shoal_api::identity::Identity::admin(manager.cluster.clone(), "ann");
    let legacy = crate::testing::issue(&cluster.root, &identity, crate::testing::now());
    let streams = watch_all(&cluster, &legacy).await;
    let channel = manager.client(&legacy).await.unwrap();
    let lockout = disable_legacy(channel.clone()).await.unwrap_err();
    assert_eq!(error_details(&lockout).code(), ErrorCode::InUse);

    let current = manager
        .client(&issue(channel, "ann").await.unwrap())
        .await
        .unwrap();
    disable_legacy(current.clone()).await.unwrap();
    assert_revoked(&cluster, &legacy, streams).await;
    assert_eq!(list(current).await.unwrap().len(), 1);
    cluster.stop().await;
}
