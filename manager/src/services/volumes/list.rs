//! Lists the volumes of all nodes, with their users, backups and sizes.

use crate::{access::CallScope, leader::volumes::jobs::NodeJobs};
use futures::{StreamExt as _, stream};
use shoal_api::v1::{self, VolumeState, data_job::Action};
use shoal_core::{
    data::volumes::{backups, identity, usage},
    model::{NodeId, NodeState},
    report::verdict,
    store::{StoreView, user_scope},
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep;

/// How long to wait for all nodes to measure their volumes.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of nodes that are asked at once. Each has to open a connection.
const CONCURRENCY: usize = 32;

/// Returns the volumes that the caller may see.
pub(super) fn visible(scope: &CallScope, view: &StoreView) -> Vec<v1::VolumeSummary> {
    let mut rows = summaries(view);
    if let Some(rights) = scope.rights() {
        let has_volume = user_scope::volume_filter(view, rights);
        let own = scope.view(view.clone());
        rows.retain(|row| has_volume(&row.name));
        rows.iter_mut()
            .for_each(|row| row.users.retain(|name| own.service_by_name(name).is_some()));
    }
    rows
}

/// Returns the volumes that nodes report, and the recorded ones that no longer exist.
pub(super) fn summaries(view: &StoreView) -> Vec<v1::VolumeSummary> {
    let mut rows: BTreeMap<(String, NodeId), v1::VolumeSummary> = BTreeMap::new();
    for node in view.nodes() {
        for name in usage::on_node(view, node) {
            let state = match node.status.state {
                NodeState::Ready if identity::is_missing(node, &name) => VolumeState::Missing,
                NodeState::Ready => VolumeState::Available,
                NodeState::Unknown | NodeState::Down => VolumeState::Unreachable,
            };
            let mut row = summary(&name, &node.id, node.name(), state);
            row.data = identity::of(node, &name)
                .map(ToString::to_string)
                .unwrap_or_default();
            rows.insert((name, node.id.clone()), row);
        }
    }
    add_mirrors(view, &mut rows);
    for volume in view.cluster_volumes() {
        for (number, replica) in &volume.replicas {
            let removed = || {
                summary(
                    &volume.name,
                    &replica.node,
                    &replica.hostname,
                    VolumeState::Removed,
                )
            };
            let row = rows
                .entry((volume.name.clone(), replica.node.clone()))
                .or_insert_with(removed);
            (row.replica, row.backup) = (*number, Some(replica.backup.clone().into()));
            row.backup_verdict = Some(verdict::of_backup(&replica.backup).into());
            if row.data.is_empty() {
                row.data = replica.data.as_ref().map(ToString::to_string).unwrap_or_default();
            }
        }
    }
    let mut edit = |name: &str, node: &NodeId, change: &dyn Fn(&mut v1::VolumeSummary)| {
        rows.get_mut(&(name.to_owned(), node.clone())).map(change);
    };
    for user in usage::users(view) {
        for name in &user.volumes {
            edit(name, &user.node, &|row| {
                row.users.push(user.service.spec.name.clone());
            });
        }
    }
    for (node, policies) in backups::policies(view) {
        for (name, policy) in policies {
            edit(&name, &node, &|row| row.policy = Some(policy.clone().into()));
        }
    }
    for operation in view
        .volume_operations()
        .filter(|operation| !operation.is_finished())
    {
        for volume in &operation.volumes {
            let node = volume.source.as_ref().unwrap_or(&operation.node);
            edit(&volume.name, node, &|row| {
                row.set_operation(operation.kind.into());
            });
        }
    }
    let mut rows: Vec<_> = rows.into_values().collect();
    rows.sort_by(|a, b| (&a.name, &a.hostname).cmp(&(&b.name, &b.hostname)));
    for row in &mut rows {
        row.users.sort();
        row.users.dedup();
    }
    rows
}

fn add_mirrors(view: &StoreView, rows: &mut BTreeMap<(String, NodeId), v1::VolumeSummary>) {
    for (name, it) in shoal_core::data::mirror::all(view) {
        let node = &it.primary.node;
        let unreported = || {
            summary(
                name,
                node,
                shoal_core::data::mirror::status::host(view, node),
                VolumeState::Missing,
            )
        };
        rows.entry((name.clone(), node.clone()))
            .or_insert_with(unreported)
            .mirror = Some(crate::leader::mirrors::summary(view, name, it));
    }
}

fn summary(name: &str, node: &NodeId, hostname: &str, state: VolumeState) -> v1::VolumeSummary {
    v1::VolumeSummary {
        name: name.to_owned(),
        node: node.to_string(),
        hostname: hostname.to_owned(),
        state: state.into(),
        backup_verdict: Some(verdict::of_backup(&Default::default()).into()),
        ..v1::VolumeSummary::default()
    }
}

/// Adds the sizes that the nodes report in time.
pub(super) async fn add_sizes(jobs: &NodeJobs, rows: &mut [v1::VolumeSummary]) {
    let mut by_node: BTreeMap<String, Vec<v1::DataJobVolume>> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.state() == VolumeState::Available) {
        let volume = v1::DataJobVolume {
            name: row.name.clone(),
            ..v1::DataJobVolume::default()
        };
        by_node.entry(row.node.clone()).or_default().push(volume);
    }
    let measure = async |(node, volumes): (String, Vec<v1::DataJobVolume>)| {
        let job = v1::DataJob {
            volumes,
            action: Some(Action::Measure(v1::NoParameters {})),
            ..v1::DataJob::default()
        };
        let sizes = jobs.run(&node.parse().ok()?, job).await.ok()?.sizes;
        Some((node, sizes))
    };
    let measured = stream::iter(by_node).map(measure).buffer_unordered(CONCURRENCY);
    let measured = measured
        .take_until(sleep(MEASURE_TIMEOUT))
        .filter_map(std::future::ready);
    let sizes: BTreeMap<_, _> = measured.collect().await;
    for row in rows {
        row.size = sizes
            .get(&row.node)
            .and_then(|sizes| sizes.get(&row.name))
            .copied();
    }
}
