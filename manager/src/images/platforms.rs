//! Decisions about images that matter only in a cluster whose nodes have different architectures.

use shoal_core::{
    model::{NodeId, Platform, Revision, TaskSpec},
    store::StoreView,
};
use std::collections::BTreeSet;

/// Returns whether the cluster has nodes of more than one architecture.
pub(crate) fn is_mixed(view: &StoreView) -> bool {
    architectures(view).len() > 1
}

/// Copies the platform list of `old` to `new` if the image is unchanged, unless the new list would select
/// different nodes.
///
/// The same image can yield different lists, depending on whether it was found on a node or in a registry.
/// Such a difference must not change the spec, since that would replace the tasks.
pub(crate) fn keep_platforms(view: &StoreView, new: &mut TaskSpec, old: &TaskSpec) {
    if new.container.image_digest != old.container.image_digest {
        return;
    }
    let allows = |platforms: &[Platform], arch: &str| {
        platforms.is_empty() || platforms.iter().any(|platform| platform.arch == arch)
    };
    let found = &mut new.placement.platforms;
    let stored = &old.placement.platforms;
    let selects_same_nodes = architectures(view)
        .into_iter()
        .all(|arch| allows(found, arch) == allows(stored, arch));
    if found.is_empty() || selects_same_nodes {
        found.clone_from(stored);
    }
}

/// Returns a filter for the nodes whose copy of an image is useful to `requester`. Of a multi-platform image,
/// each node has only its own variant.
pub(super) fn has_same_variant<'a>(
    view: &'a StoreView,
    requester: &NodeId,
    image: &str,
) -> impl Fn(&NodeId) -> bool + use<'a> {
    let has_variants = |revision: &Revision| {
        revision.task.container.image_digest.as_deref() == Some(image)
            && revision.task.placement.platforms.len() > 1
    };
    let is_multi_platform = view.revisions().any(|revision| has_variants(revision));
    let wanted = architecture(view, requester);
    move |node: &NodeId| !is_multi_platform || architecture(view, node) == wanted
}

fn architectures(view: &StoreView) -> BTreeSet<&str> {
    let descriptions = view.nodes().filter_map(|node| node.description.as_ref());
    descriptions.map(|it| it.platform.arch.as_str()).collect()
}

fn architecture<'a>(view: &'a StoreView, node: &NodeId) -> Option<&'a str> {
    Some(&view.node(node)?.description.as_ref()?.platform.arch)
}
