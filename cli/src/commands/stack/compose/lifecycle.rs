//! `compose start`, `stop`, `restart`, `kill`, `rm`, `scale` and `wait`.

use super::{
    Services, access,
    containers::{Container, ProjectState, State, watch_until},
    startup::{self, Goal},
};
use crate::{
    commands::{
        request_id,
        service::{self, force_update, parse_scale},
        stack::{
            destination::Destination,
            down,
            up::{self, UpOptions},
        },
    },
    failure::Exit,
    output::{note_line, print},
    progress::wait_for_removal,
    response::rpc_error,
    terminal::confirm,
};
use anyhow::{Result, bail, ensure};
use shoal_api::v1::{self, ServiceAction};
use shoal_core::model::{Service, StopOptions};
use std::{collections::BTreeSet, time::Duration};

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct StartArgs {
    /// Wait until the services are running and healthy
    #[arg(long)]
    pub(super) wait: bool,
    /// Seconds after which --wait fails
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    pub(super) wait_timeout: Option<u64>,
    #[command(flatten)]
    pub(super) services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct StopArgs {
    /// Seconds that a container gets to stop (default: its `stop_grace_period`)
    #[arg(short, long, value_name = "SECONDS")]
    pub(super) timeout: Option<u64>,
    #[command(flatten)]
    pub(super) services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RestartArgs {
    /// Seconds that a container gets to stop (default: its `stop_grace_period`)
    #[arg(short, long, value_name = "SECONDS")]
    pub(super) timeout: Option<u64>,
    /// Do not restart the services that depend on these with `restart: true`
    #[arg(long)]
    pub(super) no_deps: bool,
    #[command(flatten)]
    pub(super) services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct KillArgs {
    /// Signal to send, by name or number
    #[arg(short, long, value_name = "SIGNAL", default_value = "SIGKILL")]
    signal: String,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RmArgs {
    /// Do not ask for confirmation
    #[arg(short, long)]
    force: bool,
    /// Stop the services first
    #[arg(short, long)]
    stop: bool,
    /// Also remove their anonymous volumes
    #[arg(short, long)]
    volumes: bool,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct ScaleArgs {
    /// Do not start the dependencies of these services
    #[arg(long)]
    no_deps: bool,
    /// Services with their numbers of replicas
    #[arg(required = true, value_name = "SERVICE=REPLICAS", value_parser = parse_scale)]
    scales: Vec<v1::Scale>,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct WaitArgs {
    /// Remove the project afterwards
    #[arg(long)]
    down_project: bool,
    /// Services
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

pub(super) async fn start(mut destination: Destination, args: &StartArgs) -> Result<()> {
    let named = destination.select(&args.services.names).await?;
    ensure!(
        !named.is_empty(),
        "there is no container to start; `shoal compose up` creates them"
    );
    let all = destination.services().await?;
    let mut services = expand(named, &all, depends_on);
    if !destination.is_dev {
        // A server repeats a completed migration only on request.
        let state = ProjectState::read(&destination).await?;
        services.retain(|service| {
            let containers = state.containers(&service.id);
            let has_succeeded = containers
                .iter()
                .all(|container| container.has_ended() && container.exit_code() == Some(0));
            let name = destination.short_name(&service.spec.name);
            let is_named = args.services.names.iter().any(|named| named == name);
            is_named || service.is_stopped() || !state.is_awaited(service) || !has_succeeded
        });
    }
    start_in_order(&destination, &services).await?;
    if args.wait {
        startup::wait(
            &destination,
            &services,
            Goal::Healthy(args.wait_timeout.map(Duration::from_secs)),
        )
        .await
    } else {
        Ok(())
    }
}

pub(super) async fn stop(mut destination: Destination, args: &StopArgs) -> Result<()> {
    let services = destination.select(&args.services.names).await?;
    stop_in_order(&destination, &services, args.timeout).await
}

pub(super) async fn restart(mut destination: Destination, args: &RestartArgs) -> Result<()> {
    let named = destination.select(&args.services.names).await?;
    let all = destination.select(&[]).await?;
    let follows = |chosen: &Service, other: &Service| {
        let mut dependencies = other.spec.depends_on.iter();
        !args.no_deps
            && dependencies.any(|dependency| dependency.restart && dependency.service == chosen.spec.name)
    };
    for wave in waves(&expand(named, &all, follows)) {
        // A server replaces its replicas one by one, so that the service stays available.
        let state = ProjectState::read(&destination).await?;
        let is_rolled = |service: &Service| {
            !destination.is_dev && !service.spec.mode.is_job() && !state.has_finished(service)
        };
        let (rolled, others): (Vec<_>, Vec<_>) = wave.into_iter().partition(is_rolled);
        ensure!(
            rolled.is_empty() || args.timeout.is_none(),
            "--timeout cannot apply to the rolling restart on a server; set stop_grace_period"
        );
        for service in rolled {
            force_update(
                &destination.client,
                &service.spec.name,
                service::WaitArgs::default(),
            )
            .await?;
        }
        restart_now(&destination, &others, args.timeout).await?;
    }
    Ok(())
}

pub(super) async fn kill(mut destination: Destination, args: &KillArgs) -> Result<()> {
    let services = destination.select(&args.services.names).await?;
    let signal = args.signal.to_uppercase();
    if !matches!(signal.trim_start_matches("SIG"), "KILL" | "9") {
        return access::signal(&destination, &services, &signal).await;
    }
    // As in Docker, a restart policy does not undo a kill.
    let options = StopOptions {
        grace: Some(Duration::ZERO),
        signal: Some("KILL".to_owned()),
    };
    stop_now(&destination, &services, options).await
}

pub(super) async fn rm(mut destination: Destination, args: &RmArgs) -> Result<()> {
    let mut services = destination.select(&args.services.names).await?;
    if args.stop {
        stop_in_order(&destination, &services, None).await?;
    }
    let state = ProjectState::read(&destination).await?;
    let is_down = |container: &Container<'_>| matches!(container.state(), State::Exited | State::Created);
    services.retain(|service| {
        let is_dormant = service.is_scheduled() || service.spec.automation.autoscale.is_some();
        (args.stop || service.is_stopped() || !is_dormant)
            && state.containers(&service.id).iter().all(is_down)
    });
    let names = Vec::from_iter(services.iter().map(|service| service.spec.name.as_str())).join(", ");
    if services.is_empty() {
        note_line("No stopped containers");
    } else if args.force || confirm(&format!("Going to remove {names}"))? {
        remove(&destination, &services).await?;
        if args.volumes && destination.is_dev {
            down::remove_volumes(&destination, &BTreeSet::new(), &services).await?;
        }
    }
    Ok(())
}

pub(super) async fn scale(mut destination: Destination, args: ScaleArgs) -> Result<()> {
    let names = Vec::from_iter(args.scales.iter().map(|scale| scale.reference.clone()));
    if !destination.is_dev {
        // Scaling a server's service must not deploy the working copy.
        let services = destination.select(&names).await?;
        set_replicas(&destination, &args.scales).await?;
        let ids = services.iter().map(|service| service.id.to_string()).collect();
        return service::WaitArgs::default()
            .wait(&destination.connection, ids)
            .await;
    }
    let mut options = UpOptions::of_services(names);
    (options.scale, options.no_deps) = (args.scales, args.no_deps);
    let services = up::deploy(&mut destination, &options).await?;
    startup::wait(&destination, &services, Goal::Started).await
}

pub(super) async fn wait(mut destination: Destination, args: &WaitArgs) -> Result<()> {
    let services = destination.select(&args.services).await?;
    ensure!(!services.is_empty(), "there is no container to wait for");
    let examine = |state: &ProjectState| {
        let containers = state.containers_of(&services).into_iter();
        let codes = containers.map(|container| (container.name(), container.exit_code().unwrap_or(1)));
        ensure!(
            state.services().count() == services.len(),
            "a service was removed while this command waited for it"
        );
        Ok(state
            .services()
            .all(|service| state.has_finished(service))
            .then(|| Vec::from_iter(codes)))
    };
    let codes = watch_until(&destination.connection, &services, examine).await?;
    for (name, code) in &codes {
        print(&format!("container {name:?} exited with status code {code}\n"))?;
    }
    if args.down_project {
        down::remove_stack(&destination).await?;
    }
    codes.iter().try_for_each(|(_, code)| Exit::check(*code))
}

/// Stops each service after those that depend on it, and waits for the processes to exit.
pub(in crate::commands::stack) async fn stop_in_order(
    destination: &Destination,
    services: &[Service],
    timeout: Option<u64>,
) -> Result<()> {
    for wave in waves(services).into_iter().rev() {
        stop_now(destination, &wave, within(timeout)).await?;
    }
    Ok(())
}

/// Starts the services. The cluster starts each one after its dependencies.
pub(in crate::commands::stack) async fn start_in_order(
    destination: &Destination,
    services: &[Service],
) -> Result<()> {
    request(
        destination,
        services,
        ServiceAction::Start,
        StopOptions::default(),
    )
    .await?;
    startup::wait(destination, services, Goal::Started).await
}

/// Starts the services without waiting, and scales them.
pub(in crate::commands::stack) async fn start_as_deployed(
    destination: &Destination,
    services: &[Service],
    scales: &[v1::Scale],
) -> Result<()> {
    request(
        destination,
        services,
        ServiceAction::Start,
        StopOptions::default(),
    )
    .await?;
    set_replicas(destination, scales).await
}

pub(in crate::commands::stack) async fn restart_now(
    destination: &Destination,
    services: &[Service],
    timeout: Option<u64>,
) -> Result<()> {
    request(destination, services, ServiceAction::Restart, within(timeout)).await?;
    startup::wait(destination, services, Goal::Started).await
}

/// Removes the services, and waits until their containers are gone.
pub(in crate::commands::stack) async fn remove(
    destination: &Destination,
    services: &[Service],
) -> Result<()> {
    for service in services {
        note_line(&format!("Removing service {}", service.spec.name));
        let request = v1::RemoveServiceRequest {
            reference: service.id.to_string(),
            request_id: request_id(),
        };
        let removed = destination.connection.control().remove_service(request).await;
        service::print_notes(&removed.map_err(rpc_error)?.get_ref().notes);
    }
    wait_for_removal(
        &destination.connection,
        services.iter().map(|service| service.id.to_string()).collect(),
    )
    .await
}

async fn stop_now(destination: &Destination, services: &[Service], options: StopOptions) -> Result<()> {
    request(destination, services, ServiceAction::Stop, options).await?;
    let examine = |state: &ProjectState| {
        for service in state.services() {
            if state
                .tasks(&service.id)
                .any(|task| task.is_abandoned() && !task.status.state.is_terminal())
            {
                bail!(
                    "a task of {} is on a node that is down, and stops only when that returns",
                    service.spec.name
                );
            }
        }
        Ok(state
            .services()
            .all(|service| {
                state
                    .tasks(&service.id)
                    .all(|task| task.status.state.is_terminal())
            })
            .then_some(()))
    };
    tokio::select! {
        result = watch_until(&destination.connection, services, examine) => result,
        Some(error) = Box::pin(access::kill_failure(destination, services)) => Err(error),
    }
}

async fn request(
    destination: &Destination,
    services: &[Service],
    action: ServiceAction,
    stop: StopOptions,
) -> Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let verb = match action {
        ServiceAction::Stop => "Stopping",
        ServiceAction::Restart => "Restarting",
        ServiceAction::Start | ServiceAction::Unspecified => "Starting",
    };
    let request = v1::ChangeServicesRequest {
        references: services.iter().map(|service| service.id.to_string()).collect(),
        action: action.into(),
        stop: Some(stop.into()),
        request_id: request_id(),
    };
    let response = destination.connection.control().change_services(request).await;
    service::print_warnings(&response.map_err(rpc_error)?.into_inner().warnings);
    services
        .iter()
        .for_each(|service| note_line(&format!("{verb} service {}", service.spec.name)));
    Ok(())
}

async fn set_replicas(destination: &Destination, scales: &[v1::Scale]) -> Result<()> {
    if scales.is_empty() {
        return Ok(());
    }
    let qualify = |scale: &v1::Scale| v1::Scale {
        reference: format!("{}_{}", destination.stack, scale.reference),
        replicas: scale.replicas,
    };
    let request = v1::ScaleServicesRequest {
        scales: scales.iter().map(qualify).collect(),
        request_id: request_id(),
    };
    let response = destination.connection.control().scale_services(request).await;
    service::print_warnings(&response.map_err(rpc_error)?.into_inner().warnings);
    Ok(())
}

fn within(seconds: Option<u64>) -> StopOptions {
    StopOptions {
        grace: seconds.map(Duration::from_secs),
        signal: None,
    }
}

fn depends_on(service: &Service, other: &Service) -> bool {
    let name = &other.spec.name;
    service
        .spec
        .depends_on
        .iter()
        .any(|dependency| dependency.service == *name)
        || service.spec.task.container.shares_with() == Some(name)
}

/// Adds the services to which a chosen one leads, directly or not.
fn expand(
    mut chosen: Vec<Service>,
    all: &[Service],
    leads_to: impl Fn(&Service, &Service) -> bool,
) -> Vec<Service> {
    let mut known = BTreeSet::from_iter(chosen.iter().map(|service| service.id.clone()));
    let mut next = 0;
    while let Some(service) = chosen.get(next).cloned() {
        chosen.extend(
            all.iter()
                .filter(|other| leads_to(&service, other) && known.insert(other.id.clone()))
                .cloned(),
        );
        next += 1;
    }
    chosen
}

/// Groups the services so that each comes after its dependencies. The members of a cycle come last.
fn waves(services: &[Service]) -> Vec<Vec<Service>> {
    let mut rest = services.to_vec();
    let mut waves = Vec::new();
    while !rest.is_empty() {
        let is_first = |service: &Service| !rest.iter().any(|other| depends_on(service, other));
        let (first, later): (Vec<_>, Vec<_>) = rest.iter().cloned().partition(is_first);
        let (wave, later) = if first.is_empty() {
            (later, first)
        } else {
            (first, later)
        };
        waves.push(wave);
        rest = later;
    }
    waves
}
