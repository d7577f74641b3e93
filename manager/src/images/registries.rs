//! Checks whether images can be obtained again: from their registries, or for a rollback from anywhere.

use super::{ImageFinder, running_nodes};
use crate::resolver::ImageResolver;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::{Map, Value};
use shoal_api::{
    convert::{Details, status},
    v1::ErrorCode,
};
use shoal_core::{
    data::needs,
    model::{Service, UpdateState, is_project_image},
    store::{
        Change, Object, StoreView,
        registry::{ImageUser, logins_for},
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::sleep;
use tonic::Status;

/// Maximum number of concurrent lookups for one request.
const LOOKUP_CONCURRENCY: usize = 8;

/// The time for all lookups of one node's request. It is below that node's timeout.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the login for an image as Docker's `AuthConfig`. Each login has the one to try next under `fallback`.
pub(crate) fn login_for(view: &StoreView, user: Option<ImageUser<'_>>, image: &str) -> Option<Vec<u8>> {
    let logins = logins_for(view, user, image);
    let parsed = logins
        .iter()
        .filter_map(|login| serde_json::from_slice::<Map<String, Value>>(login.bytes()).ok());
    let chained = parsed.rev().reduce(|next, mut login| {
        login.insert("fallback".to_owned(), next.into());
        login
    });
    match logins.as_slice() {
        [only] => Some(only.bytes().to_vec()),
        _ => serde_json::to_vec(&chained?).ok(),
    }
}

/// Returns whether the registry in the image's name responds and has the digest.
pub(crate) async fn has_image(
    resolver: &dyn ImageResolver,
    view: &StoreView,
    name: &str,
    digest: &str,
) -> bool {
    let login = login_for(view, None, name);
    !is_project_image(name)
        && !resolver
            .registry_platforms(name, digest, login.as_deref())
            .await
            .is_empty()
}

/// Returns the digests that services need and that their registries confirm in time.
pub(crate) async fn confirmed(
    resolver: &dyn ImageResolver,
    view: &StoreView,
    digests: BTreeSet<String>,
) -> BTreeSet<String> {
    let needed = &needs::of(view).shared_images();
    // A random order keeps slow lookups from displacing the same other ones in every request.
    let mut digests = Vec::from_iter(digests);
    digests.sort_by_cached_key(|_| rand::random::<u32>());
    stream::iter(digests)
        .map(|digest| async move {
            let name = needed.get(digest.as_str())?.name;
            has_image(resolver, view, name, &digest).await.then_some(digest)
        })
        .buffer_unordered(LOOKUP_CONCURRENCY)
        .filter_map(std::future::ready)
        .take_until(sleep(CONFIRM_TIMEOUT))
        .collect()
        .await
}

/// Fails if the `changes` of a rollback give a service an image that no node and no registry provides.
pub(crate) async fn check_rollback(
    resolver: &dyn ImageResolver,
    finder: &ImageFinder,
    changes: &[Change],
) -> Result<(), Status> {
    let view = &finder.view();
    let check = |(digest, (name, service)): (String, (String, String))| async move {
        if !running_nodes(view, &digest).is_empty() || !finder.resolve_everywhere(&digest).await.is_empty() {
            return Ok(());
        }
        let missing = if is_project_image(&name) {
            format!("the project files {digest}")
        } else {
            let pinned = with_digest(&name, &digest);
            let user = ImageUser {
                service: &service,
                stack: view
                    .service_by_name(&service)
                    .and_then(|current| ImageUser::of(&current.spec).stack),
            };
            match resolver
                .resolve(&pinned, login_for(view, Some(user), &name).as_deref())
                .await
            {
                Ok(_) => return Ok(()),
                Err(error) => format!("image {name} of that revision: {}", error.message),
            }
        };
        let message = format!("cannot roll back service {service}: no reachable node has {missing}");
        let hint = "nothing was changed; start a node that has it, choose another revision, or deploy that version again";
        Err(status(Details::new(ErrorCode::Image, message).with_hint(hint)))
    };
    let checks = stream::iter(changed_images(view, changes)).map(check);
    checks.buffered(LOOKUP_CONCURRENCY).try_collect().await
}

/// Returns the reference to the image with this name and digest.
pub(super) fn with_digest(name: &str, digest: &str) -> String {
    format!("{}@{digest}", name.split_once('@').map_or(name, |(name, _)| name))
}

/// Returns the images of the services that get another revision or resume a rollback: by digest, the names of the image
/// and of a service.
fn changed_images(view: &StoreView, changes: &[Change]) -> BTreeMap<String, (String, String)> {
    let mut images = BTreeMap::new();
    for change in changes {
        if let Change::Put(Object::Service(service)) = change
            && view
                .service(&service.id)
                .is_none_or(|old| old.revision != service.revision || resumes_rollback(old, service))
        {
            for (name, digest) in service.spec.task.container.images() {
                images.extend(digest.map(|it| (it.to_owned(), (name.to_owned(), service.spec.name.clone()))));
            }
        }
    }
    images
}

fn resumes_rollback(old: &Service, new: &Service) -> bool {
    let state = |service: &Service| service.update.as_ref().map(|update| update.state);
    (state(old), state(new)) == (Some(UpdateState::RollbackPaused), Some(UpdateState::RollingBack))
}
