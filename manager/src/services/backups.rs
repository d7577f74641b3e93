//! The `Backups` service: manages backup stores, and lists, checks, pins and removes backups.

use super::{
    refusal_status,
    volumes::{RpcResult, VolumesService},
};
use crate::access::CallScope;
use crate::services::author::Author;
use futures::{StreamExt as _, stream};
use shoal_api::{
    convert::{Details, Malformed, error_details, status},
    v1::{self, ErrorCode, backups_server::Backups, data_job::Action},
};
use shoal_core::{
    data::{
        backup_schedule::CHECK_PERCENT,
        volumes::{
            backups::{self, BackupSource},
            history::{self, History, Relation},
        },
    },
    model::{Backup, BackupStore, CLUSTER_REPOSITORY, StoreLocation},
    request::{
        BackupReport, OperationRequest, Request as Write, StoreChange,
        rejection::{Rejection, RejectionCode},
    },
    store::user_scope::volume_filter,
};
use std::sync::Arc;
use tonic::{Request, Response, Status};

/// Maximum number of repositories that are listed at once. Each takes a process.
const LIST_CONCURRENCY: usize = 4;

/// A repository that a client has named.
struct NamedRepository {
    store: Arc<BackupStore>,
    /// `None` for the cluster's repository.
    volume: Option<BackupSource>,
}

impl NamedRepository {
    fn path(&self) -> String {
        self.volume
            .as_ref()
            .map_or_else(|| CLUSTER_REPOSITORY.to_owned(), BackupSource::path)
    }
}

impl VolumesService {
    fn resolve_repository(&self, reference: &v1::RepositoryRef) -> Result<NamedRepository, Status> {
        let view = self.handle.view();
        let store = reference.store.as_deref();
        if reference.volume.is_empty() {
            let store = Arc::clone(backups::store_or_only(&view, store).map_err(refusal_status)?);
            return Ok(NamedRepository { store, volume: None });
        }
        let source =
            backups::source(&view, &reference.volume, reference.replica, store).map_err(refusal_status)?;
        Ok(NamedRepository {
            store: Arc::clone(&source.store),
            volume: Some(source),
        })
    }

    /// Returns the backup whose id starts with `id`, provided that the cluster may change its store.
    async fn changeable_backup(&self, named: &NamedRepository, id: &str) -> Result<Backup, Status> {
        if id.is_empty() {
            return Err(Malformed::new("backup", "is missing").into());
        }
        if named.store.read_only {
            let message = format!("backup store {:?} is read-only in this cluster", named.store.name);
            return Err(status(Details::new(ErrorCode::InUse, message)));
        }
        let repository = named.store.repository(&named.path());
        let listed = self.backups_in(repository.clone()).await?;
        history::find(&repository.to_string(), &listed, id)
            .cloned()
            .map_err(refusal_status)
    }

    async fn set_pinned(&self, request: v1::PinBackupRequest, pinned: bool) -> RpcResult<v1::Backup> {
        let named = self.resolve_repository(&request.repository.unwrap_or_default())?;
        let backup = self.changeable_backup(&named, &request.backup).await?;
        self.on_repository(
            (named.store.repository(&named.path()), &backup.id),
            Action::Pin(pinned),
        )
        .await?;
        Ok(Response::new(Backup { pinned, ..backup }.into()))
    }

    pub(super) async fn stored_volumes(&self, store: &BackupStore) -> Result<Vec<v1::StoredVolume>, Status> {
        let action = Action::ListRepositories(v1::NoParameters {});
        let mut paths = self
            .on_repository((store.repository(CLUSTER_REPOSITORY), ""), action)
            .await?
            .repositories;
        paths.sort();
        let volumes = stream::iter(paths).map(|path| self.stored_volume(store, path));
        Ok(volumes.buffered(LIST_CONCURRENCY).collect().await)
    }

    /// Summarises one repository of a store. An unreadable one does not fail the list.
    async fn stored_volume(&self, store: &BackupStore, path: String) -> v1::StoredVolume {
        let (mut listed, error) = match self.backups_in(store.repository(&path)).await {
            Ok(listed) => (listed, String::new()),
            Err(error) => (Vec::new(), error_details(&error).message),
        };
        listed.retain(|backup| backup.damage.is_empty());
        let (name, replica) = backups::replica_at(&self.handle.view(), &path, &listed);
        v1::StoredVolume {
            name: name.unwrap_or_default(),
            replica,
            repository: path,
            backups: u32::try_from(listed.len()).unwrap_or(u32::MAX),
            newest: listed.pop().map(Into::into),
            error,
        }
    }

