//! `compose start`, `stop`, `restart`, `kill`, `rm`, `scale` and `wait`.

use super::{
    Services, access,
    containers::{Container, ProjectState, State, watch_until},
};
use crate::{
    commands::{
        request_id,
        service::{self, force_update, parse_scale},
        stack::{
            destination::Destination,
            down::removal::{Removal, Volumes},
            up::{self, UpOptions},
        },
        support::has_safe_changes,
    },
    connect::Connection,
    failure::Exit,
    journal,
    output::{note_line, print},
    progress::Wait,
    response::rpc_error,
    terminal::confirm,
};
use anyhow::{Result, ensure};
use shoal_api::v1::{self, ServiceAction};
use shoal_core::{
    model::{Mode, Service, StartCondition, StopOptions},
    report::verdict::Goal,
};
use std::{collections::BTreeSet, time::Duration};

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct StartArgs {
    #[command(flatten)]
    pub(super) force: journal::Force,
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
    #[command(flatten)]
    pub(super) force: journal::Force,
    /// Seconds that a container gets to stop (default: its `stop_grace_period`)
    #[arg(short, long, value_name = "SECONDS")]
    pub(super) timeout: Option<u64>,
    #[command(flatten)]
    pub(super) services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RestartArgs {
    #[command(flatten)]
    pub(super) force: journal::Force,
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
    #[command(flatten)]
    pub(super) force: journal::Force,
    /// Signal to send, by name or number
    #[arg(short, long, value_name = "SIGNAL", default_value = "SIGKILL")]
    signal: String,
    #[command(flatten)]
    services: Services,
}

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RmArgs {
    /// Do not ask before the removal; a loss also needs --accept-loss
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
    #[command(flatten)]
    pub(super) force: journal::Force,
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
    pub(super) down_project: bool,
    /// Services
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

/// Removes the one-off services that are neither stopped nor among `names`. A server runs one again only on request.
fn skip_one_offs(destination: &Destination, services: &mut Vec<Service>, all: &[Service], names: &[String]) {
    let conditions = all.iter().flat_map(|service| &service.spec.depends_on);
    let awaited = conditions.filter(|other| other.condition == StartCondition::Completed);
    let awaited = BTreeSet::from_iter(awaited.map(|other| &other.service));
    services.retain(|service| {
        let spec = &service.spec;
        let is_one_off = awaited.contains(&spec.name) || (spec.mode.is_job() && !service.is_scheduled());
        let is_named = names
            .iter()
            .any(|name| name == destination.short_name(&spec.name));
        destination.is_dev
            || is_named
            || !is_one_off
            || (service.is_stopped() && !service.release.is_withdrawn)
    });
}

/// Returns whether the service would still have no replica after a start.
fn has_no_replicas(service: &Service) -> bool {
    let spec = &service.spec;
    spec.mode == Mode::Replicated { replicas: 0 }
        && spec.lifecycle.stopped_replicas.unwrap_or(0) == 0
        && spec.automation.autoscale.is_none()
}

pub(super) async fn start(mut destination: Destination, args: &StartArgs) -> Result<()> {
    let named = destination.select(&args.services.names).await?;
    ensure!(
        !named.is_empty(),
        "there is no container to start; `shoal compose up` creates them"
    );
    for service in named.iter().filter(|service| has_no_replicas(service)) {
        let name = destination.short_name(&service.spec.name);
        let message = format!(
            "service {name} is scaled to 0, so it has no container to start; use `shoal compose scale {name}=1`"
        );
        ensure!(
            args.services.names.is_empty() && !named.iter().all(has_no_replicas),
            message
        );
        journal::warn(message);
    }
    let all = destination.services().await?;
    let mut services = expand(named, &all, depends_on);
    skip_one_offs(&destination, &mut services, &all, &args.services.names);
    start_as_deployed(&destination.connection, &services, &[]).await?;
    await_start(
        &destination,
        Wait::of(&services, Goal::Started),
        args.wait,
        args.wait_timeout,
    )
    .await
}

/// Waits until the services have started on a laptop, or with `--wait` are healthy. On servers, they must be ready.
pub(in crate::commands::stack) async fn await_start(
    destination: &Destination,
    mut wait: Wait,
    needs_health: bool,
    timeout: Option<u64>,
) -> Result<()> {
    let on_laptop = if needs_health {
        Goal::Settled
    } else {
        Goal::Started
    };
    for target in &mut wait.targets {
        target.goal = if destination.is_dev {
            on_laptop
        } else {
            Goal::Ready
        };
    }
    wait.limit = time_limit(timeout);
    if destination.is_dev {
        wait.silently(&destination.connection).await
    } else {
        wait.follow(&destination.connection).await
    }
}

/// Converts `--wait-timeout`, in which 0 means no limit.
pub(in crate::commands::stack) fn time_limit(seconds: Option<u64>) -> Option<Duration> {
    seconds.filter(|seconds| *seconds > 0).map(Duration::from_secs)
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
    let mut services = expand(named, &all, follows);
    skip_one_offs(&destination, &mut services, &all, &args.services.names);
    let connection = &destination.connection;
    let since = Wait::now(connection).await?;
    let await_restart = async |services: &[Service]| {
        let mut wait = Wait::of(services, Goal::Started);
        wait.since = since;
        wait.targets
            .iter_mut()
            .for_each(|target| target.is_restart = true);
        await_start(&destination, wait, false, None).await
    };
    if has_safe_changes(connection).await? {
        let request = v1::ChangeServicesRequest {
            in_order: true,
            // A server replaces its replicas one by one, so that the service stays available.
            rolling: !destination.is_dev,
            ..message(&services, ServiceAction::Restart, within(args.timeout))
        };
        send(connection, &services, request).await?;
        return await_restart(&services).await;
    }
    for wave in waves(&services) {
        begin_restart(&destination, &wave, args.timeout).await?;
        await_restart(&wave).await?;
    }
    Ok(())
}

/// Restarts one wave in a cluster whose upgrade is not finalised.
async fn begin_restart(destination: &Destination, wave: &[Service], timeout: Option<u64>) -> Result<()> {
    let state = ProjectState::read(destination).await?;
    let is_rolled = |service: &Service| {
        !destination.is_dev && !service.spec.mode.is_job() && !state.has_finished(service)
    };
    let (rolled, others): (Vec<_>, Vec<_>) = wave.iter().cloned().partition(is_rolled);
    ensure!(
        rolled.is_empty() || timeout.is_none(),
        "--timeout cannot apply to the rolling restart on a server; set stop_grace_period"
    );
    for service in rolled {
        let wait = service::WaitArgs {
            detach: true,
            ..service::WaitArgs::default()
        };
        force_update(&destination.client, &service.spec.name, wait).await?;
    }
    request(
        &destination.connection,
        &others,
        ServiceAction::Restart,
        within(timeout),
    )
    .await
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
    request(&destination.connection, &services, ServiceAction::Stop, options).await?;
    await_stop(&destination, &services).await
}

pub(super) async fn rm(mut destination: Destination, args: &RmArgs) -> Result<()> {
    let mut services = destination.select(&args.services.names).await?;
    let state = ProjectState::read(&destination).await?;
    let is_down = |container: &Container<'_>| matches!(container.state(), State::Exited | State::Created);
    services.retain(|service| {
        let is_dormant = service.runs_on_request() || service.spec.automation.autoscale.is_some();
        args.stop
            || ((service.is_stopped() || !is_dormant) && state.containers(&service.id).iter().all(is_down))
    });
    let names = Vec::from_iter(services.iter().map(|service| service.spec.name.as_str())).join(", ");
    if services.is_empty() {
        note_line("No stopped containers");
    } else if args.force || confirm(&format!("Going to remove {names}"))? {
        let removal = Removal {
            services,
            keeps_stack: true,
            volumes: (args.volumes && destination.is_dev).then(Volumes::default),
            ..Removal::default()
        };
        removal.run(&destination).await?;
    }
    Ok(())
}

pub(super) async fn scale(mut destination: Destination, args: ScaleArgs) -> Result<()> {
    let names = Vec::from_iter(args.scales.iter().map(|scale| scale.reference.clone()));
    if !destination.is_dev {
        // Scaling a server's service must not deploy the working copy.
        let services = destination.select(&names).await?;
        let qualify = |scale: &v1::Scale| v1::Scale {
            reference: format!("{}_{}", destination.stack, scale.reference),
            replicas: scale.replicas,
        };
        set_replicas(&destination.connection, args.scales.iter().map(qualify).collect()).await?;
        return Wait::of(&services, Goal::Ready)
            .follow(&destination.connection)
            .await;
    }
    let mut options = UpOptions::of_services(names);
    (options.scale, options.no_deps) = (args.scales, args.no_deps);
    let services = up::deploy(&mut destination, &options).await?;
    Wait::of(&services, Goal::Started)
        .silently(&destination.connection)
        .await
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
        let services = destination.services().await?;
        Removal {
            services,
            ..Removal::default()
        }
        .run(&destination)
        .await?;
    }
    codes.iter().try_for_each(|(_, code)| Exit::check(*code))
}

/// Stops each service after those that depend on it, and waits for the processes to exit.
pub(in crate::commands::stack) async fn stop_in_order(
    destination: &Destination,
    services: &[Service],
    timeout: Option<u64>,
) -> Result<()> {
    let connection = &destination.connection;
    let waves = waves(services);
    if waves.len() > 1 && has_safe_changes(connection).await? {
        let request = v1::ChangeServicesRequest {
            in_order: true,
            ..message(services, ServiceAction::Stop, within(timeout))
        };
        send(
            connection,
            &Vec::from_iter(waves.into_iter().rev().flatten()),
            request,
        )
        .await?;
        return await_stop(destination, services).await;
    }
    for wave in waves.into_iter().rev() {
        request(connection, &wave, ServiceAction::Stop, within(timeout)).await?;
        await_stop(destination, &wave).await?;
    }
    Ok(())
}

/// Starts the services. The cluster starts each one after its dependencies.
pub(in crate::commands::stack) async fn start_in_order(
    destination: &Destination,
    services: &[Service],
) -> Result<()> {
    start_as_deployed(&destination.connection, services, &[]).await?;
    Wait::of(services, Goal::Started)
        .silently(&destination.connection)
        .await
}

/// Starts the services without waiting, and scales them.
pub(in crate::commands::stack) async fn start_as_deployed(
    connection: &Connection,
    services: &[Service],
    scales: &[v1::Scale],
) -> Result<()> {
    request(connection, services, ServiceAction::Start, StopOptions::default()).await?;
    set_replicas(connection, scales.to_vec()).await
}

pub(in crate::commands::stack) async fn restart_now(
    destination: &Destination,
    services: &[Service],
    timeout: Option<u64>,
) -> Result<()> {
    request(
        &destination.connection,
        services,
        ServiceAction::Restart,
        within(timeout),
    )
    .await?;
    Wait::of(services, Goal::Started)
        .silently(&destination.connection)
        .await
}

async fn await_stop(destination: &Destination, services: &[Service]) -> Result<()> {
    tokio::select! {
        result = Wait::of(services, Goal::Stopped).silently(&destination.connection) => result,
        Some(error) = Box::pin(access::kill_failure(destination, services)) => Err(error),
    }
}

async fn request(
    connection: &Connection,
    services: &[Service],
    action: ServiceAction,
    stop: StopOptions,
) -> Result<()> {
    send(connection, services, message(services, action, stop)).await
}

fn message(services: &[Service], action: ServiceAction, stop: StopOptions) -> v1::ChangeServicesRequest {
    v1::ChangeServicesRequest {
        references: services.iter().map(|service| service.id.to_string()).collect(),
        action: action.into(),
        stop: Some(stop.into()),
        request_id: request_id(),
        ..v1::ChangeServicesRequest::default()
    }
}

async fn send(
    connection: &Connection,
    services: &[Service],
    request: v1::ChangeServicesRequest,
) -> Result<()> {
    if services.is_empty() {
        return Ok(());
    }
    let verb = match request.action() {
        ServiceAction::Stop => "Stopping",
        ServiceAction::Restart => "Restarting",
        ServiceAction::Start | ServiceAction::Unspecified => "Starting",
    };
    let response = connection.control().change_services(request).await;
    service::print_warnings(&response.map_err(rpc_error)?.into_inner().warnings);
    services
        .iter()
        .for_each(|service| note_line(&format!("{verb} service {}", service.spec.name)));
    Ok(())
}

async fn set_replicas(connection: &Connection, scales: Vec<v1::Scale>) -> Result<()> {
    if scales.is_empty() {
        return Ok(());
    }
    let request = v1::ScaleServicesRequest {
        scales,
        request_id: request_id(),
    };
    let response = connection.control().scale_services(request).await;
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
