//! Decides whether an edited folder replaces the files of its volume.
//!
//! It does if no task has changed the volume since it was seeded. Otherwise the volume holds data, and the edit is reported as
//! an omission. The node applies the same rule when it creates a container, so a deploy verifies the result afterwards.

use super::{running_containers, tree::Fingerprint};
use crate::{commands::node::list_nodes, connect::Connection, progress::Omissions, response::rpc_error};
use anyhow::Result;
use shoal_api::v1::{self, ProjectVolumeInspectResponse as VolumeState};
use shoal_core::model::{ContainerSpec, MountSource, Node, NodeState};
use std::collections::BTreeMap;

/// The digest of a folder without files.
const EMPTY_DIGEST: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// How one node's copy of a volume relates to the local folder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The volume was seeded from this folder as it is now.
    Seeded,
    /// The folder has changed, and replacing the volume's files loses nothing.
    Replaceable,
    /// The volume holds data, and the folder has nothing new.
    Data,
    /// The folder's changes cannot be applied, for this reason.
    Blocked(&'static str),
}

/// The seed of each volume of a stack, by volume name.
#[derive(Debug, Default)]
pub(crate) struct Seeds(Option<BTreeMap<String, String>>);

impl Seeds {
    pub(super) fn of<'a>(containers: impl Iterator<Item = &'a ContainerSpec>) -> Self {
        let mounts = containers.flat_map(|container| &container.mounts);
        let seeds = mounts.filter_map(|mount| match &mount.source {
            MountSource::Volume { name, .. } => Some((name.clone()?, mount.source.seed()?.to_owned())),
            _ => None,
        });
        Self(Some(seeds.collect()))
    }

    pub(crate) async fn of_stack(connection: &Connection, stack: &str) -> Result<Self> {
        Ok(Self::of(running_containers(connection, stack).await?.values()))
    }

    /// Reports the volumes whose seed has changed since `self`, and that a task changed before their files were replaced.
    /// After a failure it checks all volumes, since a service may have been rolled back to its earlier seed.
    pub(crate) async fn verify_replacements(
        self,
        connection: &Connection,
        stack: &str,
        has_failed: bool,
    ) -> Omissions {
        let mut omissions = Omissions::default();
        let verify = async {
            let Some(before) = self.0 else { return Ok(()) };
            let mut changed = Self::of_stack(connection, stack).await?.0.unwrap_or_default();
            changed.retain(|name, seed| has_failed || before.get(name) != Some(seed));
            if changed.is_empty() {
                return Ok(());
            }
            let nodes = list_nodes(connection).await?.into_iter().map(|it| it.node);
            for node in nodes.filter(|node| node.status.state == NodeState::Ready) {
                report_kept(connection, &node, &changed, &mut omissions).await?;
            }
            anyhow::Ok(())
        };
        if let Err(error) = verify.await {
            omissions.push(format!(
                "cannot check that the edited folders have arrived; deploy again: {error:#}"
            ));
        }
        omissions
    }
}

/// Reports the node's volumes that cannot get these seeds.
async fn report_kept(
    connection: &Connection,
    node: &Node,
    seeds: &BTreeMap<String, String>,
    omissions: &mut Omissions,
) -> Result<()> {
    for (name, seed) in seeds.iter().filter(|(name, _)| has_volume(node, name)) {
        let tag = tag_of(seed);
        let state = inspect(connection, node, name, tag).await?;
        // An unchanged volume gets its files when a task next starts there.
        if !state.seed.starts_with(tag) && !is_unchanged(&state) {
            omissions.push(format!(
                "volume {name} on node {} keeps the files of another release, since a task has changed them; see `shoal volume \
                 import --help` to replace them",
                node.name()
            ));
        }
    }
    Ok(())
}

pub(super) fn has_volume(node: &Node, name: &str) -> bool {
    node.description
        .as_ref()
        .is_some_and(|it| it.volumes.contains(name))
}

/// Returns the part of a seed's reference that names its content, without an operator's suffix and the image's digest.
pub(super) fn tag_of(seed: &str) -> &str {
    let hash = seed.find(':').unwrap_or_default();
    let end = seed.match_indices(['-', '@']).find(|(at, _)| *at > hash);
    end.map_or(seed, |(end, _)| seed.split_at(end).0)
}