    async fn record_for_cluster(
        &self,
        author: &Author,
        store: &str,
        report: BackupReport,
    ) -> Result<(), Status> {
        self.write(
            author,
            Write::RecordClusterBackup {
                store: store.to_owned(),
                report,
            },
            "",
        )
        .await
    }

    /// Stores a new or changed store, after verifying that a restore could read from it.
    async fn save_store(
        &self,
        author: &Author,
        change: StoreChange,
        store: &BackupStore,
        request_id: &str,
    ) -> Result<(), Status> {
        change.check(&self.handle.view()).map_err(refusal_status)?;
        let repository = store.repository(CLUSTER_REPOSITORY);
        if store.read_only || matches!(change, StoreChange::Update(_)) {
            // This fails unless the store is already there, so that the next job creates nothing.
            self.backups_in(repository.clone()).await?;
        }
        self.on_repository((repository, ""), Action::Init(v1::NoParameters {}))
            .await?;
        self.write(author, Write::ChangeBackupStore(change), request_id)
            .await
    }
}

#[tonic::async_trait]
impl Backups for VolumesService {
    async fn list_stores(&self, _: Request<v1::ListStoresRequest>) -> RpcResult<v1::ListStoresResponse> {
        let stores = self
            .handle
            .view()
            .backup_stores()
            .map(|store| store.redacted().into())
            .collect();
        Ok(Response::new(v1::ListStoresResponse { stores }))
    }

    async fn create_store(
        &self,
        request: Request<v1::CreateStoreRequest>,
    ) -> RpcResult<v1::CreateStoreResponse> {
        let author = &Author::of(&request)?;
        let v1::CreateStoreRequest { store, request_id } = request.into_inner();
        let store = BackupStore::try_from(store.unwrap_or_default())?;
        let existing = self.handle.view().backup_store(&store.name).cloned();
        let is_retry = existing.is_some_and(|old| {
            BackupStore {
                meta: old.meta,
                ..store.clone()
            } == *old
        });
        if !is_retry {
            self.save_store(author, StoreChange::Create(store.clone()), &store, &request_id)
                .await?;
        }
        Ok(Response::new(v1::CreateStoreResponse {}))
    }

    async fn update_store(
        &self,
        request: Request<v1::UpdateStoreRequest>,
    ) -> RpcResult<v1::UpdateStoreResponse> {
        let author = &Author::of(&request)?;
        let v1::UpdateStoreRequest {
            name,
            location,
            request_id,
        } = request.into_inner();
        let old =
            Arc::clone(backups::check_store_exists(&self.handle.view(), &name).map_err(refusal_status)?);
        let mut location = StoreLocation::try_from(location.unwrap_or_default())?;
        if let (StoreLocation::S3(new), StoreLocation::S3(old)) = (&mut location, &old.location)
            && new.secret_key.0.is_empty()
        {
            new.secret_key = old.secret_key.clone();
        }
        let store = BackupStore {
            location,
            ..BackupStore::clone(&old)
        };
        self.save_store(author, StoreChange::Update(store.clone()), &store, &request_id)
            .await?;
        Ok(Response::new(v1::UpdateStoreResponse {}))
    }

    async fn remove_store(
        &self,
        request: Request<v1::RemoveStoreRequest>,
    ) -> RpcResult<v1::RemoveStoreResponse> {
        let author = &Author::of(&request)?;
        let v1::RemoveStoreRequest { name, request_id } = request.into_inner();
        self.write(
            author,
            Write::ChangeBackupStore(StoreChange::Remove { name }),
            &request_id,
        )
        .await?;
        Ok(Response::new(v1::RemoveStoreResponse {}))
    }

    async fn get_repository(&self, request: Request<v1::RepositoryRef>) -> RpcResult<v1::Repository> {
        let named = self.resolve_repository(request.get_ref())?;
        let mut repository = named.store.repository(&named.path());
        repository.location = named.store.redacted().location;
        Ok(Response::new(repository.into()))
    }

