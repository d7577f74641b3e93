//! Converts the user's registry credentials to API messages.
//!
//! Credentials are looked up by image name. As in Docker, registries without a login are skipped.

use crate::{
    commands::request_id,
    connect::Connection,
    docker_config::{DockerConfig, Login},
    output::note,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::store::registry::image_registry;
use std::collections::BTreeSet;

pub(crate) fn to_message(registry: &str, login: &Login) -> Result<v1::RegistryLogin> {
    Ok(v1::RegistryLogin {
        registry: registry.to_owned(),
        credential: serde_json::to_vec(login)?,
    })
}

fn find(registry: &str) -> Result<Option<v1::RegistryLogin>> {
    let login = DockerConfig::open()?.login(registry)?;
    login.map(|login| to_message(registry, &login)).transpose()
}

/// Returns the credentials for an image's registry. If they cannot be read, prints a warning and returns
/// `None`, since the image may be public.
pub(crate) fn for_image(image: &str) -> Option<v1::RegistryLogin> {
    find(image_registry(image)).unwrap_or_else(|error| {
        note(&format!("Pulling without a login: {error:#}"));
        None
    })
}

/// Stores the credentials for these images' registries in the cluster, so that nodes can pull the images.
pub(crate) async fn send_to_cluster<'a>(
    connection: &Connection,
    images: impl IntoIterator<Item = &'a str>,
) -> Result<()> {
    let registries: BTreeSet<&str> = images.into_iter().map(image_registry).collect();
    for registry in registries {
        if let Some(login) = find(registry)? {
            let request = v1::KeepLoginRequest {
                login: Some(login),
                request_id: request_id(),
            };
            connection.images().keep_login(request).await.map_err(rpc_error)?;
        }
    }
    Ok(())
}
