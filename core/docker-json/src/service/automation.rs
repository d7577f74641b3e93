//! Schedules, autoscaling, rebalancing and affinity, which only Shoal's own output shows.

use crate::value::{nanos, omit_empty};
use serde_json::{Value, json};
use shoal_core::model::{Affinity, AutomationSpec};

/// Adds the settings that the spec uses to its JSON.
pub(super) fn add(spec: &AutomationSpec, mut object: Value) -> Value {
    let AutomationSpec {
        schedule,
        autoscale,
        rebalance,
        affinity,
    } = spec;
    if let Some(schedule) = schedule {
        object["Schedule"] = json!({
            "Cron": schedule.cron.expression,
            "Timezone": schedule.cron.timezone.as_deref().unwrap_or("UTC"),
            "Overlap": schedule.overlap.name(),
            "Timeout": schedule.timeout.map(nanos),
            "CatchUp": nanos(schedule.catch_up),
        });
    }
    if let Some(autoscale) = autoscale {
        object["Autoscale"] = json!({
            "Min": autoscale.min,
            "Max": autoscale.max,
            "NanoCPUs": autoscale.cpu.map(|cpu| cpu.0),
            "Requests": autoscale.requests,
            "DownAfter": nanos(autoscale.down_after),
        });
    }
    if *rebalance {
        object["Rebalance"] = true.into();
    }
    if *affinity != Affinity::default() {
        object["Affinity"] = omit_empty(json!({
            "Near": affinity.near,
            "Apart": affinity.apart,
            "PreferNear": affinity.prefer_near,
            "PreferApart": affinity.prefer_apart,
            "By": affinity.by,
        }));
    }
    object
}
