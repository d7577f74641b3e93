//! `compose logs`, and the output of an attached `up`.

use super::{
    Services, access,
    containers::{ProjectState, watch_until},
};
use crate::commands::{
    logs::{
        LogOptions, PrefixOptions,
        stack::{LogView, StackLogs},
    },
    stack::{
        destination::Destination,
        up::{Conventions, UpOptions},
    },
};
use anyhow::Result;

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct LogsArgs {
    #[command(flatten)]
    pub(super) options: LogOptions,
    /// Number of the replica (default: all)
    #[arg(long, value_name = "NUMBER")]
    pub(super) index: Option<u32>,
    #[command(flatten)]
    pub(super) style: StyleArgs,
    #[command(flatten)]
    pub(super) services: Services,
}

#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct StyleArgs {
    /// Do not print the container's name before each line
    #[arg(long)]
    no_log_prefix: bool,
    /// Has no effect: the output has no colours
    #[arg(long, hide = true)]
    no_color: bool,
}

// The flags that choose the output of `up`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct AttachArgs {
    /// Show the logs of this service only
    #[arg(long, value_name = "SERVICE")]
    attach: Vec<String>,
    /// Do not show the logs of this service
    #[arg(long, value_name = "SERVICE")]
    no_attach: Vec<String>,
    /// Also show the logs of the named services' dependencies
    #[arg(long)]
    attach_dependencies: bool,
    /// Show timestamps
    #[arg(long)]
    timestamps: bool,
    #[command(flatten)]
    style: StyleArgs,
    /// Has no effect: progress is printed on standard error
    #[arg(long, hide = true, alias = "quiet-build", action = clap::ArgAction::Count)]
    quiet_pull: u8,
    #[arg(skip)]
    pub(super) is_silent: bool,
}

impl StyleArgs {
    fn prefix(&self, stack: &str) -> PrefixOptions {
        PrefixOptions {
            raw: self.no_log_prefix,
            compose_stack_bytes: Some(stack.len() + 1),
            ..PrefixOptions::default()
        }
    }
}

pub(super) async fn run(mut destination: Destination, args: LogsArgs) -> Result<()> {
    args.options.check()?;
    let services = destination.select_deployed(&args.services.names).await?;
    let state = ProjectState::read(&destination).await?;
    // Compose removes a container's log when it replaces the container. On servers, it may explain an incident.
    let is_server = !destination.is_dev;
    let mut hidden = Vec::new();
    for container in state.containers_of(&services) {
        let slot = state
            .tasks(&container.service.id)
            .filter(|task| task.slot == container.task.slot);
        let is_shown = access::has_index(&container, args.index);
        hidden.extend(
            slot.filter(|task| !is_shown || (!is_server && task.revision < container.task.revision))
                .map(|task| task.id.to_string()),
        );
    }
    let shows_removed = is_server && args.index.is_none();
    let deployed = destination.services().await?;
    let names = &args.services.names;
    let is_shown = |name: &str| {
        let is_named = names.is_empty() || names.iter().any(|named| named == destination.short_name(name));
        services.iter().any(|service| service.spec.name == name)
            || (shows_removed && is_named && !deployed.iter().any(|service| service.spec.name == name))
    };
    let view = LogView {
        is_shown: &is_shown,
        hidden_tasks: hidden.into_iter().collect(),
        has_earlier_tasks: shows_removed,
        has_removed_services: shows_removed,
        prefix: args.style.prefix(&destination.stack),
    };
    let logs = StackLogs::new(
        &destination.connection,
        &destination.stack,
        args.options.clone(),
        view,
    );
    let examine = |state: &ProjectState| {
        Ok(state
            .services()
            .all(|service| state.has_finished(service))
            .then_some(()))
    };
    if args.options.follow {
        logs.follow_during(watch_until(&destination.connection, &services, examine))
            .await?;
    } else {
        logs.print().await?;
    }
    // A service that was removed may still have logs.
    if services.is_empty() && logs.is_empty() {
        destination.refuse_absence(names.first())?;
    }
    Ok(())
}

/// Prints the lines since the start of `up`, until `work` has ended and its last lines are out.
pub(in crate::commands::stack) async fn follow<T>(
    destination: &Destination,
    up: &UpOptions,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let args = &up.output;
    let named = if args.attach.is_empty() && !args.attach_dependencies {
        &up.services
    } else {
        &args.attach
    };
    let is_shown = |name: &str| {
        let name = destination.short_name(name).to_owned();
        !args.is_silent && (named.is_empty() || named.contains(&name)) && !args.no_attach.contains(&name)
    };
    let prefix = match up.conventions {
        Conventions::Compose => args.style.prefix(&destination.stack),
        Conventions::Shoal => PrefixOptions {
            raw: args.style.no_log_prefix,
            no_task_ids: true,
            ..PrefixOptions::default()
        },
    };
    let view = LogView {
        is_shown: &is_shown,
        hidden_tasks: Default::default(),
        has_earlier_tasks: true,
        has_removed_services: false,
        prefix,
    };
    let options = LogOptions::following(up.started_at, args.timestamps);
    StackLogs::new(&destination.connection, &destination.stack, options, view)
        .follow_during(work)
        .await
}
