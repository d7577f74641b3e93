//! `shoal system prune`.
//!
//! Removes stopped containers, then volumes if requested, then images. In this order, each step frees objects
//! for the next.

use super::Client;
use crate::{
    commands::{
        container,
        image::prune::{parse_until, prune as prune_images},
        request_id,
        volume::{trash, users::keep_anonymous_volumes},
    },
    connect::Connection,
    failure::usage,
    filter::{Filter, FilterArgs, label_matches},
    output::print,
    response::rpc_error,
    terminal::confirm,
    units::human_size,
};
use anyhow::Result;
use shoal_api::v1::{self, ContainerPhase};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PruneArgs {
    /// Remove all unused images, not just dangling ones
    #[arg(short, long)]
    all: bool,
    /// Also remove unused anonymous volumes
    #[arg(long)]
    volumes: bool,
    /// Filter by until=TIME (created or exited before, e.g., 24h), label=KEY[=VALUE] or label!=KEY[=VALUE]
    #[arg(long, value_name = "FILTER")]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn run(client: &Client, args: PruneArgs) -> Result<()> {
    let filter = FilterArgs::from(args.filter.clone());
    filter.check(&["label", "label!", "until"])?;
    if args.volumes && !filter.values("until").is_empty() {
        return Err(usage("the until filter is not supported with --volumes"));
    }
    if !args.force && !confirm(&warning(&args))? {
        return Ok(());
    }
    let connection = client.connect().await?;
    let mut total = 0;
    // Print each step's result immediately, since the next step may fail.
    print(&format_deleted(
        "Containers",
        &remove_stopped(&connection, &filter).await?,
    ))?;
    // Containers of finished tasks have no labels, so a label filter never matches them.
    if filter.values("label").is_empty() {
        total += print_step(prune_containers(&connection, parse_until(&filter)?).await?)?;
    }
    if args.volumes {
        total += print_step(prune_volumes(&connection, &filter).await?)?;
    }
    total += print_step(prune_images(&connection, args.all, &filter).await?)?;
    print(&format!("Total reclaimed space: {}\n", human_size(total)))
}

fn print_step((text, bytes): (String, u64)) -> Result<u64> {
    print(&text)?;
    Ok(bytes)
}

fn warning(args: &PruneArgs) -> String {
    let mut text = "WARNING! This will remove:\n  - all stopped containers and their writable layers\n  - all logs of tasks that have ended\n".to_owned();
    if args.volumes {
        text.push_str("  - all anonymous volumes not used by at least one container\n");
    }
    text.push_str(if args.all {
        "  - all images that no container, service or retained revision uses\n"
    } else {
        "  - all dangling images\n"
    });
    if !args.filter.is_empty() {
        text.push_str("as far as the filters match\n");
    }
    text
}

/// Prunes anonymous volumes only, as Docker does.
async fn prune_volumes(connection: &Connection, filter: &FilterArgs) -> Result<(String, u64)> {
    let request = v1::VolumePruneRequest {
        all: false,
        labels: filter.values("label"),
        without_labels: filter.values("label!"),
        except: Vec::new(),
    };
    let response = connection.local().volume_prune(request).await;
    let pruned = response.map_err(rpc_error)?.into_inner();
    trash::report(pruned.deletion, &pruned.removed);
    Ok((format_deleted("Volumes", &pruned.removed), pruned.reclaimed_bytes))
}

fn format_deleted(kind: &str, removed: &[String]) -> String {
    match removed {
        [] => String::new(),
        removed => format!("Deleted {kind}:\n{}\n\n", removed.join("\n")),
    }
}

/// Removes the node's stopped standalone containers. Does nothing if no manager is available.
async fn remove_stopped(connection: &Connection, filter: &FilterArgs) -> Result<Vec<String>> {
    let node = connection.node_name();
    let Ok(containers) = container::list(connection, &node).await else {
        return Ok(Vec::new());
    };
    let until = parse_until(filter)?;
    let mut removed = Vec::new();
    for standalone in containers {
        let service = standalone.service.clone().unwrap_or_default();
        let spec = service.spec.unwrap_or_default();
        let created_at = service.meta.unwrap_or_default().created_at;
        let is_stopped = matches!(
            standalone.phase(),
            ContainerPhase::Created | ContainerPhase::Exited
        );
        let labels = spec.labels.into_iter().collect();
        let is_selected = filter.accepts(|key, value| match key {
            "label" => label_matches(&labels, value),
            "label!" => !label_matches(&labels, value),
            _ => until == 0 || created_at < until,
        });
        if !is_stopped || !is_selected {
            continue;
        }
        keep_anonymous_volumes(connection, &standalone.id).await?;
        let request = v1::RemoveContainerRequest {
            container: Some(v1::ContainerReference {
                node: node.clone(),
                container: standalone.id,
            }),
            request_id: request_id(),
            force: false,
        };
        // Ignore errors: the removal fails if the container was started in the meantime, and it is then kept.
        if connection.containers().remove_container(request).await.is_ok() {
            removed.push(spec.name);
        }
    }
    Ok(removed)
}

async fn prune_containers(connection: &Connection, ended_before: i64) -> Result<(String, u64)> {
    let request = v1::ContainerPruneRequest { ended_before };
    let response = connection.local().container_prune(request).await;
    let pruned = response.map_err(rpc_error)?.into_inner();
    pruned
        .removed
        .iter()
        .for_each(|id| crate::journal::record("container", id, v1::StackAction::Remove, "with its logs"));
    Ok((
        format_deleted("Containers", &pruned.removed),
        pruned.reclaimed_bytes,
    ))
}
