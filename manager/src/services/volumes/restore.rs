//! Starts restores and recoveries: lists the repositories, and has `history` select the backups.

use super::{RpcResult, VolumesService, refusal_status};
use crate::services::author::Author;
use shoal_api::{
    convert::{Details, Malformed, status},
    v1::{self, ErrorCode},
};
use shoal_core::{
    data::volumes::{
        backups::{self, BackupSource, LostGroup},
        history::{self, BackupQuery, Candidates, History},
    },
    model::{Backup, NodeId, WallTime},
    request::{OperationRequest, RestoredVolume},
};
use tonic::Status;

impl VolumesService {
    pub(super) async fn restore(
        &self,
        author: &Author,
        request: v1::RestoreVolumesRequest,
    ) -> RpcResult<v1::StartedOperations> {
        if request.names.len() != 1 && (request.new_name.is_some() || request.path.is_some()) {
            return Err(Malformed::new(
                "names",
                "expected one volume, since a new name or a path is given",
            )
            .into());
        }
        let path = request.path.as_deref().map(backups::parse_restored_path);
        let path = path.transpose().map_err(refusal_status)?.unwrap_or_default();
        let mut listed = Vec::new();
        for name in &request.names {
            listed.push(
                self.candidates((name, request.replica), request.store.as_deref(), None)
                    .await?,
            );
        }
        let query = BackupQuery {
            id: &request.backup,
            at: request.at.map(WallTime),
            mix_instants: request.mix_instants,
            is_recovery: false,
        };
        let (mut volumes, mut warnings) = select(listed, query)?;
        if request.new_name.is_none() && path.is_empty() && !request.mix_instants {
            self.add_companions(&mut volumes, request.store.as_deref(), &mut warnings)
                .await?;
        }
        for volume in &mut volumes {
            volume.path.clone_from(&path);
            if let Some(name) = &request.new_name {
                (volume.name, volume.replica) = (name.clone(), None);
            }
        }
        let to = request.node;
        let mut started = self
            .start(
                author,
                OperationRequest::Restore { volumes, to },
                &request.request_id,
            )
            .await?;
        started.get_mut().warnings = warnings;
        Ok(started)
    }

