//! Pins image digests in specs before they are proposed.
//!
//! A spec that carries its service's current digest keeps it, so changing other fields never changes the
//! image. A spec without a digest is resolved again, since its tag may now point to another image.

use crate::{
    images::{ImageFinder, NamedImage, is_mixed, keep_platforms, registries::login_for},
    resolver::{ImageResolver, ResolvedImage},
    routing::NodeRouter,
};
use futures::stream::{self, StreamExt, TryStreamExt};
use shoal_api::{
    convert::{Details, status},
    v1::{ErrorCode, ImageInspectRequest, RegistryLogin},
};
use shoal_core::store::registry::{ImageUser, image_registry};
use shoal_core::{
    model::{NodeId, ServiceSpec, StackSpec, TaskSpec, project_digest},
    request::{
        limits,
        rejection::{FieldError, Rejection},
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::time::timeout;
use tonic::Status;

/// Maximum number of concurrent image lookups for one stack.
const RESOLVE_CONCURRENCY: usize = 8;

/// The registry timeout. A user would not wait longer.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(30);

/// The field path of the images that a container mounts.
const MOUNTS_FIELD: &str = "task.container.mounts";

/// Resolves image references on this node, then on other nodes, then in the registry.
pub(crate) struct ImagePinner {
    local: Arc<dyn ImageResolver>,
    others: ImageFinder,
}

impl std::fmt::Debug for ImagePinner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ImagePinner")
    }
}

/// The digest and platforms to which a reference resolved.
struct PinnedImage {
    digest: String,
    platforms: Vec<shoal_core::model::Platform>,
}

impl From<NamedImage> for PinnedImage {
    fn from(image: NamedImage) -> Self {
        Self {
            digest: image.digest,
            platforms: image.platforms,
        }
    }
}

impl ImagePinner {
    pub(crate) fn new(local: Arc<dyn ImageResolver>, others: ImageFinder) -> Self {
        Self { local, others }
    }

    /// Resolves a reference with the caller's `credential`, or with the stored logins if that is empty.
    pub(super) async fn digest(&self, reference: &str, credential: Vec<u8>) -> Result<String, Status> {
        let own = Some(credential).filter(|credential| !credential.is_empty());
        let login = own.or_else(|| login_for(&self.others.view(), None, reference));
        Ok(self
            .find_with(login.as_deref(), reference, "reference")
            .await?
            .digest)
    }

    pub(super) async fn is_built_or_loaded(&self, reference: &str) -> bool {
        let copies = self.others.resolve_everywhere(reference).await;
        copies.iter().any(|(_, found)| !found.pulled)
    }

    /// Fails if the changes of a rollback need an image that no node and no registry provides.
    pub(super) async fn check_rollback(&self, changes: &[shoal_core::store::Change]) -> Result<(), Status> {
        crate::images::registries::check_rollback(self.local.as_ref(), &self.others, changes).await
    }

    /// Pins the images of one service. `old` is the service's current spec, if it exists.
    pub(in crate::services) async fn pin(
        &self,
        spec: &mut ServiceSpec,
        old: Option<&ServiceSpec>,
    ) -> Result<(), Status> {
        check_limits(limits::service(spec))?;
        let named = spec.clone();
        let user = ImageUser::of(&named);
        self.pin_main_image(user, &mut spec.task, old).await?;
        let container = &mut spec.task.container;
        for (image, digest) in container.mounted_images_mut() {
            let mut known = old.into_iter().flat_map(|old| old.task.container.images());
            let is_unchanged = digest.is_some() && known.any(|known| known == (image, digest.as_deref()));
            if !is_unchanged && !image.is_empty() {
                *digest = Some(self.find(user, image, MOUNTS_FIELD).await?.digest);
            }
        }
        Ok(())
    }

    /// Pins the image of a worker's own container to the one on that node. Other nodes and the cluster's
    /// registry logins are not used. The node resolves mounted images itself.
    pub(in crate::services) async fn pin_on_node(
        &self,
        spec: &mut ServiceSpec,
        node: &NodeId,
    ) -> Result<(), Status> {
        let container = &mut spec.task.container;
        let digest = self.others.resolve_on_node(node, &container.image).await?;
        container.image_digest = Some(digest.ok_or_else(|| {
            let message = format!("image {:?} is not on this node", container.image);
            let details = Details::new(ErrorCode::Image, message).with_field("task.container.image");
            status(details.with_hint("a worker runs only its own images: pull or load it first"))
        })?);
        Ok(())
    }

