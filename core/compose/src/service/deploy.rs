//! Reads `deploy` and `restart`: replicas, placement, and restart and update policies.
//!
//! Compose's `restart` is mapped to the closest restart policy, whereas `docker stack deploy` ignores it.

use super::limits::{ResourceSettings, resources};
use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::model::{
    EndpointMode, FailureAction, Labels, ModeKind, Placement, Preference, RestartCondition, RestartPolicy,
    UpdateConfig, UpdateOrder,
    syntax::{RestartMode, parse_restart},
};

/// The parsed `deploy` section.
#[derive(Default)]
pub(super) struct Deploy<'a> {
    pub(super) mode: ModeKind,
    pub(super) endpoint_mode: EndpointMode,
    pub(super) replicas: Option<(u32, Field<'a>)>,
    pub(super) labels: Labels,
    pub(super) placement: Placement,
    pub(super) amounts: ResourceSettings<'a>,
    pub(super) restart: Option<(RestartPolicy, Field<'a>)>,
    pub(super) update: UpdateConfig,
    pub(super) rollback: UpdateConfig,
}

pub(super) fn read<'a>(reader: &mut Reader<'_>, field: &Field<'a>) -> Deploy<'a> {
    let mut deploy = Deploy::default();
    let mut updates = Vec::new();
    for (key, inner) in reader.entries(field, keys::DEPLOY) {
        match key {
            "mode" => deploy.mode = reader.keyword(&inner, &ModeKind::NAMES).unwrap_or_default(),
            "replicas" => {
                deploy.replicas = reader
                    .parsed(&inner, "a number of replicas")
                    .map(|replicas| (replicas, inner.clone()));
            }
            "labels" => deploy.labels = reader.plain_pairs(&inner),
            "placement" => deploy.placement = placement(reader, &inner),
            "resources" => deploy.amounts = resources(reader, &inner),
            "restart_policy" => deploy.restart = Some((restart_policy(reader, &inner), inner)),
            "update_config" => {
                deploy.update = update_config(reader, &inner);
                updates.push(inner);
            }
            "rollback_config" => {
                deploy.rollback = update_config(reader, &inner);
                // Treat `failure_action: rollback` as `pause`, as Swarm does: a rollback cannot be rolled
                // back.
                if deploy.rollback.failure_action == FailureAction::Rollback {
                    deploy.rollback.failure_action = FailureAction::Pause;
                }
                updates.push(inner);
            }
            // The only remaining key is `endpoint_mode`.
            _ => deploy.endpoint_mode = reader.keyword(&inner, &EndpointMode::NAMES).unwrap_or_default(),
        }
    }
    let is_job = matches!(deploy.mode, ModeKind::ReplicatedJob | ModeKind::GlobalJob);
    if is_job {
        for field in &updates {
            reader.error(
                field,
                "a job has no rolling updates: a change stops all of its tasks and runs it again",
            );
        }
    }
    deploy
}

fn placement(reader: &mut Reader<'_>, field: &Field<'_>) -> Placement {
    let mut placement = Placement::default();
    for (key, inner) in reader.entries(field, keys::PLACEMENT) {
        match key {
            "constraints" => placement.constraints = reader.texts(&inner),
            "preferences" => {
                for item in reader.list(&inner) {
                    for (_, descriptor) in reader.entries(&item, keys::PREFERENCE) {
                        placement.preferences.extend(spread(reader, &descriptor));
                    }
                }
            }
            _ => {
                placement.max_replicas_per_node = reader.parsed(&inner, "a number of replicas").unwrap_or(0);
            }
        }
    }
    placement
}

/// Reads a spread preference. As in Swarm, only labels are supported. `node.id` and `node.hostname` are
/// dropped without a warning, because tasks are always spread over nodes.
fn spread(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Preference> {
    let descriptor = reader.text(field)?;
    if descriptor.starts_with("node.labels.") || descriptor.starts_with("engine.labels.") {
        return Some(Preference::Spread(descriptor));
    }
    if !matches!(descriptor.as_str(), "node.id" | "node.hostname") {
        let message = format!(
            "ignored: expected node.labels.<name> or engine.labels.<name> to spread over, found \
             {descriptor:?}"
        );
        reader.warn(field, message);
    }
    None
}

fn restart_policy(reader: &mut Reader<'_>, field: &Field<'_>) -> RestartPolicy {
    // Compose also accepts the values of the service-level `restart` key as `condition`.
    let alias = |mode: RestartMode| (mode.name(), mode.condition());
    let aliases = [
        alias(RestartMode::No),
        ("false", RestartCondition::None),
        alias(RestartMode::Always),
        alias(RestartMode::UnlessStopped),
    ];
    let conditions = [&RestartCondition::NAMES[..], &aliases].concat();
    let mut policy = RestartPolicy::default();
    for (key, inner) in reader.entries(field, keys::RESTART_POLICY) {
        match key {
            "condition" => {
                policy.condition = reader.keyword(&inner, &conditions).unwrap_or(policy.condition);
            }
            "delay" => policy.delay = reader.duration(&inner),
            // As in Swarm, zero attempts means unlimited.
            "max_attempts" => {
                policy.max_attempts = reader
                    .parsed(&inner, "a number of attempts")
                    .filter(|max| *max > 0);
            }
            _ => policy.window = reader.duration(&inner).filter(|window| !window.is_zero()),
        }
    }
    policy
}

/// Reads `restart: no|always|unless-stopped|on-failure[:attempts]`.
pub(super) fn restart(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<RestartPolicy> {
    let text = reader.text(field)?;
    // YAML 1.1 tools that rewrite the file turn an unquoted `no` into `false`.
    let Ok((mode, attempts)) = parse_restart(if text == "false" { "no" } else { &text }) else {
        reader.error(
            field,
            format!("expected no, always, unless-stopped or on-failure[:attempts], found {text:?}"),
        );
        return None;
    };
    Some(RestartPolicy {
        condition: mode.condition(),
        // As in Docker, zero means unlimited.
        max_attempts: attempts.filter(|max| *max > 0),
        ..RestartPolicy::default()
    })
}

fn update_config(reader: &mut Reader<'_>, field: &Field<'_>) -> UpdateConfig {
    let mut update = UpdateConfig::default();
    for (key, inner) in reader.entries(field, keys::UPDATE_CONFIG) {
        match key {
            "parallelism" => {
                update.parallelism = reader
                    .parsed(&inner, "a number of tasks")
                    .unwrap_or(update.parallelism);
            }
            "delay" => update.delay = reader.duration(&inner).unwrap_or(update.delay),
            "monitor" => update.monitor = reader.duration(&inner).unwrap_or(update.monitor),
            "failure_action" => {
                update.failure_action = reader
                    .keyword(&inner, &FailureAction::NAMES)
                    .unwrap_or(update.failure_action);
            }
            "order" => {
                update.order = reader
                    .keyword(&inner, &UpdateOrder::NAMES)
                    .unwrap_or(update.order);
            }
            _ => update.max_failure_ratio_permille = permille(reader, &inner),
        }
    }
    update
}

/// Reads a ratio between 0 and 1 and returns it in thousandths.
fn permille(reader: &mut Reader<'_>, field: &Field<'_>) -> u32 {
    const EXPECTED: &str = "a ratio between 0 and 1";
    let ratio: f64 = reader.parsed(field, EXPECTED).unwrap_or(0.0);
    if (0.0..=1.0).contains(&ratio) {
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "between 0 and 1000 by the check above"
        )]
        let permille = (ratio * 1000.0).round() as u32;
        return permille;
    }
    reader.error(field, format!("expected {EXPECTED}, found {ratio}"));
    0
}