    /// Adds the volumes that were backed up together with the selected backups. A database must not get old files with a new log.
    async fn add_companions(
        &self,
        volumes: &mut Vec<RestoredVolume>,
        store: Option<&str>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Status> {
        let named = volumes
            .iter()
            .filter_map(|volume| Some((volume.name.as_str(), volume.replica?)));
        let companions = backups::companions(&self.handle.view(), &named.collect());
        let selected = volumes.iter().filter_map(|volume| volume.backup.as_ref());
        let instants = Vec::from_iter(selected.map(|(_, _, backup)| (backup.generation, backup.time)));
        for (name, replica) in companions {
            let (source, listed) = self.candidates((&name, Some(replica)), store, None).await?;
            let mut intact = listed.backups.iter().filter(|backup| backup.damage.is_empty());
            let Some(backup) = intact.find(|backup| instants.contains(&(backup.generation, backup.time)))
            else {
                warnings.push(format!(
                    "{name} has no backup from the same instant, so it keeps its present files"
                ));
                continue;
            };
            warnings.push(format!("{name} is restored too, because it was backed up at the same instant; --mix-instants restores only the named volumes"));
            volumes.push(with_backup(&source, &listed, backup.clone()));
        }
        Ok(())
    }

    /// Starts the restore of a lost node's volumes, and returns the operation's id.
    pub(super) async fn recover(
        &self,
        author: &Author,
        group: &LostGroup,
        request: &v1::RecoverVolumesRequest,
        warnings: &mut Vec<String>,
    ) -> Result<String, Status> {
        let at = request.at.map(WallTime);
        let mut listed = Vec::new();
        let mut empty = Vec::new();
        for (name, replica) in &group.volumes {
            let found = match replica {
                Some(_) => Some(self.recovery_candidates((name, *replica), &group.node).await?),
                None => None,
            };
            // If there are backups but none fits, the selection explains why.
            match found
                .filter(|(_, it)| it.is_recoverable(at) || !(it.backups.is_empty() || request.allow_empty))
            {
                Some(found) => listed.push(found),
                None => empty.push(without_backup(name, *replica)),
            }
        }
        check_empty(group, &empty, request.allow_empty)?;
        let query = BackupQuery {
            id: "",
            at,
            mix_instants: request.mix_instants,
            is_recovery: true,
        };
        let (mut volumes, of_selection) = select(listed, query)?;
        volumes.append(&mut empty);
        for volume in &mut volumes {
            volume.source = Some(group.node.clone());
        }
        let part = format!("{}{:?}", group.node, group.volumes.keys().next());
        let to = request.to.clone();
        let id = self
            .start_part(
                author,
                OperationRequest::Restore { volumes, to },
                &request.request_id,
                &part,
            )
            .await?;
        warnings.extend(of_selection);
        Ok(id)
    }

    /// Lists the store that the replica was last backed up to or restored from.
    async fn recovery_candidates(
        &self,
        replica: (&str, Option<u32>),
        node: &NodeId,
    ) -> Result<(BackupSource, Candidates), Status> {
        let (source, listed) = self.candidates(replica, None, Some(node)).await?;
        let store = listed
            .history
            .restore_point(&listed.backups)
            .map(|point| point.store.clone());
        match store.filter(|it| *it != source.store.name && self.handle.view().backup_store(it).is_some()) {
            Some(store) => self.candidates(replica, Some(&store), Some(node)).await,
            None => Ok((source, listed)),
        }
    }

    async fn candidates(
        &self,
        (name, replica): (&str, Option<u32>),
        store: Option<&str>,
        node: Option<&NodeId>,
    ) -> Result<(BackupSource, Candidates), Status> {
        let source = backups::source(&self.handle.view(), name, replica, store).map_err(refusal_status)?;
        let backups = self.backups_in(source.store.repository(&source.path())).await?;
        let candidates = Candidates {
            subject: format!("volume {name} in store {}", source.store.name),
            history: History::of_volume(&self.handle.view(), (name, source.replica), node, &backups),
            backups,
            is_read_only: source.store.read_only,
        };
        Ok((source, candidates))
    }
}

/// Returns the volumes with their backups, and the selection's warnings.
fn select(
    listed: Vec<(BackupSource, Candidates)>,
    query: BackupQuery<'_>,
) -> Result<(Vec<RestoredVolume>, Vec<String>), Status> {
    let (sources, candidates): (Vec<_>, Vec<_>) = listed.into_iter().unzip();
    let selection = history::select(&candidates, query).map_err(refusal_status)?;
    let volumes = sources
        .into_iter()
        .zip(candidates)
        .zip(selection.backups)
        .map(|((source, listed), backup)| with_backup(&source, &listed, backup));
    Ok((volumes.collect(), selection.warnings))
}

fn with_backup(source: &BackupSource, listed: &Candidates, backup: Backup) -> RestoredVolume {
    RestoredVolume {
        backup: Some((source.store.name.clone(), source.path(), backup)),
        supersedes: history::highest_generation(&listed.backups),
        ..without_backup(&source.name, Some(source.replica))
    }
}

fn without_backup(name: &str, replica: Option<u32>) -> RestoredVolume {
    RestoredVolume {
        name: name.to_owned(),
        replica,
        source: None,
        backup: None,
        path: String::new(),
        supersedes: 0,
    }
}

/// Rejects a recovery that would start a task with an empty volume, unless the user allows it.
fn check_empty(group: &LostGroup, empty: &[RestoredVolume], allow_empty: bool) -> Result<(), Status> {
    let (message, hint) = if empty.len() == group.volumes.len() {
        let host = &group.hostname;
        (
            "there is no backup".to_owned(),
            format!("bring the node back, or remove it (shoal node rm {host}) to start with an empty volume"),
        )
    } else if empty.is_empty() || allow_empty {
        return Ok(());
    } else {
        let names = Vec::from_iter(empty.iter().map(|volume| volume.name.as_str())).join(", ");
        (
            format!("there is no backup of {names}"),
            "--allow-empty restores the others anyway".to_owned(),
        )
    };
    Err(status(Details::new(ErrorCode::NotFound, message).with_hint(hint)))
}
