//! Determines where a volume or folder is, from the nodes' reports and the cluster's records.

use super::{holds, identity};
use crate::{
    data::host_paths,
    model::{DataName, HostPath, MAX_NODE_VOLUMES, Node, NodeDescription},
    store::StoreView,
};
use std::sync::Arc;

/// What the cluster knows about a node's copy of a volume or folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    Absent,
    /// The node may have the volume, but has too many to report this one.
    Unlisted,
    /// A move, a restore or a mirror's failover has superseded the node's copy.
    Stale,
    Current,
}

impl DataName<'_> {
    /// Returns whether the node has the data.
    pub fn presence(self, view: &StoreView, node: &Node) -> Presence {
        match self.reported_by(node) {
            Presence::Absent => Presence::Absent,
            reported if !holds::is_stale(view, node, self.as_str()) => reported,
            Presence::Current => Presence::Stale,
            Presence::Unlisted | Presence::Stale => Presence::Absent,
        }
    }

    /// Returns what the node itself reports. A node does not know whether its copy is stale.
    pub(super) fn reported_by(self, node: &Node) -> Presence {
        let Some(description) = &node.description else {
            return Presence::Absent;
        };
        let listed = &description.volumes;
        match self {
            Self::Volume(name) if listed.contains(name) => Presence::Current,
            Self::Volume(name) if is_unlisted(description, name) => Presence::Unlisted,
            // A node of the previous release reports the first volumes by name, and nothing about the others.
            Self::Volume(name)
                if description.unlisted_volumes.is_empty()
                    && listed.len() >= MAX_NODE_VOLUMES
                    && listed.last().is_some_and(|last| last.as_str() < name) =>
            {
                Presence::Unlisted
            }
            Self::Folder(path)
                if host_paths::state(node, path) >= Some(HostPath::Held)
                    || identity::of(node, path).is_some() =>
            {
                Presence::Current
            }
            Self::Volume(_) | Self::Folder(_) => Presence::Absent,
        }
    }

    /// Returns the nodes that have a current copy.
    pub fn holders(self, view: &StoreView) -> impl Iterator<Item = &Arc<Node>> {
        view.nodes()
            .filter(move |node| self.presence(view, node) == Presence::Current)
    }

    /// Returns whether any node has a current copy.
    pub fn exists(self, view: &StoreView) -> bool {
        self.holders(view).next().is_some()
    }

    /// Returns whether a mount of this name ties its tasks to a node. A folder that the hosts provide does not.
    pub(crate) fn ties_to_node(self, view: &StoreView) -> bool {
        match self {
            Self::Volume(_) => true,
            Self::Folder(path) => host_paths::is_data(view, path),
        }
    }

    /// Returns whether this is a volume that a node has yet to create.
    pub(crate) fn is_new_volume(self, view: &StoreView) -> bool {
        self.is_volume() && !self.exists(view)
    }
}

/// Returns whether the node has the volume, but reports only its hash.
pub(super) fn is_unlisted(description: &NodeDescription, name: &str) -> bool {
    let hashes = &description.unlisted_volumes;
    !hashes.is_empty() && hashes.contains(&NodeDescription::hash_volume(name))
}
