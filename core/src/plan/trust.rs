//! Decides when a rotation of the root CA may advance, and which images a name may resolve to.

use crate::{
    model::{Node, NodeId, NodeState, Role},
    store::StoreView,
};

/// The steps that one rotation adds to `Trust::root_step`.
pub const STEPS_PER_ROTATION: u64 = 3;

pub fn root_step(view: &StoreView) -> u64 {
    view.cluster().map_or(0, |it| it.status.trust.root_step)
}

/// Returns the nodes that a rotation waits for, or `None` if there is none. It never leaves a quorum of the managers behind.
pub fn awaited_nodes(view: &StoreView) -> Option<Vec<&Node>> {
    let rotation = view.cluster()?.status.trust.rotation.as_ref()?;
    let step = root_step(view);
    let managers = || view.nodes().filter(|it| it.manager.is_some());
    let has_quorum = managers().filter(|it| it.root_step == step).count() * 2 > managers().count();
    let is_skipped = |node: &Node| {
        rotation.skips_down && node.status.state != NodeState::Ready && (has_quorum || node.manager.is_none())
    };
    Some(
        view.nodes()
            .map(AsRef::as_ref)
            .filter(|it| !is_skipped(it) && it.root_step != step)
            .collect(),
    )
}

/// Returns whether `reference` may resolve to the image that a node reports for it. A worker's report alone is not enough.
pub fn accepts_image(view: &StoreView, node: &NodeId, reference: &str, digest: &str) -> bool {
    if view.node(node).is_some_and(|it| it.spec.role == Role::Manager)
        || reference.rsplit('@').next() == Some(digest)
    {
        return true;
    }
    let name = image_name(reference);
    let approved = view
        .cluster()
        .and_then(|it| it.status.trust.images.iter().find(|it| it.name == name));
    if let Some(approved) = approved {
        return approved.digest == digest;
    }
    // A worker chooses the images of its own containers.
    view.services()
        .filter(|it| it.spec.own.is_none())
        .flat_map(|it| it.spec.task.container.images())
        .any(|(image, pinned)| pinned == Some(digest) && image_name(image) == name)
}

/// Returns a reference without the default registry, namespace and tag.
pub(crate) fn image_name(reference: &str) -> &str {
    let name = reference
        .strip_prefix("docker.io/")
        .or(reference.strip_prefix("index.docker.io/"));
    let name = name
        .filter(|it| crate::store::registry::image_registry(it) == crate::store::registry::DOCKER_HUB)
        .unwrap_or(reference);
    let name = name
        .strip_prefix("library/")
        .filter(|it| !it.contains('/'))
        .unwrap_or(name);
    name.strip_suffix(":latest").unwrap_or(name)
}
