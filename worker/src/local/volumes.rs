//! `volume create`, `inspect`, `ls`, `rm` and `prune` for the volumes of this node.
//!
//! Called on the local socket. A volume that a container uses is never removed, and one that the cluster needs is
//! never pruned.

use super::{LocalService, error_status};
use crate::clock;
use crate::data::trash::{Deletion, Fate, Trash};
use crate::tasks::assignment::AssignedTask;
use shoal_agent_runtime::plugins::{PluginError, plugin_name};
use shoal_agent_runtime::volumes::{Volume, VolumeError, VolumeSpec};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use shoal_core::error_chain;
use shoal_core::model::{MountSource, VolumeSlot, service_of_container};
use std::collections::{BTreeMap, BTreeSet};
use tonic::Status;

/// Docker's label for a volume that was created without a name.
const ANONYMOUS_LABEL: &str = "com.docker.volume.anonymous";

impl LocalService {
    pub(super) async fn create_volume(
        &self,
        request: v1::VolumeCreateRequest,
    ) -> Result<v1::VolumeCreateResponse, Status> {
        let mut spec = VolumeSpec {
            driver: request.driver,
            options: request.options.into_iter().collect(),
            labels: request.labels.into_iter().collect(),
            seed: None,
            is_project: false,
        };
        if let Some(error) = shoal_core::request::limits::volume(&spec.labels, &spec.options) {
            return Err(status(
                Details::new(ErrorCode::Invalid, error.message).with_field(error.field),
            ));
        }
        let mut name = request.name;
        if name.is_empty() {
            name = hex::encode(rand::random::<[u8; 32]>());
            spec.labels.insert(ANONYMOUS_LABEL.to_owned(), String::new());
        }
        self.check_not_vanished(&name).await?;
        let volume = self.runtime.volumes().ensure(&name, spec.clone()).await;
        let volume = volume.map_err(|error| to_status(&error))?;
        Ok(v1::VolumeCreateResponse {
            warnings: spec.differences(&volume),
            volume: Some(volume_to_proto(volume, &self.users().await?)),
        })
    }

    pub(super) async fn inspect_volume(
        &self,
        request: &v1::VolumeInspectRequest,
    ) -> Result<v1::VolumeInspectResponse, Status> {
        let volume = self.runtime.volumes().inspect(&request.name).await;
        let volume = volume.map_err(|error| to_status(&error))?;
        Ok(v1::VolumeInspectResponse {
            volume: Some(volume_to_proto(volume, &self.users().await?)),
        })
    }

    pub(super) async fn list_volumes(&self) -> Result<v1::VolumeListResponse, Status> {
        let users = self.users().await?;
        let listed = self.runtime.volumes().list().await;
        let listed = listed.map_err(|error| to_status(&error))?;
        let trash = Trash::new(&self.runtime);
        let volumes = listed.into_iter().map(|volume| v1::Volume {
            is_recoverable: trash.obstacle(&volume).is_none(),
            ..volume_to_proto(volume, &users)
        });
        Ok(v1::VolumeListResponse {
            volumes: volumes.collect(),
        })
    }

    /// Removes unused volumes. One that cannot be removed, or that comes into use meanwhile, is skipped.
    pub(super) async fn prune_volumes(
        &self,
        request: &v1::VolumePruneRequest,
    ) -> Result<v1::VolumePruneResponse, Status> {
        let mut pruned = v1::VolumePruneResponse::default();
        let mut unused = self.list_volumes().await?.volumes;
        unused.retain(|volume| volume.users.is_empty() && should_prune(request, volume));
        let names = unused.iter().map(|volume| volume.name.clone()).collect();
        let needed: BTreeSet<_> = self
            .needed_volumes(names)
            .await?
            .into_iter()
            .map(|need| need.name)
            .collect();
        unused.retain(|volume| !needed.contains(&volume.name));
        let (deletion, mut outcome) = self.begin_deletion(Deletion::default()).await;
        for volume in unused {
            let volumes = self.runtime.volumes();
            let bytes = volumes.disk_usage(&volume.name).await.unwrap_or_default();
            let users = self.users().await?.remove(&volume.name).unwrap_or_default();
            match self.remove_even_if_kept(&volume.name, users, deletion).await {
                Ok(fate) => {
                    // The space of a volume in the trash is not free yet.
                    pruned.reclaimed_bytes += if fate == Fate::Gone { bytes } else { 0 };
                    add_fate(&mut outcome, &volume.name, fate);
                    pruned.removed.push(volume.name);
                }
                Err(error) => tracing::warn!(
                    volume = volume.name,
                    error = error_chain(&error),
                    "cannot remove an unused volume"
                ),
            }
        }
        pruned.deletion = Some(outcome);
        Ok(pruned)
    }