    async fn list_backups(&self, request: Request<v1::RepositoryRef>) -> RpcResult<v1::ListBackupsResponse> {
        let scope = CallScope::of(&request);
        let volume = &request.get_ref().volume;
        if scope
            .rights()
            .is_some_and(|rights| volume.is_empty() || !volume_filter(&self.handle.view(), rights)(volume))
        {
            let message = "expected a volume of your stacks";
            return Err(refusal_status(Rejection::new(RejectionCode::Forbidden, message)));
        }
        let named = self.resolve_repository(request.get_ref())?;
        let backups = self.backups_in(named.store.repository(&named.path())).await?;
        let view = self.handle.view();
        let history = match &named.volume {
            Some(source) => History::of_volume(&view, (&source.name, source.replica), None, &backups),
            None => History::of_cluster(&view),
        };
        let ids = |relation| {
            backups
                .iter()
                .filter(|it| history.relation(it) == relation)
                .map(|it| it.id.clone())
                .collect()
        };
        Ok(Response::new(v1::ListBackupsResponse {
            foreign: ids(Relation::Foreign),
            inherited: ids(Relation::Inherited),
            backups: backups.into_iter().map(Into::into).collect(),
        }))
    }

    async fn list_stored_volumes(
        &self,
        request: Request<v1::ListStoredVolumesRequest>,
    ) -> RpcResult<v1::ListStoredVolumesResponse> {
        let name = request.into_inner().store;
        let store =
            Arc::clone(backups::store_or_only(&self.handle.view(), name.as_deref()).map_err(refusal_status)?);
        let volumes = self.stored_volumes(&store).await?;
        Ok(Response::new(v1::ListStoredVolumesResponse { volumes }))
    }

    async fn pin_backup(&self, request: Request<v1::PinBackupRequest>) -> RpcResult<v1::Backup> {
        self.set_pinned(request.into_inner(), true).await
    }

    async fn unpin_backup(&self, request: Request<v1::PinBackupRequest>) -> RpcResult<v1::Backup> {
        self.set_pinned(request.into_inner(), false).await
    }

    async fn check_backups(
        &self,
        request: Request<v1::CheckBackupsRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        let v1::CheckBackupsRequest {
            repository,
            read_all,
            request_id,
        } = request.into_inner();
        let NamedRepository { store, volume } = self.resolve_repository(&repository.unwrap_or_default())?;
        let Some(BackupSource { name, replica, .. }) = volume else {
            let percent = if read_all { 100 } else { CHECK_PERCENT.into() };
            let _guard = self.cluster_lock.lock().await;
            let result = self
                .on_repository((store.repository(CLUSTER_REPOSITORY), ""), Action::Check(percent))
                .await;
            let error = result.as_ref().err().map(|error| error_details(error).message);
            self.record_for_cluster(
                author,
                &store.name,
                BackupReport::Checked(error.unwrap_or_default()),
            )
            .await?;
            result?;
            return Ok(Response::new(v1::StartedOperations::default()));
        };
        self.start(
            author,
            OperationRequest::Check {
                name,
                replica,
                store: store.name.clone(),
                read_all,
            },
            &request_id,
        )
        .await
    }

    async fn remove_backup(
        &self,
        request: Request<v1::RemoveBackupRequest>,
    ) -> RpcResult<v1::StartedOperations> {
        let author = &Author::of(&request)?;
        let v1::RemoveBackupRequest {
            repository,
            backup,
            request_id,
        } = request.into_inner();
        let named = self.resolve_repository(&repository.unwrap_or_default())?;
        let store = named.store.name.clone();
        let repository = named.store.repository(&named.path());
        let backup = self.changeable_backup(&named, &backup).await?;
        if backup.pinned {
            let details = Details::new(ErrorCode::InUse, format!("backup {:.8} is pinned", backup.id));
            return Err(status(details.with_hint("run `shoal backup unpin` first")));
        }
        let Some(BackupSource { name, replica, .. }) = named.volume else {
            let _guard = self.cluster_lock.lock().await;
            let removed = self
                .on_repository(
                    (repository.clone(), &backup.id),
                    Action::Remove(v1::NoParameters {}),
                )
                .await?;
            let listed = self.backups_in(repository).await?;
            let newest = History::of_cluster(&self.handle.view()).newest(&listed).cloned();
            self.record_for_cluster(author, &store, BackupReport::Removed(newest))
                .await?;
            return Ok(Response::new(v1::StartedOperations {
                warnings: removed.warnings,
                ..v1::StartedOperations::default()
            }));
        };
        self.start(
            author,
            OperationRequest::RemoveBackup {
                name,
                replica,
                store,
                backup,
            },
            &request_id,
        )
        .await
    }
}
