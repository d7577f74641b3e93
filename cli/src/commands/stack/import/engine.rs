//! Calls the API of the Docker engine on a server.

use crate::{
    commands::{Client, cluster::servers::Server, node::list_nodes},
    connect::{Connection, Host, ssh::Destination},
    context::Learned,
    failure::usage,
};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use shoal_core::model::Node;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt;

/// The time that Docker gets to start or stop a service.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Engine {
    pub(super) server: Server,
    /// Shoal's node on the same machine.
    pub(super) node: Node,
    pub(super) info: Value,
}

pub(super) struct Container<'a> {
    pub(super) engine: &'a Engine,
    pub(super) json: Value,
}

impl Engine {
    /// Returns the servers on which Docker is installed.
    pub(super) async fn open_all(
        client: &Client,
        connection: &Connection,
        mut named: Vec<Destination>,
    ) -> Result<Vec<Self>> {
        if let Some(context) = client.host.selected_context()
            && named.is_empty()
        {
            named = Learned::Servers
                .read(&context)
                .iter()
                .map(|it| it.parse().map_err(usage))
                .collect::<Result<_>>()?;
        }
        let servers = match client.host.resolve()? {
            _ if !named.is_empty() => Server::open_all(&named).await?,
            Host::Socket(path) => vec![Server::local(&path).await?],
            Host::Ssh { destinations, .. } => Server::open_all(&destinations).await?,
            Host::Tcp { .. } => {
                return Err(usage("name the machines that run Docker, such as root@a root@b"));
            }
        };
        let nodes = list_nodes(connection).await?;
        let mut engines = Vec::<Self>::new();
        for server in servers {
            let node = nodes.iter().find(|it| it.node.id.as_str() == server.fact("node"));
            let node = node
                .with_context(|| format!("{} is no node of this cluster: add it first", server.destination))?
                .node
                .clone();
            if engines.iter().all(|it| it.node.id != node.id)
                && !server.run("command -v docker || true", &[]).await?.is_empty()
            {
                let mut engine = Self {
                    server,
                    node,
                    info: Value::Null,
                };
                engine.info = engine.get("info").await?;
                // Shoal serves the socket if Docker does not.
                if engine.info["ID"] != engine.node.id.as_str() {
                    engines.push(engine);
                }
            }
        }
        ensure!(!engines.is_empty(), "Docker runs on none of these machines");
        Ok(engines)
    }

    pub(super) fn swarm_id(&self) -> &str {
        text(&self.info["Swarm"]["NodeID"])
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        self.call("GET", path, &Value::Null).await
    }

    /// Lists the objects that match a filter.
    pub(super) async fn list(&self, path: &str, key: &str, value: &str) -> Result<Vec<Value>> {
        let filter: String = json!({key: [value]})
            .to_string()
            .bytes()
            .map(|it| format!("%{it:02X}"))
            .collect();
        let separator = if path.contains('?') { '&' } else { '?' };
        Ok(items(&self.get(&format!("{path}{separator}filters={filter}")).await?).to_vec())
    }

    pub(super) async fn container(&self, id: &str) -> Result<Option<Container<'_>>> {
        Ok(self
            .find(&format!("containers/{id}/json"))
            .await?
            .map(|json| Container { engine: self, json }))
    }

    pub(super) async fn find(&self, path: &str) -> Result<Option<Value>> {
        self.request("GET", path, &Value::Null).await
    }

    pub(super) async fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        self.request(method, path, body).await?.with_context(|| {
            format!(
                "Docker on {} has not found {path}, or an object that it needs",
                self.node.name()
            )
        })
    }

    /// Uses HTTP/1.0, whose response ends with the connection.
    async fn request(&self, method: &str, path: &str, body: &Value) -> Result<Option<Value>> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let request = format!(
            "{method} /{path} HTTP/1.0\r\nHost: docker\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        // Docker cancels a request once its input ends.
        let (rest, _open) = tokio::io::duplex(1);
        let response = self
            .server
            .feed(
                "docker -H unix:///var/run/docker.sock system dial-stdio",
                &[],
                request.as_bytes().chain(rest),
            )
            .await?;
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, "null"));
        match head.split(' ').nth(1).and_then(|it| it.parse().ok()) {
            Some(200..300 | 304) => Ok(Some(serde_json::from_str(body)?)),
            Some(404) => Ok(None),
            _ => bail!(
                "Docker on {} has refused {method} {path}: {body}",
                self.node.name()
            ),
        }
    }
}

impl Container<'_> {
    pub(super) fn id(&self) -> &str {
        text(&self.json["Id"])
    }

    pub(super) fn is_running(&self) -> bool {
        self.json["State"]["Running"] == true
    }

    pub(super) fn mounts(&self) -> &[Value] {
        items(&self.json["Mounts"])
    }
}

/// Polls Docker until the function has a result.
pub(super) async fn until<T>(subject: &str, mut check: impl AsyncFnMut() -> Result<Option<T>>) -> Result<T> {
    let start = Instant::now();
    while start.elapsed() < TIMEOUT {
        if let Some(result) = check().await? {
            return Ok(result);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    bail!("timed out waiting for {subject}")
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub(super) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn keys(value: &Value) -> impl Iterator<Item = &str> {
    value
        .as_object()
        .into_iter()
        .flat_map(|it| it.keys().map(String::as_str))
}
