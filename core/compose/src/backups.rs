//! Reads the backup settings under `x-shoal`: policies at the top level and of volumes, and hooks of services.

use crate::{
    keys,
    reader::{Field, Reader},
    volumes::Volume,
};
use shoal_core::model::{BackupHooks, BackupPolicy, Chunking, Consistency, Retention, StackBackups};
use std::collections::BTreeMap;

/// Collects the settings of a stack. `extension` is the top-level `x-shoal`.
pub(crate) fn of_stack(
    reader: &mut Reader<'_>,
    extension: Option<&Field<'_>>,
    volumes: &BTreeMap<String, Volume>,
    hooks: BTreeMap<String, BackupHooks>,
) -> StackBackups {
    let policies = volumes
        .values()
        .filter_map(|volume| Some((volume.name.clone(), volume.backup.clone()?)));
    StackBackups {
        default: extension
            .and_then(|it| reader.entries(it, keys::DATA_EXTENSION).pop())
            .and_then(|(_, it)| policy(reader, &it)),
        volumes: policies.collect(),
        hooks,
    }
}

/// Reads `x-shoal` at the top level or of a volume.
pub(crate) fn policy(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<BackupPolicy> {
    let mut policy = BackupPolicy::new(String::new());
    for (key, value) in reader.entries(field, keys::BACKUP) {
        match key {
            "to" => policy.store = reader.text(&value).unwrap_or_default(),
            "every" => policy.every = reader.duration(&value),
            "cron" => {
                policy.cron.get_or_insert_default().expression = reader.text(&value).unwrap_or_default();
            }
            "timezone" => policy.cron.get_or_insert_default().timezone = reader.text(&value),
            "exclude" => policy.exclude = reader.texts(&value),
            "keep" => policy.keep = retention(reader, &value),
            "consistency" => {
                policy.consistency = reader.keyword(&value, &Consistency::NAMES).unwrap_or_default();
            }
            "max_pause" => policy.max_pause = reader.duration(&value).unwrap_or(policy.max_pause),
            // The only remaining key is `chunks`.
            _ => policy.chunking = reader.keyword(&value, &Chunking::NAMES).unwrap_or_default(),
        }
    }
    if policy.store.is_empty() {
        if !reader.report.has_error_within(&field.path) {
            reader.error(
                field,
                "expected the name of a backup store, such as {to: far, every: 1h}",
            );
        }
        return None;
    }
    for error in shoal_core::request::validate::backup::check_policy(&field.path, &policy) {
        reader.error(&Field::new(field.node, error.field), error.message);
    }
    (!reader.report.has_error_within(&field.path)).then_some(policy)
}

fn retention(reader: &mut Reader<'_>, field: &Field<'_>) -> Retention {
    let mut retention = Retention::default();
    for (rule, value) in reader.entries(field, keys::RETENTION) {
        let count: Option<std::num::NonZeroU32> = reader.parsed(&value, "a count above 0");
        if let Some((kept, count)) = retention.rule_mut(rule).zip(count) {
            *kept = count.get();
        }
    }
    retention
}
