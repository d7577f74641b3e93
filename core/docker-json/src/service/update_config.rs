//! `UpdateConfig` and `RollbackConfig` of a service spec.

use crate::{Fields, ReadError, value::nanos};
use serde_json::{Value, json};
use shoal_core::model::{FailureAction, UpdateConfig, UpdateOrder};
use std::time::Duration;

pub(super) fn write(config: &UpdateConfig) -> Value {
    json!({
        "Parallelism": config.parallelism,
        "Delay": nanos(config.delay),
        "FailureAction": config.failure_action.name(),
        "Monitor": nanos(config.monitor),
        "MaxFailureRatio": f64::from(config.max_failure_ratio_permille) / 1000.0,
        "Order": config.order.name(),
    })
}

pub(super) fn read(mut fields: Fields) -> Result<UpdateConfig, ReadError> {
    let default = UpdateConfig::default();
    let config = UpdateConfig {
        parallelism: fields
            .take_optional("Parallelism")?
            .unwrap_or(default.parallelism),
        delay: fields.take_duration("Delay")?.unwrap_or(default.delay),
        failure_action: fields
            .take_enum("FailureAction", &FailureAction::NAMES)?
            .unwrap_or(default.failure_action),
        monitor: fields
            .take_non_zero("Monitor")?
            .map_or(default.monitor, Duration::from_nanos),
        max_failure_ratio_permille: take_permille(&mut fields, "MaxFailureRatio")?,
        order: fields
            .take_enum("Order", &UpdateOrder::NAMES)?
            .unwrap_or(default.order),
    };
    fields.finish()?;
    Ok(config)
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is between 0 and 1000"
)]
fn take_permille(fields: &mut Fields, name: &str) -> Result<u32, ReadError> {
    let ratio: f64 = fields.take(name)?;
    if !(0.0..=1.0).contains(&ratio) {
        return Err(fields.invalid(name, format!("expected a number from 0 to 1, found {ratio}")));
    }
    Ok((ratio * 1000.0).round() as u32)
}
