//! Reads `develop.watch`: what `shoal up --watch` does when a file changes.

use super::{Scope, hooks};
use crate::{
    keys::{Keys, Rule::Supported},
    paths,
    reader::{Field, Reader},
};
use shoal_core::model::Hook;

const RULE: Keys = &[
    ("action", Supported),
    ("exec", Supported),
    ("ignore", Supported),
    ("include", Supported),
    ("initial_sync", Supported),
    ("path", Supported),
    ("target", Supported),
];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WatchAction {
    #[default]
    Rebuild,
    Restart,
    Sync,
    SyncAndRestart,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRule {
    pub service: String,
    pub action: WatchAction,
    /// An absolute path of a file or a directory.
    pub path: String,
    /// The corresponding path in the container.
    pub target: String,
    /// Patterns that are relative to `path`, as is `include`.
    pub ignore: Vec<String>,
    pub include: Vec<String>,
    pub initial_sync: bool,
    /// Runs after each sync.
    pub exec: Option<Hook>,
}

pub(crate) fn rules(
    reader: &mut Reader<'_>,
    (service, field): &(&str, Field<'_>),
    scope: &Scope<'_>,
) -> Vec<WatchRule> {
    let Some(node) = field.node.get("develop").and_then(|it| it.get("watch")) else {
        return Vec::new();
    };
    let items = reader.list(&Field::new(node, format!("{}.develop.watch", field.path)));
    items
        .iter()
        .map(|item| WatchRule {
            service: (*service).to_owned(),
            ..rule(reader, item, scope)
        })
        .collect()
}

fn rule(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> WatchRule {
    use WatchAction::{Rebuild, Restart, Sync, SyncAndRestart};
    let actions = [
        ("rebuild", Rebuild),
        ("restart", Restart),
        ("sync", Sync),
        ("sync+exec", Sync),
        ("sync+restart", SyncAndRestart),
    ];
    let mut rule = WatchRule::default();
    let home = scope.environment.get("HOME").map_or("/", String::as_str);
    for (key, value) in reader.entries(field, RULE) {
        match key {
            "action" => rule.action = reader.keyword(&value, &actions).unwrap_or_default(),
            "exec" => rule.exec = hooks::hook(reader, &value, scope),
            "ignore" => rule.ignore = reader.texts(&value),
            "include" => rule.include = reader.texts(&value),
            "initial_sync" => rule.initial_sync = reader.boolean(&value).unwrap_or_default(),
            "path" => {
                rule.path =
                    paths::absolute(&reader.text(&value).unwrap_or_default(), scope.project_dir, home);
            }
            // The only remaining key is `target`.
            _ => rule.target = reader.text(&value).unwrap_or_default(),
        }
    }
    if rule.path.is_empty() || field.node.get("action").is_none() {
        reader.error(field, "expected `action` and `path`");
    } else if matches!(rule.action, Sync | SyncAndRestart) && !rule.target.starts_with('/') {
        reader.error(field, "expected an absolute path in the container as `target`");
    }
    rule
}
