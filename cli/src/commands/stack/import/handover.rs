//! Stops Docker's services without deleting anything, and starts them again.
//!
//! Scaling a Swarm service to zero would delete its containers and their anonymous volumes, so it gets a constraint that no
//! node meets. The record is on the server's disk before the first change.

use super::engine::{Container, Engine, items, text, until};
use crate::{commands::cluster::servers::all_of, output::note_line};
use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const STOPPED: &str = "node.id==imported-by-shoal";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Handover {
    name: String,
    /// Whether Shoal's services have started, so that Docker's data is outdated.
    pub(super) is_complete: bool,
    pub(super) services: Vec<SwarmService>,
    /// The IDs and restart policies of Compose's containers, in the order of their start.
    pub(super) containers: Vec<(String, Value)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct SwarmService {
    pub(super) id: String,
    pub(super) spec: Value,
    pub(super) running: usize,
    /// Constraints that return the tasks to their data, which Swarm does not consider.
    pub(super) pins: Vec<String>,
    /// Whether replicas on several machines have volumes of their own, for which no constraint exists.
    pub(super) is_scattered: bool,
}

impl Handover {
    pub(super) fn new(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    pub(super) async fn find<'a>(engines: &'a [Engine], name: &str) -> Result<Option<(&'a Engine, Self)>> {
        for engine in engines {
            let found = engine
                .server
                .run(r#"if [ -e "$1" ]; then cat "$1"; fi"#, &[&path(name)])
                .await?;
            if !found.is_empty() {
                return Ok(Some((
                    engine,
                    serde_json::from_str(&found)
                        .with_context(|| format!("{} on {} is damaged", path(name), engine.node.name()))?,
                )));
            }
        }
        Ok(None)
    }

    pub(super) async fn save(&self, home: &Engine) -> Result<()> {
        let script = r#"umask 077; mkdir -p "${1%/*}"; cat >"$1.new"; [ $(wc -c <"$1.new") = "$2" ]; sync "$1.new"; mv "$1.new" "$1"; sync "${1%/*}""#;
        let bytes = serde_json::to_vec(self)?;
        home.server
            .feed(
                script,
                &[&path(&self.name), &bytes.len().to_string()],
                bytes.as_slice(),
            )
            .await
            .map(drop)
    }

    pub(super) async fn stop(&self, home: &Engine, containers: &[&Container<'_>]) -> Result<()> {
        for it in containers.iter().filter(|it| it.is_running()) {
            ensure!(
                it.engine
                    .container(it.id())
                    .await?
                    .is_some_and(|it| it.is_running()),
                "Docker has replaced the container {} meanwhile: repeat the command",
                it.json["Name"]
            );
        }
        self.save(home).await?;
        for service in &self.services {
            let mut spec = with_constraints(&service.spec, &[STOPPED.to_owned()]);
            // The routing mesh holds a port even without tasks.
            spec["EndpointSpec"]["Ports"] = json!([]);
            spec["UpdateConfig"] =
                json!({"Parallelism": 0, "Order": "stop-first", "FailureAction": "continue"});
            update(home, &service.id, &spec).await?;
        }
        for (id, _) in self.containers.iter().rev() {
            // Otherwise it would start again after a reboot.
            set_restart_policy(home, id, &json!({"Name": "no"})).await?;
            home.call("POST", &format!("containers/{id}/stop"), &Value::Null)
                .await?;
        }
        for service in &self.services {
            let is_active = |task: &Value| {
                ["starting", "running"].contains(&text(&task["Status"]["State"]))
                    && containers.iter().any(|it| task["NodeID"] == it.engine.swarm_id())
            };
            until("Docker's tasks to stop", async || {
                Ok((!home
                    .list("tasks", "service", &service.id)
                    .await?
                    .iter()
                    .any(is_active))
                .then_some(()))
            })
            .await?;
        }
        Ok(())
    }

    pub(super) fn check_reversible(&self) -> Result<()> {
        let names = Vec::from_iter(
            self.services
                .iter()
                .filter(|it| it.is_scattered)
                .map(|it| text(&it.spec["Name"])),
        );
        ensure!(
            names.is_empty(),
            "Swarm cannot return the replicas of {} to the machines that have their volumes",
            names.join(", ")
        );
        Ok(())
    }

    /// Fails if the user has removed the services from Docker.
    pub(super) async fn check_resumable(&self, home: &Engine) -> Result<()> {
        self.check_reversible()?;
        let services = self.services.iter().map(|it| format!("services/{}", it.id));
        for object in services.chain(
            self.containers
                .iter()
                .map(|it| format!("containers/{}/json", it.0)),
        ) {
            ensure!(
                home.find(&object).await?.is_some(),
                "Docker no longer has all services of {}, so nothing was changed; deleting {} on {} forgets the import",
                self.name,
                path(&self.name),
                home.node.name()
            );
        }
        Ok(())
    }

    pub(super) async fn resume(&self, home: &Engine) -> Result<()> {
        let mut results = Vec::new();
        for (id, policy) in &self.containers {
            results.push(set_restart_policy(home, id, policy).await);
            results.push(
                home.call("POST", &format!("containers/{id}/start"), &Value::Null)
                    .await
                    .map(drop),
            );
        }
        let mut resumed = Vec::new();
        let services = self.services.iter().filter(|it| !it.is_scattered);
        for service in services.clone() {
            // The user may have deployed it again.
            if constraints(&home.get(&format!("services/{}", service.id)).await?["Spec"])
                .contains(&json!(STOPPED))
            {
                results
                    .push(update(home, &service.id, &with_constraints(&service.spec, &service.pins)).await);
                resumed.push(service);
            }
        }
        all_of(results)?;
        for service in services {
            let name = text(&service.spec["Name"]);
            let is_resumed = resumed.iter().any(|it| it.id == service.id);
            let remark = if is_resumed && !service.pins.is_empty() {
                ", which a new constraint keeps with its data"
            } else {
                ""
            };
            note_line(&format!("Waiting for Docker's service {name}{remark}"));
            let runs = |it: &&Value| it["Status"]["State"] == "running" && it["DesiredState"] == "running";
            let wanted = if is_resumed {
                service.running
            } else {
                service.running.min(1)
            };
            until(name, async || {
                Ok((home
                    .list("tasks", "service", &service.id)
                    .await?
                    .iter()
                    .filter(runs)
                    .count()
                    >= wanted)
                    .then_some(()))
            })
            .await?;
        }
        home.server.run(r#"rm -f "$1""#, &[&path(&self.name)]).await?;
        self.check_reversible().context("some services stay stopped: copy their volumes to one machine, and deploy them there with Docker")
    }
}

fn path(name: &str) -> String {
    format!("/var/lib/shoal-import/{name}.json")
}

fn constraints(spec: &Value) -> &[Value] {
    items(&spec["TaskTemplate"]["Placement"]["Constraints"])
}

fn with_constraints(old: &Value, added: &[String]) -> Value {
    let mut spec = old.clone();
    let added = added
        .iter()
        .map(|it| json!(it))
        .filter(|it| !constraints(old).contains(it));
    spec["TaskTemplate"]["Placement"]["Constraints"] =
        constraints(old).iter().cloned().chain(added).collect();
    spec
}

/// Repeats the update if Swarm has changed the service's status since it was read.
async fn update(home: &Engine, id: &str, spec: &Value) -> Result<()> {
    let version = async || anyhow::Ok(home.get(&format!("services/{id}")).await?["Version"]["Index"].take());
    until("an update", async || {
        let read = version().await?;
        match home
            .call("POST", &format!("services/{id}/update?version={read}"), spec)
            .await
        {
            Err(_) if version().await? != read => Ok(None),
            result => result.map(|_| Some(())),
        }
    })
    .await
}

async fn set_restart_policy(home: &Engine, id: &str, policy: &Value) -> Result<()> {
    home.call(
        "POST",
        &format!("containers/{id}/update"),
        &json!({"RestartPolicy": policy}),
    )
    .await
    .map(drop)
}