    async fn pin_main_image(
        &self,
        user: ImageUser<'_>,
        new: &mut TaskSpec,
        old: Option<&ServiceSpec>,
    ) -> Result<(), Status> {
        if let Some(old) = old.map(|old| &old.task)
            && old.container.image == new.container.image
            && old.container.image_digest == new.container.image_digest
            && new.container.image_digest.is_some()
        {
            new.placement.platforms.clone_from(&old.placement.platforms);
            return Ok(());
        }
        // Skip an empty reference. Validation reports it later, together with all other errors.
        if !new.container.image.is_empty() {
            let found = self
                .find(user, &new.container.image, "task.container.image")
                .await?;
            apply_pin(new, &found);
            if let Some(old) = old {
                keep_platforms(&self.others.view(), new, &old.task);
            }
        }
        Ok(())
    }

    /// Pins all images of a stack, or only those without a digest. Each reference is resolved once.
    /// A registry that `logins` has is asked with that login instead of the stored ones.
    pub(super) async fn pin_stack(
        &self,
        stack: &mut StackSpec,
        all: bool,
        logins: &[RegistryLogin],
    ) -> Result<(), Status> {
        let needs_pin = |digest: Option<&String>| all || digest.is_none();
        let mut references = BTreeMap::new();
        for (name, service) in &mut stack.services {
            let container = &mut service.task.container;
            let main = (container.image.clone(), "task.container.image");
            let main = needs_pin(container.image_digest.as_ref()).then_some(main);
            let mounted = container.mounted_images_mut();
            let mounted = mounted.filter(|(_, digest)| needs_pin(digest.as_ref()));
            let mounted = mounted.map(|(image, _)| (image.to_owned(), MOUNTS_FIELD));
            for (image, field) in main
                .into_iter()
                .chain(mounted)
                .filter(|(image, _)| !image.is_empty())
            {
                let user = (
                    format!("{}_{name}", stack.name),
                    format!("services.{name}.{field}"),
                );
                references.entry(image).or_insert(user);
            }
        }
        let stack_name = stack.name.as_str();
        let found: BTreeMap<String, PinnedImage> = stream::iter(references)
            .map(|(image, (service, field))| async move {
                let user = ImageUser {
                    service: &service,
                    stack: Some(stack_name),
                };
                let found = match logins
                    .iter()
                    .find(|login| login.registry == image_registry(&image))
                {
                    Some(login) => self.find_with(Some(&login.credential), &image, &field).await,
                    None => self.find(user, &image, &field).await,
                };
                Ok::<_, Status>((image.clone(), found?))
            })
            .buffer_unordered(RESOLVE_CONCURRENCY)
            .try_collect()
            .await?;
        let view = self.others.view();
        for (name, service) in &mut stack.services {
            let container = &mut service.task.container;
            for (image, digest) in container.mounted_images_mut() {
                if let Some(found) = found.get(image)
                    && needs_pin(digest.as_ref())
                {
                    *digest = Some(found.digest.clone());
                }
            }
            let main = found.get(&container.image);
            if let Some(found) = main
                && needs_pin(container.image_digest.as_ref())
            {
                apply_pin(&mut service.task, found);
                if let Some(stored) = view.service_by_name(&format!("{}_{name}", stack.name)) {
                    keep_platforms(&view, &mut service.task, &stored.spec.task);
                }
            }
        }
        Ok(())
    }

    /// Returns the `VOLUME` paths of an image, from this node, another node or the registry.
    pub(in crate::services) async fn volumes(
        &self,
        nodes: &NodeRouter,
        reference: &str,
        digest: Option<&str>,
        may_query_registry: bool,
    ) -> Option<BTreeSet<String>> {
        let image = digest.unwrap_or(reference);
        if let Some(paths) = volumes_on_node(nodes, nodes.own(), image).await {
            return Some(paths);
        }
        if let Some(node) = self.others.sources(nodes.own(), image, &[]).await.first() {
            return volumes_on_node(nodes, node, image).await;
        }
        if !may_query_registry {
            return None;
        }
        let digest = digest?;
        let login = login_for(&self.others.view(), None, reference);
        let login = login.as_deref();
        self.local
            .registry_volumes(reference, digest, login)
            .await
            .map(BTreeSet::from_iter)
    }

    async fn find(&self, user: ImageUser<'_>, reference: &str, field: &str) -> Result<PinnedImage, Status> {
        let login = login_for(&self.others.view(), Some(user), reference);
        self.find_with(login.as_deref(), reference, field).await
    }

