//! The handler of `Bootstrap.Restore`.

use super::{BootstrapService, availability, invalid, run_to_end};
use crate::roles::{BackupSource, RestoreSpec};
use futures::StreamExt as _;
use hyper::body::Bytes;
use shoal_api::convert::Malformed;
use shoal_api::v1::{self, restore_cluster_request::Part};
use shoal_core::model::{StoreLocation, WallTime};
use shoal_core::request::validate::backup::check_location;
use shoal_manager::restore::BackupChoice;
use std::io;
use std::sync::Arc;
use tokio_util::io::{StreamReader, SyncIoBridge};
use tonic::{Status, Streaming};

impl BootstrapService {
    pub(super) async fn restore_cluster(
        &self,
        mut parts: Streaming<v1::RestoreClusterRequest>,
    ) -> Result<v1::RestoreClusterResponse, Status> {
        let Some(Part::Options(options)) = parts.message().await?.and_then(|first| first.part) else {
            return Err(Malformed::new("options", "must be the first message").into());
        };
        let addresses = self
            .parse_addresses(
                &options.listen_address,
                &options.advertise_address,
                &options.data_path_address,
            )
            .await?;
        let spec = RestoreSpec {
            availability: availability(options.availability()),
            password: options.password.unwrap_or_default().into(),
            listen: addresses.listen,
            advertise: addresses.advertise,
            data_path: addresses.data_path,
            as_new_cluster: options.as_new_cluster,
            external_cas: options.external_cas.into_iter().map(Into::into).collect(),
        };
        let source = match options.store.map(StoreLocation::try_from).transpose()? {
            None => BackupSource::File(Box::new(SyncIoBridge::new(StreamReader::new(parts.map(data))))),
            Some(location) => {
                if let Some(fault) = check_location(&location).first() {
                    return Err(invalid(&fault.field, &fault.message));
                }
                let choice = BackupChoice {
                    id_prefix: options.backup,
                    not_after: options.at.map(WallTime),
                };
                BackupSource::Store(location, choice)
            }
        };
        let roles = Arc::clone(&self.roles);
        let restored = run_to_end(async move { roles.restore(source, spec).await }).await?;
        self.roles.wait_until_listed().await;
        Ok(v1::RestoreClusterResponse {
            cluster_id: restored.membership.cluster.to_string(),
            node_id: restored.membership.node.to_string(),
            epoch: restored.epoch,
            backup_time: restored.backup_time.0,
            summary: Some(v1::ClusterBackupSummary {
                images: u32::try_from(restored.images).unwrap_or(u32::MAX),
                warnings: restored.warnings,
            }),
        })
    }
}

fn data(message: Result<v1::RestoreClusterRequest, Status>) -> io::Result<Bytes> {
    match message.map_err(io::Error::other)?.part {
        Some(Part::Data(data)) => Ok(data.into()),
        Some(Part::Options(_)) | None => Err(io::Error::other("expected data after the options")),
    }
}
