//! The single-valued flags shared by `service create` and `service update`.
//!
//! Each flag is optional and sets one field, so the same flags can fill in a default spec or modify an
//! existing one.

use super::{
    automation::AutomationFlags,
    devices::parse_generic_resource,
    isolation::IsolationFlags,
    log_flags::LogFlags,
    routing::{CanaryFlags, ProbeFlags},
    update_flags::UpdateFlags,
    values::{one_of, unsupported},
};
use crate::units::{parse_cpus, parse_duration};
use clap::Args;
use shoal_core::model::syntax::{UnclosedQuote, WordStyle, split_words};
use shoal_core::model::{
    Bytes, CpuNanos, EndpointMode, HealthCheck, HealthTest, Mode, RestartCondition, ServiceSpec,
};
use std::time::Duration;

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct TaskFlags {
    /// Number of tasks
    #[arg(long)]
    pub(crate) replicas: Option<u32>,
    /// Number of job tasks to run concurrently (default equal to --replicas)
    #[arg(long, value_name = "NUMBER")]
    max_concurrent: Option<u32>,
    /// Maximum number of tasks per node (default 0 = unlimited)
    #[arg(long, value_name = "NUMBER")]
    replicas_max_per_node: Option<u32>,
    /// Overwrite the default ENTRYPOINT of the image
    #[arg(long, value_name = "COMMAND", value_parser = parse_command_line)]
    entrypoint: Option<CommandLine>,
    /// Username or UID (format: <name|uid>[:<group|gid>])
    #[arg(short, long)]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "DIRECTORY")]
    workdir: Option<String>,
    /// Container hostname
    #[arg(long)]
    hostname: Option<String>,
    /// Container NIS domain name
    #[arg(long, value_name = "DOMAIN")]
    domainname: Option<String>,
    /// Endpoint mode: a virtual IP, or DNS round-robin over the tasks' addresses (default vip)
    #[arg(long, value_name = "MODE", value_parser = one_of(EndpointMode::NAMES))]
    endpoint_mode: Option<EndpointMode>,
    /// Use an init inside each container to forward signals and reap processes
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    init: Option<bool>,
    /// Mount the container's root filesystem as read only
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    read_only: Option<bool>,
    /// Allocate a pseudo-TTY
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tty: Option<bool>,
    /// Signal to stop the container
    #[arg(long, value_name = "SIGNAL")]
    stop_signal: Option<String>,
    /// Time to wait before force killing a container (default 10s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    stop_grace_period: Option<Duration>,
    /// OOM-killer priority (-1000 to 1000)
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i32).range(-1000..=1000))]
    oom_score_adj: Option<i32>,
    #[command(flatten)]
    isolation: IsolationFlags,
    #[command(flatten)]
    amounts: ResourceFlags,
    #[command(flatten)]
    restart: RestartFlags,
    #[command(flatten)]
    update: UpdateFlags,
    #[command(flatten)]
    canary: CanaryFlags,
    #[command(flatten)]
    automation: AutomationFlags,
    #[command(flatten)]
    health: HealthFlags,
    #[command(flatten)]
    probe: ProbeFlags,
    #[command(flatten)]
    pub(crate) log: LogFlags,
    #[command(flatten)]
    windows: WindowsFlags,
}

#[derive(Clone, Debug, Default, Args)]
struct ResourceFlags {
    /// Limit CPUs (0 = unlimited)
    #[arg(long, value_name = "CPUS", value_parser = parse_cpus)]
    limit_cpu: Option<CpuNanos>,
    /// Limit memory (0 = unlimited)
    #[arg(long, value_name = "BYTES")]
    limit_memory: Option<Bytes>,
    /// Limit maximum number of processes (0 = the cluster's default, -1 = unlimited)
    #[arg(long, value_name = "NUMBER", allow_negative_numbers = true, value_parser = clap::value_parser!(i64).range(-1..))]
    limit_pids: Option<i64>,
    /// Reserve CPUs
    #[arg(long, value_name = "CPUS", value_parser = parse_cpus)]
    reserve_cpu: Option<CpuNanos>,
    /// Reserve memory
    #[arg(long, value_name = "BYTES")]
    reserve_memory: Option<Bytes>,
    /// Reserve generic node resources (0 = none)
    #[arg(long, alias = "generic-resource-add", value_name = "KIND=NUMBER", value_parser = parse_generic_resource)]
    generic_resource: Vec<(String, u64)>,
}

