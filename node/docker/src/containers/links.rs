//! `--link` on the default network, which has no DNS names.
//!
//! Both ends of a link join a dedicated network of their node, which is created on demand. The link's environment variables
//! contain the target's name instead of its address, so they stay valid when the target restarts.

use super::resolve::{ResolvedContainer, local_reference};
use crate::{
    calls::App,
    error::ApiError,
    images, networks,
    request::Request,
    response::{HttpResponse, empty},
    shoald::request_id,
};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1;
use shoal_core::model::{INGRESS, NetworkDriver, NetworkSpec, NetworkUse, ServiceSpec};

/// Network that linked containers of the default network join.
const NETWORK: &str = "links";

/// Variables that are not exported through a link.
const UNEXPORTED_VARS: [&str; 2] = ["HOME", "PATH"];

/// Returns whether this is the network that linked containers join. One that a user gave the same name has
/// gateways.
pub(crate) fn is_links_network(spec: &NetworkSpec) -> bool {
    spec.name == NETWORK && spec.driver == NetworkDriver::Bridge && !spec.host_gateways
}

/// Rejects the start of a container that has a link to a stopped container.
pub(super) async fn check_targets(app: &App, container: &v1::OwnContainer) -> Result<(), ApiError> {
    let spec = container
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref());
    let Some(spec) = spec else {
        return Ok(());
    };
    if container.phase() == v1::ContainerPhase::Running {
        return Ok(());
    }
    let uses = spec.task.iter().flat_map(|task| &task.networks);
    let links: Vec<_> = uses
        .filter(|used| used.network == NETWORK)
        .flat_map(|used| &used.links)
        .collect();
    for v1::NameLink { name, target } in links {
        // As in Docker, a link whose target was removed no longer counts.
        if let Ok(other) = ResolvedContainer::get(app, target).await
            && other.running_task().is_err()
        {
            let message = format!(
                "Cannot link to a non running container: /{target} AS /{}/{name}",
                spec.name
            );
            return Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, message));
        }
    }
    Ok(())
}

/// Adds a new container and its link targets to the links network. `links` holds (alias, target) pairs.
pub(super) async fn join(
    app: &App,
    spec: &mut ServiceSpec,
    links: &[(String, String)],
) -> Result<(), ApiError> {
    if links.is_empty() {
        return Ok(());
    }
    ensure_network(app).await?;
    let mut named = Vec::new();
    for (name, target) in links {
        let other = ResolvedContainer::get_standalone(app, target)
            .await
            .map_err(|error| {
                ApiError::bad_request(format!("could not get container for {target}: {}", error.message))
            })?;
        let service = other.service.clone().unwrap_or_default().spec.unwrap_or_default();
        named.push((name.clone(), service.name.clone()));
        let task = service.task.clone().unwrap_or_default();
        if !task.networks.iter().any(|used| used.network == NETWORK) {
            connect(app, &other.id, NetworkUse::default()).await?;
        }
        let stored = image_config(app, &task.container.clone().unwrap_or_default()).await;
        let variables = link_env(
            &spec.name,
            (name, &service.name),
            &task.container.unwrap_or_default(),
            &stored,
        );
        for (key, value) in variables {
            spec.task.container.env.entry(key).or_insert(value);
        }
    }
    let used = |network: &str| NetworkUse {
        network: network.to_owned(),
        ..NetworkUse::default()
    };
    // The default network comes first, because the first network provides egress.
    let networks = [
        used(INGRESS),
        NetworkUse {
            links: named,
            ..used(NETWORK)
        },
    ];
    spec.task.networks.retain(|used| used.network != INGRESS);
    spec.task.networks.splice(0..0, networks);
    Ok(())
}

