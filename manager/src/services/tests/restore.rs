//! Tests of exporting a cluster, restoring it on another manager, and the hold that follows.

use super::*;
use crate::{
    access::Peer,
    restore::{OpenedBackup, RestoreConfig, RestoredCluster},
};
use shoal_api::{
    access::ON_HOLD,
    identity::Credentials,
    v1::{cluster_backups_client::ClusterBackupsClient, export_cluster_response::Part},
};
use shoal_core::{
    model::{Availability, BackupPolicy, BackupStore, Meta, NodeId, Role, SecretText, StoreLocation},
    request::{Request as Write, StoreChange},
};
use std::{io::Cursor, path::Path};

fn password() -> SecretText {
    SecretText("correct horse".to_owned())
}

async fn export(channel: Channel) -> Result<(Vec<u8>, v1::ClusterBackupSummary), tonic::Status> {
    let request = v1::ExportClusterRequest {
        password: Some(password().into()),
    };
    let mut parts = ClusterBackupsClient::new(channel)
        .export(request)
        .await?
        .into_inner();
    let mut file = Vec::new();
    loop {
        match parts.message().await?.unwrap().part.unwrap() {
            Part::Data(data) => file.extend(data),
            Part::Summary(summary) => return Ok((file, summary)),
        }
    }
}

fn config(state: &Path, as_new_cluster: bool) -> RestoreConfig {
    RestoreConfig {
        dir: state.join("raft"),
        address: "127.0.0.1:2377".to_owned(),
        availability: Availability::Active,
        routes: Vec::new(),
        as_new_cluster,
        external_cas: Vec::new(),
    }
}

async fn open(file: Vec<u8>, state: &Path) -> OpenedBackup {
    let opened = OpenedBackup::from_file(Cursor::new(file), password(), state.to_owned());
    opened.await.unwrap()
}

async fn create_store(manager: &TestManager) {
    let store = BackupStore {
        name: "far".to_owned(),
        meta: Meta::default(),
        location: StoreLocation::Folder("/srv/backups".to_owned()),
        password: password(),
        read_only: false,
    };
    let write = Write::ChangeBackupStore(StoreChange::Create(store));
    manager
        .manager
        .handle()
        .propose_unattended(write, None)
        .await
        .unwrap();
}

fn worker_credentials(manager: &TestManager, state: &Path, node: NodeId) -> Credentials {
    let identity = Identity::node(manager.cluster.clone(), node, Role::Worker);
    issue(&manager.root(state), &identity, now())
}

#[tokio::test]
async fn restored_cluster_sends_no_assignments_until_it_is_resumed() {
    let old_state = tempfile::tempdir().unwrap();
    let state = tempfile::tempdir().unwrap();
    let old = TestManager::bootstrap(old_state.path()).await;
    let old_admin = admin(&old, old_state.path()).await;
    let mut control = ControlClient::new(old_admin.clone());
    control.create_service(create("web", "app:1")).await.unwrap();
    control.create_service(create("hub", "app:amd64")).await.unwrap();
    let (worker, _) = join_worker(&old, 1).await;
    let survivor = worker_credentials(&old, old_state.path(), worker.parse().unwrap());
    let (file, summary) = export(old_admin).await.unwrap();
    // No node has either image, and a registry has only the second.
    let [warning] = summary.warnings.as_slice() else {
        panic!("{summary:?}")
    };
    assert!(warning.starts_with("image app:1@sha256:"), "{warning}");
    let (late, _) = join_worker(&old, 2).await;
    let late = worker_credentials(&old, old_state.path(), late.parse().unwrap());
    let old_tokens = old.manager.tokens().map(|(worker, _)| worker.to_string());
    old.stop().await;

    let backup = open(file, state.path()).await;
    let RestoredCluster { credentials, .. } = backup.stage(config(state.path(), false)).await.unwrap();
    let manager = TestManager::start(state.path(), credentials).await;
    assert_eq!(manager.manager.tokens().map(|(it, _)| it.to_string()), old_tokens);
    let channel = admin(&manager, state.path()).await;
    let mut control = ControlClient::new(channel.clone());
    let listed = control.list_services(v1::ListServicesRequest::default()).await;
    assert!(listed.unwrap().metadata().contains_key(ON_HOLD));
    let refused = control.create_service(create("new", "app:1")).await.unwrap_err();
    assert!(refused.message().contains("on hold"), "{refused}");
    assert!(export(channel).await.unwrap_err().message().contains("on hold"));

    // `Forbidden` would make the node stop its tasks.
    let unknown = Session::try_open(manager.client(&late).await.unwrap(), description("late")).await;
    assert_eq!(error_details(&unknown.err().unwrap()).code(), ErrorCode::Busy);

    let mut session = Session::open(manager.client(&survivor).await.unwrap()).await;
    let reports = v1::Reports {
        sequence: 1,
        reports: Vec::new(),
    };
    assert!(session.send(Up::Reports(reports)).await);
    // The first assignments would precede the acknowledgement.
    loop {
        match session.next().await {
            Down::ReportsTaken(_) => break,
            other => assert!(!matches!(other, Down::Assignments(_)), "{other:?}"),
        }
    }
    manager
        .manager
        .handle()
        .propose_unattended(Write::ResumeCluster, None)
        .await
        .unwrap();
    assert_eq!(session.task().await.task.unwrap().node, Some(worker));
    manager.stop().await;
}