#[derive(Clone, Debug, Default, Args)]
struct RestartFlags {
    /// Restart when condition is met (default any)
    #[arg(long, value_name = "CONDITION", value_parser = one_of(RestartCondition::NAMES))]
    restart_condition: Option<RestartCondition>,
    /// Delay between restart attempts (default: doubles with each restart)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    restart_delay: Option<Duration>,
    /// Maximum number of restarts before giving up (0 = unlimited)
    #[arg(long, value_name = "NUMBER")]
    restart_max_attempts: Option<u32>,
    /// Window used to evaluate the restart policy; older restarts are not counted (0 = count all)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    restart_window: Option<Duration>,
}

#[derive(Clone, Debug, Default, Args)]
pub(crate) struct HealthFlags {
    /// Command to run to check health
    #[arg(long, value_name = "COMMAND", conflicts_with = "no_healthcheck")]
    health_cmd: Option<String>,
    /// Time between running the check (default 30s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_interval: Option<Duration>,
    /// Maximum time to allow one check to run (default 30s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_timeout: Option<Duration>,
    /// Consecutive failures needed to report unhealthy (default 3)
    #[arg(long, value_name = "NUMBER")]
    health_retries: Option<u32>,
    /// Start period for the container to initialize before failures count (default 0s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_start_period: Option<Duration>,
    /// Time between running the check during the start period (default 5s)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    health_start_interval: Option<Duration>,
    /// Disable any container-specified HEALTHCHECK
    #[arg(long)]
    no_healthcheck: bool,
}

// Docker's flags for Windows containers. Declared so that the error gives a reason instead of "unknown flag".
#[derive(Clone, Debug, Default, Args)]
struct WindowsFlags {
    #[arg(long, hide = true, value_parser = unsupported("is only supported on Windows"))]
    credential_spec: Option<String>,
    #[arg(long, hide = true, value_parser = parse_isolation)]
    isolation: Option<String>,
}

/// Accepts `default`, the only isolation technology on Linux.
fn parse_isolation(text: &str) -> Result<String, String> {
    match text {
        "" | "default" => Ok(text.to_owned()),
        _ => Err("is only supported on Windows".to_owned()),
    }
}

/// A command split into arguments. The newtype makes clap treat it as one value.
#[derive(Clone, Debug)]
pub(crate) struct CommandLine(pub(crate) Vec<String>);

pub(crate) fn parse_command_line(text: &str) -> Result<CommandLine, UnclosedQuote> {
    split_words(text, WordStyle::Flag).map(|split| CommandLine(split.words))
}

impl TaskFlags {
    /// Applies the flags that were given. An error is a usage error.
    pub(crate) fn apply(&self, spec: &mut ServiceSpec) -> Result<(), String> {
        self.apply_mode(&mut spec.mode)?;
        let task = &mut spec.task;
        set(
            &mut task.placement.max_replicas_per_node,
            self.replicas_max_per_node,
        );
        let container = &mut task.container;
        if let Some(CommandLine(words)) = &self.entrypoint {
            container.command = (!words.is_empty()).then(|| words.clone());
        }
        set_text(&mut container.user, self.user.as_ref());
        set_text(&mut container.workdir, self.workdir.as_ref());
        set_text(&mut container.hostname, self.hostname.as_ref());
        set_text(&mut container.domainname, self.domainname.as_ref());
        set_text(&mut container.stop_signal, self.stop_signal.as_ref());
        set(&mut container.init, self.init);
        set(&mut container.read_only, self.read_only);
        set(&mut container.tty, self.tty);
        set(&mut container.oom_score_adj, self.oom_score_adj);
        container.stop_grace = self.stop_grace_period.or(container.stop_grace);
        self.isolation.apply(container);
        self.log.apply(container);
        set(&mut spec.endpoint_mode, self.endpoint_mode);
        self.amounts.apply(spec);
        let was_scheduled = spec.automation.schedule.is_some();
        self.automation.apply(&mut spec.automation)?;
        // The schedule repeats a failed run, so by default the restart policy does not.
        let limit = self
            .restart
            .restart_max_attempts
            .or(spec.task.restart.max_attempts);
        if !was_scheduled && spec.automation.schedule.is_some() && limit.is_none() {
            spec.task.restart.condition = RestartCondition::None;
        }
        self.restart.apply(spec);
        self.update.apply(spec);
        self.health.apply(spec);
        self.probe.apply(spec);
        self.canary.apply(spec)?;
        Ok(())
    }
}

