//! `shoal stack import`: takes over a running Swarm stack or Compose project from Docker.
//!
//! Everything that can be refused is checked while Docker still serves. Only `handover` changes Docker's services.

mod compose;
mod engine;
mod handover;
mod images;
mod placement;
mod secrets;
mod swarm;
mod volumes;

use super::{
    Client,
    deploy::{self, DeployArgs},
    destination::services_of,
};
use crate::{
    commands::{request_id, service::print_warnings},
    compose_files::ComposeArgs,
    connect::{Connection, ssh::Destination},
    output::{note_line, one_line, print},
    response::rpc_error,
};
use anyhow::{Context, Result, ensure};
use engine::{Container, Engine};
use handover::Handover;
use shoal_api::v1;
use shoal_compose::Loaded;
use shoal_core::model::{Mode, StackNetwork, StackPayload, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ImportArgs {
    /// Name of Docker's stack or project
    #[arg(value_parser = parse_name)]
    name: String,
    /// Machines that run it (default: the servers from `cluster setup`, or this machine)
    #[arg(value_name = "[USER@]HOST[:PORT]")]
    servers: Vec<Destination>,
    /// Check everything and show the plan, but change nothing
    #[arg(long)]
    plan: bool,
    /// Remove Shoal's stack, and start Docker's services again
    #[arg(long, conflicts_with = "plan")]
    undo: bool,
    /// Accept services that Docker could not start on their data again
    #[arg(long, conflicts_with = "undo")]
    one_way: bool,
}

/// An application as Docker runs it, with its translation.
struct Import<'a> {
    /// The Swarm manager, or the machine of the Compose project.
    home: &'a Engine,
    spec: StackSpec,
    /// The files of a Compose project.
    project: Option<Loaded>,
    /// The running containers of each service, or else its last one.
    containers: BTreeMap<String, Vec<Container<'a>>>,
    /// The networks, secrets and configs that are external to the stack and missing in Shoal, as kind and name.
    external: BTreeSet<(&'static str, String)>,
    handover: Handover,
    warnings: Vec<String>,
}

fn parse_name(text: &str) -> Result<String, &'static str> {
    let is_valid = text.starts_with(|it: char| it.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_".contains(it));
    is_valid
        .then(|| text.to_owned())
        .ok_or("expected letters, digits, - and _")
}

pub(crate) async fn run(client: &Client, args: ImportArgs) -> Result<()> {
    let connection = client.connect().await?;
    let name = &args.name;
    let engines = Engine::open_all(client, &connection, args.servers.clone()).await?;
    let client = Client::over(connection.clone());
    let services = services_of(&connection, name).await?;
    match Handover::find(&engines, name).await? {
        Some((home, record)) if args.undo => {
            record.check_resumable(home).await?;
            if !services.is_empty() {
                super::rm::remove_and_wait(&client, name).await?;
                note_line(
                    "shoal: warning: Docker's volumes lack the writes since the import; `shoal volume export` reads them",
                );
            }
            record.resume(home).await?;
            return print(&format!("Docker runs {name} again.\n"));
        }
        Some(_) if !services.is_empty() => {
            note_line(&format!("{name} is imported already."));
            let ids = if args.plan {
                Vec::new()
            } else {
                services.iter().map(|it| it.service.id.to_string()).collect()
            };
            return DeployArgs::new(ComposeArgs::default())
                .wait
                .wait(&connection, ids)
                .await;
        }
        Some((home, record)) => {
            ensure!(
                !args.plan && !record.is_complete,
                "an earlier import has stopped Docker's {name}: deploy it with Shoal's data, or return to Docker's with --undo"
            );
            note_line("Starting Docker's services again, to repeat the interrupted import");
            record.resume(home).await?;
        }
        None => {
            ensure!(
                !args.undo,
                "none of these machines has a record of an import of {name}"
            );
            ensure!(
                services.is_empty(),
                "Shoal has a stack {name} already: remove it first"
            );
        }
    }
    let import = match swarm::read(&connection, &engines, name, args.plan).await? {
        Some(import) => import,
        None => compose::read(&connection, &engines, name).await?,
    };
    if !args.one_way {
        import
            .handover
            .check_reversible()
            .context("--undo would not work; pass --one-way to import without it")?;
    }
    Box::pin(import.run(&client, &engines, args.plan)).await
}

impl<'a> Import<'a> {
    fn new(home: &'a Engine, spec: StackSpec) -> Self {
        Self {
            home,
            handover: Handover::new(&spec.name),
            spec,
            project: None,
            containers: BTreeMap::new(),
            external: BTreeSet::new(),
            warnings: Vec::new(),
        }
    }

    async fn run(mut self, client: &Client, engines: &'a [Engine], plan: bool) -> Result<()> {
        let connection = client.connect().await?;
        self.keep_ended_services();
        let copies = volumes::plan(&mut self, &connection, engines).await?;
        let labels = placement::plan(&mut self, engines).await?;
        self.warn_of_neighbours().await?;
        let request = v1::DeployStackRequest {
            spec: Some(self.spec.clone().into()),
            known_format: shoal_core::store::ENTRY_VERSION,
            plan: true,
            no_resolve_image: true,
            ..Default::default()
        };
        let planned = connection.control().deploy_stack(request).await;
        print(&deploy::describe(planned.map_err(rpc_error)?.get_ref(), true))?;
        let steps = labels
            .iter()
            .map(|(node, label)| format!("add the label {label} to node {node}"))
            .chain(copies.iter().map(ToString::to_string));
        print(&String::from_iter(
            steps.map(|it| format!("Would {}\n", one_line(&it))),
        ))?;
        print_warnings(&self.warnings);
        if plan {
            return Ok(());
        }
        images::copy(&mut self, &connection, engines).await?;
        for (node, label) in &labels {
            crate::commands::node::add_label(client, node, label).await?;
        }
        self.create_external(&connection).await?;
        note_line("Stopping Docker's services. After an interruption, repeat the command or add --undo.");
        let transfer = async {
            self.handover
                .stop(self.home, &Vec::from_iter(self.containers.values().flatten()))
                .await?;
            volumes::copy(&copies).await?;
            self.deploy(&connection).await
        };
        let result = Box::pin(transfer).await;
        let name = &self.spec.name;
        let services = services_of(&connection, name).await?;
        if services.is_empty() {
            note_line("Starting Docker's services again");
            self.handover
                .resume(self.home)
                .await
                .with_context(|| format!("after {result:?}"))?;
            return result.context("the import has failed, and Docker serves again");
        }
        self.handover.is_complete = true;
        self.handover.save(self.home).await?;
        note_line(&format!(
            "Docker keeps its data. `shoal stack import {name} --undo` returns to it."
        ));
        DeployArgs::new(ComposeArgs::default())
            .wait
            .wait(
                &connection,
                services.iter().map(|it| it.service.id.to_string()).collect(),
            )
            .await?;
        print(&format!("Shoal runs {name}.\n"))
    }

    async fn deploy(&self, connection: &Connection) -> Result<()> {
        let mut args = DeployArgs {
            no_build: true,
            host_paths: self.project.is_none(),
            resolve_image: "never".to_owned(),
            ..DeployArgs::new(ComposeArgs::default())
        };
        args.wait.detach = true;
        let loaded = Loaded {
            never_pulled: BTreeSet::new(),
            ..self.project.clone().unwrap_or_default()
        };
        deploy::apply(connection.clone(), args, loaded, self.spec.clone()).await
    }

    /// Keeps a migration from running again.
    fn keep_ended_services(&mut self) {
        self.spec.services.retain(|name, service| {
            if self
                .containers
                .get(name)
                .into_iter()
                .flatten()
                .any(Container::is_running)
            {
                return true;
            }
            self.warnings.push(format!(
                "service {name} does not run in Docker, and starts only with the next deploy"
            ));
            match &mut service.mode {
                Mode::Replicated { replicas: count }
                | Mode::ReplicatedJob {
                    completions: count, ..
                } => *count = 0,
                Mode::Global | Mode::GlobalJob => return false,
            }
            true
        });
    }

    async fn warn_of_neighbours(&mut self) -> Result<()> {
        let own = Vec::from_iter(self.containers.values().flatten());
        let networks = BTreeSet::from_iter(
            own.iter()
                .flat_map(|it| engine::keys(&it.json["NetworkSettings"]["Networks"])),
        );
        for network in networks
            .into_iter()
            .filter(|it| !["ingress", "host", "none"].contains(it))
        {
            let members = self.home.list("containers/json", "network", network).await?;
            if !network.starts_with(&format!("{}_", self.spec.name))
                || members
                    .iter()
                    .any(|it| own.iter().all(|own| it["Id"] != own.id()))
            {
                self.warnings.push(format!("Docker's other containers in the network {network} cannot reach these services until they are imported too"));
            }
        }
        if own
            .iter()
            .flat_map(|it| it.mounts())
            .any(|it| engine::text(&it["Source"]).ends_with("/docker.sock"))
        {
            self.warnings.push("a service mounts docker.sock, and sees Docker's containers as long as Docker has that socket".to_owned());
        }
        Ok(())
    }

    async fn create_external(&mut self, connection: &Connection) -> Result<()> {
        for (kind, name) in &self.external {
            let payloads = match *kind {
                "secret" => &mut self.spec.secrets,
                "config" => &mut self.spec.configs,
                _ => {
                    if let Some(declared) = self.spec.networks.get_mut(name)
                        && let StackNetwork::Own(spec) = declared.clone()
                    {
                        *declared = StackNetwork::External(spec.name.clone());
                        let request = v1::CreateNetworkRequest {
                            spec: Some(spec.into()),
                            request_id: request_id(),
                        };
                        connection
                            .control()
                            .create_network(request)
                            .await
                            .map_err(rpc_error)?;
                    }
                    continue;
                }
            };
            if let Some(StackPayload::Own {
                spec,
                content: Some(content),
            }) = payloads.insert(name.clone(), StackPayload::External(name.clone()))
            {
                let request = v1::CreatePayloadRequest {
                    spec: Some(spec.into()),
                    content: content.bytes().to_vec(),
                    request_id: request_id(),
                };
                connection
                    .payloads()
                    .create_payload(request)
                    .await
                    .map_err(rpc_error)?;
            }
        }
        Ok(())
    }

    /// Declares one of Docker's networks under `key`.
    async fn add_network(
        &mut self,
        connection: &Connection,
        key: String,
        network: &serde_json::Value,
    ) -> Result<()> {
        let name = engine::text(&network["Name"]).to_owned();
        if network["Labels"][shoal_core::model::STACK_LABEL] != self.spec.name {
            if connection
                .control()
                .get_network(v1::GetNetworkRequest {
                    reference: name.clone(),
                })
                .await
                .is_ok()
            {
                self.spec.networks.insert(key, StackNetwork::External(name));
                return Ok(());
            }
            self.external.insert(("network", key.clone()));
        }
        ensure!(
            matches!(engine::text(&network["Driver"]), "overlay" | "bridge"),
            "the network {name} has the driver {}: create it in Shoal first, as an external network",
            network["Driver"]
        );
        // Docker keeps its subnets, so the network gets others.
        let spec = shoal_core::model::NetworkSpec {
            name,
            ipv6: true,
            ipv6_names: Some(network["EnableIPv6"] == true),
            internal: network["Internal"] == true,
            attachable: network["Attachable"] == true,
            ..Default::default()
        };
        self.spec.networks.insert(key, StackNetwork::Own(spec));
        Ok(())
    }
}