#[tokio::test]
async fn rehearsal_has_its_own_identity_and_writes_to_no_store() {
    let old_state = tempfile::tempdir().unwrap();
    let state = tempfile::tempdir().unwrap();
    let old = TestManager::bootstrap(old_state.path()).await;
    create_store(&old).await;
    let (file, _) = export(admin(&old, old_state.path()).await).await.unwrap();
    let backup = open(file, state.path()).await;
    let overlapping = RestoreConfig {
        routes: old
            .manager
            .handle()
            .view()
            .networks()
            .flat_map(|it| it.status.ranges())
            .collect(),
        ..config(state.path(), true)
    };
    let error = backup.stage(overlapping).await.unwrap_err().to_string();
    assert!(error.contains("network ingress"), "{error}");

    let restored = backup.stage(config(state.path(), true)).await.unwrap();
    assert_ne!(restored.credentials.root_pem, old.credentials.root_pem);
    let copy = TestManager::start(state.path(), restored.credentials).await;
    assert_ne!(copy.cluster, old.cluster);
    join_worker(&copy, 1).await;
    copy.manager
        .handle()
        .propose_unattended(Write::ResumeCluster, None)
        .await
        .unwrap();
    let mut request = tonic::Request::new(v1::BackUpClusterRequest {
        store: "far".to_owned(),
    });
    request.extensions_mut().insert(Peer::Socket { uid: None });
    let mut backups = ClusterBackupsClient::new(copy.manager.local_routes());
    let refused = backups.back_up(request).await.unwrap_err();
    assert!(refused.message().contains("read-only"), "{refused}");
    copy.stop().await;
    old.stop().await;
}

#[tokio::test]
async fn policy_survives_older_clients_and_a_failed_backup_is_recorded() {
    let state = tempfile::tempdir().unwrap();
    let manager = TestManager::bootstrap(state.path()).await;
    create_store(&manager).await;
    let mut control = ControlClient::new(admin(&manager, state.path()).await);
    let cluster = || std::sync::Arc::clone(manager.manager.handle().view().cluster().unwrap());
    let mut update = async |backup: Option<BackupPolicy>, remove_backup| {
        let request = v1::UpdateClusterRequest {
            version: cluster().meta.version.0,
            spec: Some(v1::ClusterSpec {
                backup: backup.map(Into::into),
                ..cluster().spec.clone().into()
            }),
            remove_backup,
            ..v1::UpdateClusterRequest::default()
        };
        control.update_cluster(request).await.unwrap();
    };
    let policy = BackupPolicy {
        every: Some(std::time::Duration::from_secs(3600)),
        ..BackupPolicy::new("far".to_owned())
    };
    update(Some(policy.clone()), false).await;
    crate::testing::wait_until("the scheduled backup", async || {
        cluster().status.backup.failures == 1
    })
    .await;
    assert!(cluster().status.backup.error.contains("shoal-data was not found"));
    // A manual backup also fails when it lists the store, before it stages anything.
    let mut backups = ClusterBackupsClient::new(admin(&manager, state.path()).await);
    backups
        .back_up(v1::BackUpClusterRequest::default())
        .await
        .unwrap_err();
    assert!(!state.path().join("raft.backup-staging").exists());
    update(None, false).await;
    assert_eq!(cluster().spec.backup, Some(policy));
    update(None, true).await;
    assert_eq!(cluster().spec.backup, None);
    manager.stop().await;
}