impl TaskFlags {
    /// Returns whether any `--update-*` flag is given.
    pub(crate) fn sets_update(&self) -> bool {
        self.update.sets_update()
    }

    fn apply_mode(&self, mode: &mut Mode) -> Result<(), String> {
        if let Some(count) = self.replicas {
            match mode {
                Mode::Replicated { replicas }
                | Mode::ReplicatedJob {
                    completions: replicas,
                    ..
                } => *replicas = count,
                Mode::Global | Mode::GlobalJob => {
                    return Err("--replicas: a global service has one task on every node".to_owned());
                }
            }
        }
        if let Some(count) = self.max_concurrent {
            match mode {
                Mode::ReplicatedJob { concurrent, .. } => *concurrent = count,
                Mode::Replicated { .. } | Mode::Global | Mode::GlobalJob => {
                    return Err("--max-concurrent: expected the mode replicated-job".to_owned());
                }
            }
        }
        Ok(())
    }

    /// Returns the concurrency of a new job. Defaults to all of its tasks.
    pub(crate) fn concurrent(&self) -> u32 {
        self.max_concurrent.or(self.replicas).unwrap_or(1).max(1)
    }
}

impl ResourceFlags {
    fn apply(&self, spec: &mut ServiceSpec) {
        let limits = &mut spec.task.container.limits;
        if let Some(cpu) = self.limit_cpu {
            limits.cpu = (cpu.0 > 0).then_some(cpu);
        }
        if let Some(memory) = self.limit_memory {
            limits.memory = (memory.0 > 0).then_some(memory);
        }
        if let Some(pids) = self.limit_pids {
            limits.pids = shoal_core::model::Limits::pids_from_number(pids);
        }
        set(&mut spec.task.reservations.cpu, self.reserve_cpu);
        set(&mut spec.task.reservations.memory, self.reserve_memory);
        let generic = &mut spec.task.generic_reservations;
        generic.extend(self.generic_resource.iter().cloned());
        generic.retain(|_, count| *count > 0);
    }
}

impl RestartFlags {
    fn apply(&self, spec: &mut ServiceSpec) {
        let restart = &mut spec.task.restart;
        set(&mut restart.condition, self.restart_condition);
        restart.delay = self.restart_delay.or(restart.delay);
        if let Some(max) = self.restart_max_attempts {
            restart.max_attempts = (max > 0).then_some(max);
        }
        if let Some(window) = self.restart_window {
            restart.window = (!window.is_zero()).then_some(window);
        }
    }
}

impl HealthFlags {
    pub(crate) fn apply(&self, spec: &mut ServiceSpec) {
        let mut health = spec.task.container.health.clone().unwrap_or_default();
        if self.no_healthcheck {
            health.test = Some(HealthTest::None);
        }
        if let Some(command) = &self.health_cmd {
            health.test = Some(HealthTest::CmdShell(command.clone()));
        }
        health.interval = self.health_interval.or(health.interval);
        health.timeout = self.health_timeout.or(health.timeout);
        health.retries = self.health_retries.or(health.retries);
        health.start_period = self.health_start_period.or(health.start_period);
        health.start_interval = self.health_start_interval.or(health.start_interval);
        spec.task.container.health = (health != HealthCheck::default()).then_some(health);
    }
}

fn set<T>(field: &mut T, value: Option<T>) {
    if let Some(value) = value {
        *field = value;
    }
}

/// Sets an optional string. An empty value clears it.
fn set_text(field: &mut Option<String>, value: Option<&String>) {
    if let Some(value) = value {
        *field = (!value.is_empty()).then(|| value.clone());
    }
}