async fn ensure_network(app: &App) -> Result<(), ApiError> {
    let spec = NetworkSpec {
        name: NETWORK.to_owned(),
        driver: NetworkDriver::Bridge,
        ipv6: true,
        ipv6_names: Some(false),
        ..NetworkSpec::default()
    };
    match networks::create_network(app, spec).await {
        // A conflict means that the network already exists.
        Err(error) if error.status != StatusCode::CONFLICT => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn connect(app: &App, container: &str, used: NetworkUse) -> Result<(), ApiError> {
    let network = NetworkUse {
        network: NETWORK.to_owned(),
        ..used
    };
    let rpc = v1::ConnectContainerRequest {
        container: Some(local_reference(container)),
        request_id: request_id(),
        network: Some(network.into()),
    };
    app.shoald.containers().connect_container(rpc).await?;
    Ok(())
}

/// Returns the configuration of a container's image, or defaults if the image is not on this node.
async fn image_config(app: &App, container: &v1::ContainerSpec) -> Value {
    let reference = container
        .image_digest
        .clone()
        .unwrap_or_else(|| container.image.clone());
    let rpc = v1::ImageInspectRequest { reference };
    let response = app.shoald.local().image_inspect(rpc).await.ok();
    let stored = response.map(|response| serde_json::from_slice::<Value>(&response.into_inner().config_json));
    images::config(&stored.and_then(Result::ok).unwrap_or_default()["config"])
}

/// Returns Docker's link variables. For the alias `db` these are `DB_NAME`, `DB_PORT`, `DB_PORT_5432_TCP`,
/// `DB_ENV_…` and so on.
fn link_env(
    own_name: &str,
    (name, target): (&str, &str),
    container: &v1::ContainerSpec,
    image: &Value,
) -> Vec<(String, String)> {
    let prefix = name.replace('-', "_").to_uppercase();
    let mut all = vec![(format!("{prefix}_NAME"), format!("/{own_name}/{name}"))];
    let inherited = image["Env"].as_array().into_iter().flatten();
    let inherited = inherited.filter_map(|pair| pair.as_str()?.split_once('='));
    let given = container
        .env
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    // The container's variables override the image's: reverse the list and keep the first value of each name.
    let mut environment: Vec<(&str, &str)> = inherited.chain(given).collect();
    environment.reverse();
    let mut seen = std::collections::BTreeSet::new();
    for (key, value) in environment
        .into_iter()
        .filter(|(key, _)| !UNEXPORTED_VARS.contains(key))
    {
        let key = format!("{prefix}_ENV_{key}");
        if seen.insert(key.clone()) {
            all.push((key, value.to_owned()));
        }
    }
    let mut ports: Vec<(u16, &str)> = image["ExposedPorts"]
        .as_object()
        .into_iter()
        .flat_map(|ports| ports.keys())
        .filter_map(|port| port.split_once('/'))
        .filter_map(|(number, protocol)| Some((number.parse().ok()?, protocol)))
        .collect();
    ports.sort_unstable();
    let address = |(port, protocol): &(u16, &str)| format!("{protocol}://{target}:{port}");
    if let Some(first) = ports.first() {
        all.push((format!("{prefix}_PORT"), address(first)));
    }
    for port in &ports {
        let (number, protocol) = port;
        let key = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());
        all.push((key.clone(), address(port)));
        all.push((format!("{key}_ADDR"), target.to_owned()));
        all.push((format!("{key}_PORT"), number.to_string()));
        all.push((format!("{key}_PROTO"), (*protocol).to_owned()));
    }
    all
}

/// Handles `docker rm --link CONTAINER/NAME`, which removes the link and keeps both containers.
pub(super) async fn remove(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let container = request.name();
    let name = request.second_parameter();
    let missing = || ApiError::not_found(format!("No such container: {container}/{name}"));
    if !request.flag("link") {
        return Err(missing());
    }
    let resolved = ResolvedContainer::get_standalone(&app, &container).await?;
    let service = resolved.service.unwrap_or_default().spec.unwrap_or_default();
    let uses = service.task.unwrap_or_default().networks;
    let used = uses
        .into_iter()
        .find(|used| used.network == NETWORK)
        .ok_or_else(missing)?;
    let mut used = NetworkUse::try_from(used)?;
    let before = used.links.len();
    used.links.retain(|(alias, _)| *alias != name);
    if used.links.len() == before {
        return Err(missing());
    }
    let rpc = v1::DisconnectContainerRequest {
        container: Some(local_reference(&resolved.id)),
        request_id: request_id(),
        network: NETWORK.to_owned(),
    };
    app.shoald.containers().disconnect_container(rpc).await?;
    // Rejoin even without links: the container may be the target of another's.
    connect(&app, &resolved.id, used).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn link_env_matches_docker() {
        let container = v1::ContainerSpec {
            env: [("USER", "ada"), ("HOME", "/x")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..v1::ContainerSpec::default()
        };
        let image =
            json!({"Env": ["USER=root", "PATH=/bin", "A=b"], "ExposedPorts": {"5432/tcp": {}, "53/udp": {}}});
        let found = link_env("web", ("my-db", "db"), &container, &image);
        let found: Vec<String> = found
            .iter()
            .map(|(key, value)| format!("{key}={value}"))
            .collect();
        assert_eq!(
            found,
            [
                "MY_DB_NAME=/web/my-db",
                "MY_DB_ENV_USER=ada",
                "MY_DB_ENV_A=b",
                "MY_DB_PORT=udp://db:53",
                "MY_DB_PORT_53_UDP=udp://db:53",
                "MY_DB_PORT_53_UDP_ADDR=db",
                "MY_DB_PORT_53_UDP_PORT=53",
                "MY_DB_PORT_53_UDP_PROTO=udp",
                "MY_DB_PORT_5432_TCP=tcp://db:5432",
                "MY_DB_PORT_5432_TCP_ADDR=db",
                "MY_DB_PORT_5432_TCP_PORT=5432",
                "MY_DB_PORT_5432_TCP_PROTO=tcp",
            ]
        );
    }
}
