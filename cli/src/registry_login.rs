//! Converts the user's registry credentials to API messages.
//!
//! Credentials are looked up by image name. As in Docker, registries without a login are skipped.

use crate::{
    commands::{request_id, service::print_warnings},
    connect::Connection,
    docker_config::{DockerConfig, Login},
    output::note,
    response::rpc_error,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    model::{ServiceSpec, is_project_image},
    store::registry::image_registry,
};
use std::collections::{BTreeMap, BTreeSet};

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

/// Returns the credentials for the registries of these services.
pub(crate) fn for_services<'a>(
    services: impl Iterator<Item = &'a ServiceSpec>,
) -> Result<Vec<v1::RegistryLogin>> {
    let images = services
        .flat_map(|spec| spec.task.container.images())
        .filter(|(image, _)| !is_project_image(image));
    let registries = BTreeSet::from_iter(images.map(|(image, _)| image_registry(image)));
    registries
        .into_iter()
        .filter_map(|registry| find(registry).transpose())
        .collect()
}

/// Stores the credentials for the registries of these services in the cluster, so that nodes can pull their images.
pub(crate) async fn send_to_cluster<'a>(
    connection: &Connection,
    services: impl IntoIterator<Item = (String, &'a ServiceSpec)>,
) -> Result<()> {
    let mut users: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (name, spec) in services {
        for (image, _) in spec
            .task
            .container
            .images()
            .filter(|(image, _)| !is_project_image(image))
        {
            users
                .entry(image_registry(image))
                .or_default()
                .insert(name.clone());
        }
    }
    for (registry, names) in users {
        if let Some(login) = find(registry)? {
            store(connection, login, Some(names)).await?;
        }
    }
    Ok(())
}

/// Stores a login in the cluster for these services, or else for all stacks.
pub(crate) async fn store(
    connection: &Connection,
    login: v1::RegistryLogin,
    services: Option<BTreeSet<String>>,
) -> Result<()> {
    let request = v1::KeepLoginRequest {
        login: Some(login),
        request_id: request_id(),
        is_shared: services.is_none(),
        services: services.into_iter().flatten().collect(),
    };
    let response = connection.images().keep_login(request).await.map_err(rpc_error)?;
    print_warnings(&response.get_ref().warnings);
    Ok(())
}
