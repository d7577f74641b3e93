//! Shell completion of commands, flags and object names.
//!
//! A shell that sourced `shoal completion SHELL` runs this program on each Tab. Because the user is typing,
//! lookups time out quickly, and errors yield no candidates and no message.

use crate::{
    args::Arguments,
    commands::{container, network, node, payload, service, stack, user},
    connect::{Connection, HostArgs, hold_notice},
    response::rpc_error,
    view,
};
use anyhow::{Context, Result};
use clap::{Args, CommandFactory, FromArgMatches};
use clap_complete::{
    CompleteEnv,
    engine::{ArgValueCandidates, CompletionCandidate},
};
use shoal_api::v1;
use shoal_core::model::PayloadKind;
use std::{env, time::Duration};

/// The environment variable that requests completion and names the shell.
pub(crate) const COMPLETE_VAR: &str = "SHOAL_COMPLETE";

/// Timeout for looking up names. A local manager responds in a few milliseconds.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(400);

/// The kind of object whose names are completed.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Names {
    Containers,
    Contexts,
    Images,
    Networks,
    Nodes,
    Payloads(PayloadKind),
    Services,
    Stacks,
    Tasks,
    Users,
    Volumes,
}

/// Returns a completer for object names, for `#[arg(add = names(…))]`.
pub(crate) fn names(kind: Names) -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let candidates = lookup_names(kind).unwrap_or_default().into_iter();
        candidates
            .map(|(name, description)| {
                CompletionCandidate::new(name).help((!description.is_empty()).then(|| description.into()))
            })
            .collect()
    })
}

/// Returns a completer for the keywords of a flag that also accepts other values.
pub(crate) fn keywords(words: &'static [&'static str]) -> ArgValueCandidates {
    ArgValueCandidates::new(move || words.iter().map(CompletionCandidate::new).collect())
}

/// Handles a completion request and returns whether there was one. Must run before any output.
pub(crate) fn try_complete() -> Result<bool> {
    let dir = env::current_dir().ok();
    let result = CompleteEnv::with_factory(Arguments::command)
        .var(COMPLETE_VAR)
        .try_complete(env::args_os(), dir.as_deref());
    result.context("shell completion failed")
}

fn lookup_names(of: Names) -> Result<Vec<(String, String)>> {
    if matches!(of, Names::Contexts) {
        let names = crate::context::names()?.into_iter();
        return Ok(names.map(|name| (name, String::new())).collect());
    }
    let host = typed_host().resolve()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let lookup = async {
        hold_notice::silence();
        let connection = Connection::open(&host).await?;
        fetch_names(&connection, of).await
    };
    let result = runtime.block_on(async { tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await });
    result.context("the daemon took too long")?
}

/// Returns the connection flags typed so far. The command line being completed follows `--`.
fn typed_host() -> HostArgs {
    let words = env::args_os().skip_while(|word| word != "--").skip(1);
    let command = HostArgs::augment_args(clap::Command::new("shoal"))
        .ignore_errors(true)
        .allow_external_subcommands(true);
    let matches = command.try_get_matches_from(words);
    let host = matches.and_then(|matches| HostArgs::from_arg_matches(&matches));
    host.unwrap_or_default()
}

/// Returns names, each with a short description.
async fn fetch_names(connection: &Connection, of: Names) -> Result<Vec<(String, String)>> {
    Ok(match of {
        Names::Contexts => Vec::new(),
        Names::Users => user::names_and_roles(connection).await?,
        Names::Containers => container::names_and_images(connection).await?,
        Names::Services => {
            let services = service::list_services(connection, String::new())
                .await?
                .into_iter();
            services
                .map(|summary| {
                    (
                        summary.service.spec.name,
                        summary.service.spec.task.container.image,
                    )
                })
                .collect()
        }
        Names::Tasks => {
            let tasks = service::list_tasks(connection, v1::ListTasksRequest::default()).await?;
            let live = tasks
                .iter()
                .filter(|summary| !summary.task.status.state.is_terminal());
            live.map(|summary| (view::task::name(summary), summary.image.clone()))
                .collect()
        }
        Names::Nodes => {
            let nodes = node::list_nodes(connection).await?.into_iter();
            let named = nodes.filter_map(|summary| summary.node.description);
            named
                .map(|description| (description.hostname, description.engine_version))
                .collect()
        }
        Names::Networks => {
            let networks = network::list_networks(connection).await?.into_iter();
            networks
                .map(|summary| {
                    let subnets = view::network::subnets(&summary.network).join(", ");
                    (summary.network.spec.name, subnets)
                })
                .collect()
        }
        Names::Payloads(kind) => {
            let payloads = payload::list_payloads(connection, kind).await?.into_iter();
            payloads
                .map(|summary| (summary.payload.spec.name, summary.services.join(", ")))
                .collect()
        }
        Names::Stacks => {
            let stacks = stack::list_stacks(connection).await?.into_iter();
            stacks.map(|stack| (stack.name, String::new())).collect()
        }
        Names::Images => {
            let request = v1::ImageListRequest::default();
            let response = connection.local().image_list(request).await.map_err(rpc_error)?;
            let images = response.into_inner().images.into_iter();
            images
                .flat_map(|image| image.references)
                .map(|name| (name, String::new()))
                .collect()
        }
        Names::Volumes => {
            let request = v1::VolumeListRequest {};
            let response = connection.local().volume_list(request).await.map_err(rpc_error)?;
            let volumes = response.into_inner().volumes.into_iter();
            volumes.map(|volume| (volume.name, String::new())).collect()
        }
    })
}