pub(super) async fn inspect(
    connection: &Connection,
    node: &Node,
    name: &str,
    tag: &str,
) -> Result<VolumeState> {
    let request = v1::ProjectVolumeInspectRequest {
        name: name.to_owned(),
        expected_seed: tag.to_owned(),
    };
    let connection = connection.clone().for_node(node.id.as_str())?;
    let response = connection.local().project_volume_inspect(request).await;
    Ok(response.map_err(rpc_error)?.into_inner())
}

pub(super) fn judge(local: &Fingerprint, volume: &VolumeState) -> Verdict {
    let is_equal = volume.current_digest == local.digest;
    if volume.seed.starts_with(&local.tag) {
        Verdict::Seeded
    } else if local.is_blank && is_unchanged(volume) && !is_equal && volume.current_digest != EMPTY_DIGEST {
        // A checkout that lacks the files must not delete what may be their only other copy.
        Verdict::Blocked("it is empty here")
    } else if local.is_blank {
        Verdict::Data
    } else if is_unchanged(volume) || (is_equal && volume.seeded_digest.is_empty()) {
        Verdict::Replaceable
    } else if is_equal || volume.seeded_digest == local.digest {
        Verdict::Data
    } else if volume.seeded_digest.is_empty() {
        Verdict::Blocked("tasks may have changed it, so it is data")
    } else {
        Verdict::Blocked("a task or a restore has changed it, so it is data")
    }
}

fn is_unchanged(volume: &VolumeState) -> bool {
    match (volume.seeded_digest.as_str(), volume.seed.as_str()) {
        ("", "") => volume.current_digest == EMPTY_DIGEST,
        (seeded, _) => !seeded.is_empty() && seeded == volume.current_digest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unchanged_volumes_are_replaced() {
        let changed = Verdict::Blocked("a task or a restore has changed it, so it is data");
        let unknown = Verdict::Blocked("tasks may have changed it, so it is data");
        for (local, (seed, seeded, current), expected) in [
            ("b", ("r:b-shop@d", "b", ""), Verdict::Seeded),
            ("b", ("r:a@d", "a", "a"), Verdict::Replaceable),
            ("b", ("", "", EMPTY_DIGEST), Verdict::Replaceable),
            ("b", ("", "", "b"), Verdict::Replaceable),
            ("b", ("r:a@d", "a", "rows"), changed.clone()),
            ("b", ("r:a@d", "a", EMPTY_DIGEST), changed.clone()),
            ("b", ("r:a@d", "a", ""), changed),
            ("b", ("r:a@d", "", "a"), unknown.clone()),
            ("b", ("r:a@d", "", EMPTY_DIGEST), unknown),
            // The local folder is a copy of the data.
            ("b", ("r:a@d", "a", "b"), Verdict::Data),
            ("keep", ("r:a@d", "a", "a"), Verdict::Blocked("it is empty here")),
            // Only owners or modes differ, as between two checkouts.
            ("b", ("r:a@d", "b", "rows"), Verdict::Data),
            (EMPTY_DIGEST, ("r:a@d", "a", "rows"), Verdict::Data),
            (EMPTY_DIGEST, ("", "", EMPTY_DIGEST), Verdict::Data),
            (
                EMPTY_DIGEST,
                ("r:a@d", "a", "a"),
                Verdict::Blocked("it is empty here"),
            ),
        ] {
            let local = Fingerprint {
                tag: format!("r:{local}"),
                digest: local.to_owned(),
                is_blank: local == EMPTY_DIGEST || local == "keep",
            };
            let volume = VolumeState {
                paths: Vec::new(),
                seed: seed.to_owned(),
                seeded_digest: seeded.to_owned(),
                current_digest: current.to_owned(),
            };
            assert_eq!(judge(&local, &volume), expected, "{local:?} {volume:?}");
        }
    }

    #[test]
    fn tag_omits_the_stack_and_the_digest() {
        for seed in ["a-b/c-d:12@sha256:3", "a-b/c-d:12-my-shop@sha256:3", "a-b/c-d:12"] {
            assert_eq!(tag_of(seed), "a-b/c-d:12");
        }
    }
}
