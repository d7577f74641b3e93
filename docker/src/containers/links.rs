//! `--link` in the default network, whose containers do not reach each other.
//!
//! A container that is linked and the one that links it meet in a network of their own kind, which is made when it is needed.
//! The variables that Docker sets for a link name the other container in place of its address: that stays right when the other
//! one is started again.

use super::found::{Found, own};
use crate::{
    answer::{Answer, empty},
    calls::App,
    images,
    refusal::Refusal,
    request::Request,
    shoald::request_id,
};
use http::StatusCode;
use serde_json::Value;
use shoal_api::v1::{self, NetworkDriver};
use shoal_core::model::{INGRESS, NetworkUse, ServiceSpec};

/// The network of containers that were linked in the default one.
const NETWORK: &str = "links";

/// Variables that say something of their own container alone.
const PRIVATE: [&str; 2] = ["HOME", "PATH"];

/// Puts a new container and those that it links into their network. `links` has the new name of each, and its own.
pub(super) async fn join(
    app: &App,
    spec: &mut ServiceSpec,
    links: &[(String, String)],
) -> Result<(), Refusal> {
    if links.is_empty() {
        return Ok(());
    }
    make_network(app).await?;
    for (name, target) in links {
        let other = Found::own(app, target).await?;
        if Found::Own(Box::new(other.clone())).running_task().is_err() {
            return Err(Refusal::bad(format!(
                "Cannot link to a non running container: /{target} AS /{}/{name}",
                spec.name
            )));
        }
        let service = other.service.clone().unwrap_or_default().spec.unwrap_or_default();
        let task = service.task.clone().unwrap_or_default();
        if !task.networks.iter().any(|used| used.network == NETWORK) {
            connect(app, &other.id, NetworkUse::default()).await?;
        }
        let stored = stored_image(app, &task.container.clone().unwrap_or_default()).await;
        let variables = variables(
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
    // The default network comes first: it has the way out.
    let own = [
        used(INGRESS),
        NetworkUse {
            links: links.to_vec(),
            ..used(NETWORK)
        },
    ];
    spec.task.networks.splice(0..0, own);
    Ok(())
}

async fn make_network(app: &App) -> Result<(), Refusal> {
    let asked = v1::CreateNetworkRequest {
        spec: Some(v1::NetworkSpec {
            name: NETWORK.to_owned(),
            driver: NetworkDriver::Bridge.into(),
            ipv6: true,
            ipv6_names: Some(false),
            ..v1::NetworkSpec::default()
        }),
        request_id: request_id(),
    };
    match app.shoald.control().create_network(asked).await {
        Err(status) => match Refusal::from(status) {
            // It is there.
            refusal if refusal.status == StatusCode::CONFLICT => Ok(()),
            refusal => Err(refusal),
        },
        Ok(_) => Ok(()),
    }
}

async fn connect(app: &App, container: &str, used: NetworkUse) -> Result<(), Refusal> {
    let network = NetworkUse {
        network: NETWORK.to_owned(),
        ..used
    };
    let asked = v1::ConnectContainerRequest {
        container: Some(own(container)),
        request_id: request_id(),
        network: Some(network.into()),
    };
    app.shoald.containers().connect_container(asked).await?;
    Ok(())
}

/// The configuration of a container's image, as far as it is here.
async fn stored_image(app: &App, container: &v1::ContainerSpec) -> Value {
    let reference = container
        .image_digest
        .clone()
        .unwrap_or_else(|| container.image.clone());
    let asked = v1::ImageInspectRequest { reference };
    let found = app.shoald.local().image_inspect(asked).await.ok();
    let stored = found.map(|found| serde_json::from_slice::<Value>(&found.into_inner().config_json));
    images::config(&stored.and_then(Result::ok).unwrap_or_default()["config"])
}

/// `DB_NAME`, `DB_PORT`, `DB_PORT_5432_TCP`, `DB_ENV_…`: what a program reads of a container that is linked as `db`.
fn variables(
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
    // Later ones win.
    let mut environment: Vec<(&str, &str)> = inherited.chain(given).collect();
    environment.reverse();
    let mut seen = std::collections::BTreeSet::new();
    for (key, value) in environment.into_iter().filter(|(key, _)| !PRIVATE.contains(key)) {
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
        let place = format!("{prefix}_PORT_{number}_{}", protocol.to_uppercase());
        all.push((place.clone(), address(port)));
        all.push((format!("{place}_ADDR"), target.to_owned()));
        all.push((format!("{place}_PORT"), number.to_string()));
        all.push((format!("{place}_PROTO"), (*protocol).to_owned()));
    }
    all
}

/// `docker rm --link CONTAINER/NAME`: both containers stay.
pub(super) async fn remove(app: App, request: Request) -> Result<Answer, Refusal> {
    let (container, name) = (request.name(), request.second());
    let missing = || Refusal::not_found(format!("No such container: {container}/{name}"));
    if !request.flag("link") {
        return Err(missing());
    }
    let found = Found::own(&app, &container).await?;
    let service = found.service.unwrap_or_default().spec.unwrap_or_default();
    let uses = service.task.unwrap_or_default().networks;
    let used = uses
        .into_iter()
        .find(|used| used.network == NETWORK)
        .ok_or_else(missing)?;
    let mut used = NetworkUse::try_from(used)?;
    let before = used.links.len();
    used.links.retain(|(known, _)| *known != name);
    if used.links.len() == before {
        return Err(missing());
    }
    let asked = v1::DisconnectContainerRequest {
        container: Some(own(&found.id)),
        request_id: request_id(),
        network: NETWORK.to_owned(),
    };
    app.shoald.containers().disconnect_container(asked).await?;
    if !used.links.is_empty() {
        connect(&app, &found.id, used).await?;
    }
    Ok(empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_link_has_the_variables_that_programs_look_for() {
        let container = v1::ContainerSpec {
            env: [("USER", "ada"), ("HOME", "/x")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..v1::ContainerSpec::default()
        };
        let image =
            json!({"Env": ["USER=root", "PATH=/bin", "A=b"], "ExposedPorts": {"5432/tcp": {}, "53/udp": {}}});
        let found = variables("web", ("my-db", "db"), &container, &image);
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
