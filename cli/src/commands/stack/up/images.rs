//! Decides which of a project's images `up` builds, pulls, or takes from the local cluster as they are.

use super::{Conventions, UpOptions};
use crate::{
    commands::{
        image::pull_image,
        stack::{
            build::{has_sources, local_image},
            conventions::Deployed,
        },
    },
    connect::Connection,
    output::note_line,
};
use anyhow::{Context, Result};
use shoal_compose::{BuildContext, Loaded, PullPolicy};
use shoal_core::model::StackSpec;
use std::collections::{BTreeMap, BTreeSet};

/// The values of `--pull`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Pull {
    Always,
    Missing,
    Never,
    Policy,
}

/// Removes the builds and policies that the selected services do not need, and applies `--pull`.
pub(super) fn limit_to(
    selected: &BTreeSet<String>,
    spec: &StackSpec,
    loaded: &mut Loaded,
    options: &UpOptions,
) {
    keep_builds(selected, loaded);
    loaded.builds.retain(|name, build| {
        let is_built = build.always || options.build || has_sources(build);
        if !is_built {
            note_line(&format!(
                "Using {} for service {name}, whose Dockerfile is not here",
                build.image
            ));
        }
        is_built
    });
    let policy = match options.pull {
        Some(Pull::Always) => Some(PullPolicy::Always),
        Some(Pull::Missing) => Some(PullPolicy::Missing),
        Some(Pull::Never) => Some(PullPolicy::Never),
        Some(Pull::Policy) | None => None,
    };
    loaded
        .pull_policies
        .extend(selected.iter().filter_map(|name| Some((name.clone(), policy?))));
    let never = selected
        .iter()
        .filter(|name| loaded.pull_policies.get(*name) == Some(&PullPolicy::Never));
    loaded.never_pulled = never
        .filter_map(|name| Some(spec.services.get(name)?.task.container.image.clone()))
        .collect();
}

/// Keeps the builds of these services, and of those that their `additional_contexts` name.
pub(in crate::commands::stack) fn keep_builds(services: &BTreeSet<String>, loaded: &mut Loaded) {
    let mut needed = BTreeSet::new();
    let mut queue = Vec::from_iter(services);
    while let Some(name) = queue.pop() {
        let is_new = needed.insert(name.clone());
        if is_new && let Some(build) = loaded.builds.get(name) {
            for context in build.contexts.values() {
                if let BuildContext::Service(other) = context {
                    queue.push(other);
                }
            }
        }
    }
    loaded.builds.retain(|name, _| needed.contains(name));
}

/// The services for which the local cluster needs images.
pub(super) struct Wanted<'a> {
    pub(super) selected: &'a BTreeSet<String>,
    pub(super) spec: &'a StackSpec,
    pub(super) deployed: &'a Deployed,
    pub(super) options: &'a UpOptions,
}

impl Wanted<'_> {
    /// Pulls images as their policies demand, and drops the builds that are not due. Returns the digests of the images
    /// that are not built, by name.
    pub(super) async fn provide(
        &self,
        connection: &Connection,
        loaded: &mut Loaded,
    ) -> Result<BTreeMap<String, String>> {
        let options = self.options;
        let builds_all = options.build || (options.conventions == Conventions::Shoal && !options.no_build);
        let mut digests = BTreeMap::new();
        for (name, service) in self
            .spec
            .services
            .iter()
            .filter(|(name, _)| self.selected.contains(*name))
        {
            let image = &service.task.container.image;
            let policy = loaded.pull_policies.get(name).copied().unwrap_or_default();
            let build = if options.no_build {
                None
            } else {
                loaded.builds.values().find(|build| build.image == *image)
            };
            if build.is_some() && (builds_all || policy == PullPolicy::Build) {
                continue;
            }
            // No registry has an image that the file does not name.
            let policy = if build.is_some_and(|build| build.always) {
                PullPolicy::Never
            } else {
                policy
            };
            let found = if digests.contains_key(image) {
                Ok(digests.get(image).cloned())
            } else {
                self.find(connection, name, image, policy).await
            };
            match found {
                Ok(Some(digest)) => {
                    digests.insert(image.clone(), digest);
                    loaded.builds.remove(name);
                }
                Err(error) if build.is_none() => {
                    return Err(error.context(format!("cannot pull {image} for service {name}")));
                }
                Ok(None) | Err(_) => {}
            }
        }
        Ok(digests)
    }

    /// Returns the digest of the node's image, after pulling it if the policy says so.
    async fn find(
        &self,
        connection: &Connection,
        service: &str,
        image: &str,
        policy: PullPolicy,
    ) -> Result<Option<String>> {
        let digest_of =
            async |image: &str| anyhow::Ok(local_image(connection, image).await?.map(|found| found.digest));
        let mut present = digest_of(image).await?;
        // An image that the node has pulled for a task has no tag.
        let old = self
            .deployed
            .get(service)
            .map(|old| &old.service.spec.task.container);
        if let (None, Some(digest)) = (
            &present,
            old.filter(|old| old.image == image)
                .and_then(|old| old.image_digest.as_ref()),
        ) {
            present = digest_of(digest).await?;
        }
        let is_due = match policy {
            PullPolicy::Always | PullPolicy::Periodic => true,
            PullPolicy::Missing => present.is_none(),
            PullPolicy::Never | PullPolicy::Build => false,
        };
        if !is_due {
            return Ok(present);
        }
        note_line(&format!("Pulling {image} for service {service}"));
        match pull_image(connection, image).await {
            Ok(()) => digest_of(image)
                .await?
                .context("the node has lost the image")
                .map(Some),
            Err(error) if policy == PullPolicy::Periodic && present.is_some() => {
                crate::journal::warn(format!("using the present {image}: {error:#}"));
                Ok(present)
            }
            Err(error) => Err(error),
        }
    }
}
