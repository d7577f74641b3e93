//! Pins image digests into specs before they become a request.
//!
//! A spec that comes with the digest that its service has keeps it, so that changing anything else never moves the
//! image. One that comes without is asked for anew: its tag may stand for another image by now.

use crate::{
    images::{ImageFinder, NamedImage},
    resolver::ImageResolver,
};
use futures::stream::{self, StreamExt, TryStreamExt};
use shoal_api::{
    convert::{Details, status},
    v1::ErrorCode,
};
use shoal_core::{
    limits,
    model::{Content, ServiceSpec, StackSpec, TaskSpec, project_digest},
    refusal::{FieldFault, Refusal},
    store::StoreView,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::time::timeout;
use tonic::Status;

/// Registries asked at a time for one stack.
const AT_A_TIME: usize = 8;

/// A registry that has not answered by then will not be waited for by a user either.
const PATIENCE: Duration = Duration::from_secs(30);

/// The field of the images that a container mounts.
const MOUNTS: &str = "task.container.mounts";

/// Finds the image of a reference: on this node, on others, at its registry.
pub(crate) struct Images {
    own: Arc<dyn ImageResolver>,
    others: ImageFinder,
}

impl std::fmt::Debug for Images {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Images")
    }
}

/// What a reference was found to stand for.
struct Found {
    digest: String,
    platforms: Vec<shoal_core::model::Platform>,
}

impl From<NamedImage> for Found {
    fn from(image: NamedImage) -> Self {
        Self {
            digest: image.digest,
            platforms: image.platforms,
        }
    }
}

impl Images {
    pub(crate) fn new(own: Arc<dyn ImageResolver>, others: ImageFinder) -> Self {
        Self { own, others }
    }

    pub(super) async fn digest(&self, reference: &str) -> Result<String, Status> {
        Ok(self.find(reference, "reference").await?.digest)
    }

    /// Pins the images of one service. `old` is what it was made from, if it exists.
    pub(in crate::services) async fn pin(
        &self,
        spec: &mut ServiceSpec,
        old: Option<&ServiceSpec>,
    ) -> Result<(), Status> {
        within_limits(limits::service(spec))?;
        self.pin_own(&mut spec.task, old).await?;
        let container = &mut spec.task.container;
        for (image, digest) in container.mounted_images_mut() {
            let mut known = old.into_iter().flat_map(|old| old.task.container.images());
            let is_kept = digest.is_some() && known.any(|known| known == (image, digest.as_deref()));
            if !is_kept && !image.is_empty() {
                *digest = Some(self.find(image, MOUNTS).await?.digest);
            }
        }
        Ok(())
    }

    async fn pin_own(&self, new: &mut TaskSpec, old: Option<&ServiceSpec>) -> Result<(), Status> {
        if let Some(old) = old.map(|old| &old.task)
            && old.container.image == new.container.image
            && old.container.image_digest == new.container.image_digest
            && new.container.image_digest.is_some()
        {
            new.placement.platforms.clone_from(&old.placement.platforms);
            return Ok(());
        }
        // An empty reference is a fault that validation names with everything else that is wrong.
        if !new.container.image.is_empty() {
            let found = self.find(&new.container.image, "task.container.image").await?;
            set(new, &found);
        }
        Ok(())
    }

    /// Pins the images of a stack, or those that have no digest yet, each reference asked for once.
    pub(super) async fn pin_stack(&self, stack: &mut StackSpec, all: bool) -> Result<(), Status> {
        let is_open = |digest: Option<&String>| all || digest.is_none();
        let mut wanted = BTreeMap::new();
        for (name, service) in &mut stack.services {
            let container = &mut service.task.container;
            let own = (container.image.clone(), "task.container.image");
            let own = is_open(container.image_digest.as_ref()).then_some(own);
            let mounted = container.mounted_images_mut();
            let mounted = mounted.filter(|(_, digest)| is_open(digest.as_ref()));
            let mounted = mounted.map(|(image, _)| (image.to_owned(), MOUNTS));
            for (image, field) in own.into_iter().chain(mounted) {
                if !image.is_empty() {
                    let field = || format!("services.{name}.{field}");
                    wanted.entry(image).or_insert_with(field);
                }
            }
        }
        let found: BTreeMap<String, Found> = stream::iter(wanted)
            .map(|(image, field)| async move {
                Ok::<_, Status>((image.clone(), self.find(&image, &field).await?))
            })
            .buffer_unordered(AT_A_TIME)
            .try_collect()
            .await?;
        for service in stack.services.values_mut() {
            let container = &mut service.task.container;
            for (image, digest) in container.mounted_images_mut() {
                if let Some(found) = found.get(image).filter(|_| is_open(digest.as_ref())) {
                    *digest = Some(found.digest.clone());
                }
            }
            let own = found.get(&container.image);
            if let Some(found) = own.filter(|_| is_open(container.image_digest.as_ref())) {
                set(&mut service.task, found);
            }
        }
        Ok(())
    }

    async fn find(&self, reference: &str, field: &str) -> Result<Found, Status> {
        if let Some(digest) = project_digest(reference) {
            return Ok(Found {
                digest: digest.to_owned(),
                platforms: Vec::new(),
            });
        }
        let failed = |message: String, hint: String| {
            status(
                Details::of(ErrorCode::Image, message)
                    .with_field(field)
                    .with_hint(hint),
            )
        };
        let elsewhere = match self.own.is_here(reference).await {
            true => None,
            false => self.others.named(reference).await,
        };
        // An image that somebody loaded is meant, whatever a registry has under that name.
        if let Some(loaded) = elsewhere.as_ref().filter(|found| !found.pulled) {
            return Ok(loaded.clone().into());
        }
        let login = self.others.login_for(reference);
        let asked = self.own.resolve(reference, login.as_ref().map(Content::bytes));
        let resolved = timeout(PATIENCE, asked).await;
        if let (Some(pulled), Err(_) | Ok(Err(_))) = (elsewhere, &resolved) {
            tracing::info!(
                reference,
                "a tag is taken for the image on another node: its registry does not say"
            );
            return Ok(pulled.into());
        }
        match resolved {
            Ok(Ok(image)) => Ok(Found {
                digest: image.digest,
                platforms: image.platforms,
            }),
            Ok(Err(error)) => Err(failed(error.message, error.hint)),
            Err(_elapsed) => Err(failed(
                format!(
                    "image {reference:?}: its registry did not answer within {} s",
                    PATIENCE.as_secs()
                ),
                "try again, or load the image with `shoal image load`".to_owned(),
            )),
        }
    }
}

/// Refuses a spec that exceeds a limit, before any registry is asked about its images.
pub(super) fn within_limits(exceeded: Vec<FieldFault>) -> Result<(), Status> {
    Refusal::of_faults(exceeded).map_or(Ok(()), |refusal| Err(super::refused(refusal)))
}

/// Gives the services of a stack that have the same image already the digest that they have.
pub(super) fn keep_digests(stack: &mut StackSpec, view: &StoreView) {
    for (name, service) in &mut stack.services {
        let Some(stored) = view.service_by_name(&format!("{}_{name}", stack.name)) else {
            continue;
        };
        let (old, new) = (&stored.spec.task, &mut service.task);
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

fn set(task: &mut TaskSpec, found: &Found) {
    task.container.image_digest = Some(found.digest.clone());
    task.placement.platforms.clone_from(&found.platforms);
}