    pub(super) async fn remove_volume(
        &self,
        request: &v1::VolumeRemoveRequest,
    ) -> Result<v1::VolumeRemoveResponse, Status> {
        self.check_not_vanished(&request.name).await?;
        let found = self.runtime.volumes().inspect(&request.name).await;
        let is_absent = matches!(
            found,
            Err(VolumeError::NotFound { .. } | VolumeError::Name { .. })
        );
        let mut users = self.users().await?.remove(&request.name).unwrap_or_default();
        if users.is_empty() && !is_absent {
            self.check_volume_removal(&request.name).await?;
            // A task may have arrived during the call to the manager.
            users = self.users().await?.remove(&request.name).unwrap_or_default();
        }
        let requested = Deletion {
            force: request.force,
            now: request.now,
        };
        let (deletion, mut outcome) = self.begin_deletion(requested).await;
        if users.is_empty() && request.now {
            outcome.purged = self.purge(&request.name).await?;
        }
        match self.remove_even_if_kept(&request.name, users, deletion).await {
            Ok(fate) => add_fate(&mut outcome, &request.name, fate),
            Err(VolumeError::NotFound { .. }) if request.force || !outcome.purged.is_empty() => {}
            Err(error) => return Err(to_status(&error)),
        }
        Ok(v1::VolumeRemoveResponse {
            deletion: Some(outcome),
        })
    }

    /// Returns how to delete volumes under the cluster's settings, and the start of the report.
    async fn begin_deletion(&self, requested: Deletion) -> (Deletion, v1::Deletion) {
        let period = self.trash_period().await;
        let deletion = Deletion {
            now: requested.now || period.is_zero(),
            ..requested
        };
        let outcome = v1::Deletion {
            period_ns: u64::try_from(period.as_nanos()).unwrap_or(u64::MAX),
            ..v1::Deletion::default()
        };
        (deletion, outcome)
    }

    pub(super) async fn keep_volume(
        &self,
        request: &v1::VolumeKeepRequest,
    ) -> Result<v1::VolumeKeepResponse, Status> {
        let marked = self.runtime.volumes().set_kept(&request.name, request.keep).await;
        marked.map_err(|error| to_status(&error))?;
        Ok(v1::VolumeKeepResponse {})
    }

    async fn remove_even_if_kept(
        &self,
        name: &str,
        users: Vec<String>,
        deletion: Deletion,
    ) -> Result<Fate, VolumeError> {
        if self
            .worker
            .borrow()
            .as_ref()
            .is_some_and(|worker| worker.storage.data_jobs.uses(name))
        {
            return Err(VolumeError::Copying {
                name: name.to_owned(),
            });
        }
        if !users.is_empty() && self.runtime.volumes().directory(name).exists() {
            return Err(VolumeError::InUse {
                name: name.to_owned(),
                containers: users,
            });
        }
        self.runtime.volumes().set_kept(name, false).await?;
        Trash::new(&self.runtime).delete(name, deletion).await
    }

    /// Returns the users of each volume: unfinished tasks that mount it by name, with or without a container,
    /// and containers whose image declares it.
    async fn users(&self) -> Result<BTreeMap<String, Vec<String>>, Status> {
        let containers = self.runtime.volume_users().await;
        let containers = containers.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let mut users: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for posted in posted.iter().filter(|posted| !posted.report.state.is_terminal()) {
            for volume in named_volumes(&posted.task) {
                users.entry(volume).or_default().insert(posted.task.name());
            }
        }
        for (volume, containers) in containers {
            let names = containers.iter().map(|container| {
                let of_task = posted.iter().find(|posted| posted.container == *container);
                of_task.map_or_else(|| container.to_string(), |posted| posted.task.name())
            });
            users.entry(volume).or_default().extend(names);
        }
        let lists = users
            .into_iter()
            .map(|(volume, users)| (volume, Vec::from_iter(users)));
        Ok(lists.collect())
    }
}