    async fn find_with(
        &self,
        login: Option<&[u8]>,
        reference: &str,
        field: &str,
    ) -> Result<PinnedImage, Status> {
        if let Some(digest) = project_digest(reference) {
            return Ok(PinnedImage {
                digest: digest.to_owned(),
                platforms: Vec::new(),
            });
        }
        let failed = |message: String, hint: String| {
            status(
                Details::new(ErrorCode::Image, message)
                    .with_field(field)
                    .with_hint(hint),
            )
        };
        let elsewhere = if self.local.is_local(reference).await {
            None
        } else {
            self.others
                .resolve_on_nodes(reference)
                .await
                .map_err(|it| unapproved(reference, &it.node, field))?
        };
        // An image loaded by a user takes precedence over the registry's image of the same name.
        if let Some(loaded) = elsewhere.as_ref().filter(|found| !found.pulled) {
            return Ok(loaded.clone().into());
        }
        let lookup = self.local.resolve(reference, login);
        let resolved = timeout(REGISTRY_TIMEOUT, lookup).await;
        if let (Some(pulled), Err(_) | Ok(Err(_))) = (elsewhere, &resolved) {
            tracing::info!(
                reference,
                "registry lookup failed; using the image on another node"
            );
            return Ok(pulled.into());
        }
        match resolved {
            Ok(Ok(ResolvedImage {
                digest,
                mut platforms,
            })) => {
                // Look up the platforms only if the nodes have different architectures, since registries
                // count the lookup against their pull limits.
                if platforms.is_empty() && is_mixed(&self.others.view()) {
                    platforms = self.local.registry_platforms(reference, &digest, login).await;
                }
                Ok(PinnedImage { digest, platforms })
            }
            Ok(Err(error)) => Err(failed(error.message, error.hint)),
            Err(_elapsed) => Err(failed(
                format!(
                    "image {reference:?}: its registry did not answer within {} s",
                    REGISTRY_TIMEOUT.as_secs()
                ),
                "try again, or load the image with `shoal image load`".to_owned(),
            )),
        }
    }
}

/// The code is not `Image`, after which clients continue without a digest. The worker would then run its own image.
fn unapproved(reference: &str, node: &str, field: &str) -> Status {
    let message =
        format!("worker {node} has an image {reference:?} that was not loaded or built through a manager");
    let hint = format!(
        "approve it with `shoal image tag --node {node} {reference} {reference}`, or remove it there"
    );
    status(
        Details::new(ErrorCode::Conflict, message)
            .with_field(field)
            .with_hint(hint),
    )
}

/// Rejects a spec that exceeds a limit, before any registry is queried.
pub(super) fn check_limits(exceeded: Vec<FieldError>) -> Result<(), Status> {
    Rejection::from_field_errors(exceeded).map_or(Ok(()), |refusal| Err(super::refusal_status(refusal)))
}

/// Copies the stored digests to the stack's services whose image is unchanged.
pub(super) fn keep_digests(stack: &mut StackSpec, view: &StoreView) {
    for (name, service) in &mut stack.services {
        let Some(stored) = view.service_by_name(&format!("{}_{name}", stack.name)) else {
            continue;
        };
        let old = &stored.spec.task;
        let new = &mut service.task;
        if old.container.image == new.container.image && new.container.image_digest.is_none() {
            new.container.image_digest.clone_from(&old.container.image_digest);
            new.placement.platforms.clone_from(&old.placement.platforms);
        }
        for (image, digest) in new.container.mounted_images_mut() {
            if digest.is_none() {
                let mut known = old.container.images();
                let same = known.find(|(known, _)| *known == image);
                *digest = same.and_then(|(_, digest)| digest.map(str::to_owned));
            }
        }
    }
}

async fn volumes_on_node(nodes: &NodeRouter, node: &NodeId, image: &str) -> Option<BTreeSet<String>> {
    let request = ImageInspectRequest {
        reference: image.to_owned(),
    };
    let response = nodes.client(node).image_inspect(request).await.ok()?;
    let config: serde_json::Value = serde_json::from_slice(&response.get_ref().config_json).ok()?;
    let volumes = config.pointer("/config/Volumes").and_then(|it| it.as_object());
    Some(volumes.into_iter().flat_map(|it| it.keys().cloned()).collect())
}

fn apply_pin(task: &mut TaskSpec, found: &PinnedImage) {
    task.container.image_digest = Some(found.digest.clone());
    task.placement.platforms.clone_from(&found.platforms);
}
