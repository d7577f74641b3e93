//! Reads `schedule`, `autoscale` and `placement` under a service's `x-shoal`.

use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::model::{Affinity, AutoscaleSpec, JobSchedule, Overlap};

/// Reads a cron expression, or a mapping with options.
pub(super) fn schedule(reader: &mut Reader<'_>, field: &Field<'_>) -> JobSchedule {
    let mut schedule = JobSchedule::default();
    let entries = if field.is_mapping() {
        reader.entries(field, keys::SCHEDULE)
    } else {
        vec![("cron", field.clone())]
    };
    for (key, value) in entries {
        match key {
            "cron" => schedule.cron.expression = reader.text(&value).unwrap_or_default().trim().to_owned(),
            "timezone" => schedule.cron.timezone = reader.text(&value),
            "overlap" => schedule.overlap = reader.keyword(&value, &Overlap::NAMES).unwrap_or_default(),
            "timeout" => schedule.timeout = reader.duration(&value),
            // The only remaining key is `catch_up`.
            _ => schedule.catch_up = reader.duration(&value).unwrap_or(schedule.catch_up),
        }
    }
    schedule
}

pub(super) fn autoscale(reader: &mut Reader<'_>, field: &Field<'_>) -> AutoscaleSpec {
    let mut spec = AutoscaleSpec::default();
    for (key, value) in reader.entries(field, keys::AUTOSCALE) {
        match key {
            "min" => spec.min = reader.parsed(&value, "a number of replicas").unwrap_or(spec.min),
            "max" => spec.max = reader.parsed(&value, "a number of replicas").unwrap_or(spec.max),
            "cpu" => spec.cpu = reader.cpus(&value),
            "requests" => spec.requests = reader.parsed(&value, "a number of requests"),
            // The only remaining key is `down_after`.
            _ => spec.down_after = reader.duration(&value).unwrap_or(spec.down_after),
        }
    }
    spec
}

pub(super) fn affinity(reader: &mut Reader<'_>, field: &Field<'_>) -> Affinity {
    let mut affinity = Affinity::default();
    for (key, value) in reader.entries(field, keys::AFFINITY) {
        let mut names = || {
            reader
                .one_or_list(&value)
                .iter()
                .filter_map(|item| reader.text(item))
                .collect()
        };
        match key {
            "near" => affinity.near = names(),
            "apart" => affinity.apart = names(),
            "prefer_near" => affinity.prefer_near = names(),
            "prefer_apart" => affinity.prefer_apart = names(),
            // The only remaining key is `by`.
            _ => affinity.by = reader.text(&value).filter(|label| label != "node"),
        }
    }
    affinity
}