fn add_fate(outcome: &mut v1::Deletion, name: &str, fate: Fate) {
    match fate {
        Fate::Kept => outcome.kept.push(name.to_owned()),
        Fate::Lost(reason) => drop(outcome.lost.insert(name.to_owned(), reason.to_owned())),
        Fate::Gone => {}
    }
}

fn named_volumes(task: &AssignedTask) -> impl Iterator<Item = String> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, .. } => name.clone(),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    })
}

fn volume_to_proto(volume: Volume, users: &BTreeMap<String, Vec<String>>) -> v1::Volume {
    let users = users.get(&volume.name).cloned().unwrap_or_default();
    v1::Volume {
        containers: u32::try_from(users.len()).unwrap_or(u32::MAX),
        anonymous: is_anonymous(&volume),
        path: volume.mountpoint.display().to_string(),
        created_at: clock::parse_wall(&volume.created_at).0,
        global: volume.scope == "global",
        is_recoverable: false,
        name: volume.name,
        driver: volume.driver,
        labels: volume.labels.into_iter().collect(),
        options: volume.options.into_iter().collect(),
        users,
    }
}

pub(super) fn to_status(error: &VolumeError) -> Status {
    let code = match error {
        VolumeError::Name { .. } | VolumeError::Options { .. } => ErrorCode::Invalid,
        VolumeError::Plugin {
            source: PluginError::NotFound { .. } | PluginError::NotVolumeDriver { .. },
            ..
        } => ErrorCode::Invalid,
        VolumeError::NotFound { .. } => ErrorCode::NotFound,
        VolumeError::InUse { .. } | VolumeError::Copying { .. } | VolumeError::OtherDriver { .. } => {
            ErrorCode::InUse
        }
        _ => ErrorCode::Internal,
    };
    error_status(code, error)
}

/// Returns whether the request selects this volume. As in Docker, only anonymous volumes are pruned unless
/// `all` is set, and never a plugin's, which other nodes may use.
fn should_prune(request: &v1::VolumePruneRequest, volume: &v1::Volume) -> bool {
    let has = |filter: &String| match filter.split_once('=') {
        Some((key, value)) => volume.labels.get(key).is_some_and(|actual| actual == value),
        None => volume.labels.contains_key(filter),
    };
    (request.all || volume.anonymous)
        && plugin_name(&volume.driver).is_none()
        && !request.except.contains(&volume.name)
        && request.labels.iter().all(has)
        && !request.without_labels.iter().any(has)
}

/// Returns whether a volume is anonymous: it has Docker's label for that, or a name that a user would not choose by accident.
pub(crate) fn is_anonymous(volume: &Volume) -> bool {
    is_of_container(&volume.name)
        || volume.labels.contains_key(ANONYMOUS_LABEL)
        || VolumeSlot::of_volume(&volume.name).is_some()
}

/// Returns whether a volume's name is `<container ID>-<suffix>`.
pub(crate) fn is_of_container(name: &str) -> bool {
    let is_container =
        |id: &str| crate::tasks::name::parse_container_id(id).is_some() || service_of_container(id).is_some();
    name.rsplit_once('-')
        .is_some_and(|(container, _)| is_container(container))
        || shoal_core::model::kept_files::service_of_volume(name).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prunes_only_selected_volumes() {
        let volume = |anonymous, label: &str| v1::Volume {
            anonymous,
            labels: [(label.to_owned(), "1".to_owned())].into(),
            ..v1::Volume::default()
        };
        let check = |(all, with, without): (bool, &str, &str), expect: [bool; 2]| {
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let request = v1::VolumePruneRequest {
                all,
                labels: words(with),
                without_labels: words(without),
                except: Vec::new(),
            };
            let pruned =
                [volume(true, "a"), volume(false, "b")].map(|volume| should_prune(&request, &volume));
            assert_eq!(pruned, expect, "{request:?}");
        };
        check((false, "", ""), [true, false]);
        check((true, "", ""), [true, true]);
        check((true, "b", ""), [false, true]);
        check((true, "b=2", ""), [false, false]);
        check((true, "", "a"), [false, true]);
    }
}
