//! Translates Swarm's node labels and constraints, and keeps tasks on the machines whose folders they mount.

use super::{
    Import,
    engine::{Container, Engine, keys, text},
};
use anyhow::{Result, ensure};
use shoal_core::model::{Node, constraint};
use std::collections::BTreeSet;

/// Returns the labels to add, each with its node's name.
pub(super) async fn plan(import: &mut Import<'_>, engines: &[Engine]) -> Result<Vec<(String, String)>> {
    let mut nodes = Vec::from_iter(engines.iter().map(|it| it.node.clone()));
    let mut added = Vec::new();
    for (engine, node) in engines
        .iter()
        .zip(&mut nodes)
        .filter(|it| import.project.is_none() && !it.0.swarm_id().is_empty())
    {
        let labels = import.home.get(&format!("nodes/{}", engine.swarm_id())).await?["Spec"]["Labels"].take();
        for key in keys(&labels).filter(|it| !engine.node.spec.labels.contains_key(*it)) {
            node.spec
                .labels
                .insert(key.to_owned(), text(&labels[key]).to_owned());
            added.push((node.name().to_owned(), format!("{key}={}", text(&labels[key]))));
        }
        for it in import
            .spec
            .services
            .values_mut()
            .flat_map(|it| &mut it.task.placement.constraints)
        {
            *it = it.replace(engine.swarm_id(), node.id.as_str());
        }
    }
    for (key, service) in &mut import.spec.services {
        let Some(containers) = import
            .containers
            .get(key)
            .filter(|it| it.iter().any(Container::is_running))
        else {
            continue;
        };
        let texts = &mut service.task.placement.constraints;
        let hosts = BTreeSet::from_iter(containers.iter().map(|it| it.engine.node.name()));
        let constraints = constraint::parse_all(texts);
        let fits = |node: &Node| node.is_active() && constraints.iter().all(|it| it.matches(node));
        let mounts = || containers.iter().flat_map(Container::mounts);
        let may_move =
            mounts().all(|it| it["Type"] == "tmpfs") && !service.mode.is_global() && nodes.iter().any(fits);
        for node in nodes.iter().filter(|it| hosts.contains(it.name())) {
            ensure!(
                may_move || fits(node),
                "service {key} runs on {}, which in Shoal is not active or does not meet {texts:?}: change the node's role, labels or availability",
                node.name()
            );
        }
        if !service.mode.is_global() && mounts().any(|it| it["Type"] == "bind") {
            texts.push(format!("node.hostname in ({})", Vec::from_iter(hosts).join(", ")));
        }
    }
    Ok(added)
}
