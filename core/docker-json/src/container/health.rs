//! `Healthcheck` of a container.

use crate::{Fields, ReadError, value::nanos};
use serde_json::{Value, json};
use shoal_core::model::{HealthCheck, HealthTest};
use std::time::Duration;

pub fn write(health: &HealthCheck) -> Value {
    json!({
        "Test": health.test.as_ref().map(write_test),
        "Interval": health.interval.map(nanos),
        "Timeout": health.timeout.map(nanos),
        "StartPeriod": health.start_period.map(nanos),
        "StartInterval": health.start_interval.map(nanos),
        "Retries": health.retries,
    })
}

/// Takes `Healthcheck` from a container's fields. Zero values select the image's value or Docker's default.
pub fn take(container: &mut Fields) -> Result<Option<HealthCheck>, ReadError> {
    if !container.has("Healthcheck") {
        return Ok(None);
    }
    let mut fields = container.object("Healthcheck")?;
    let health = HealthCheck {
        test: take_test(&mut fields)?,
        interval: fields.take_non_zero("Interval")?.map(Duration::from_nanos),
        timeout: fields.take_non_zero("Timeout")?.map(Duration::from_nanos),
        start_period: fields.take_non_zero("StartPeriod")?.map(Duration::from_nanos),
        start_interval: fields.take_non_zero("StartInterval")?.map(Duration::from_nanos),
        retries: fields.take_non_zero("Retries")?,
    };
    fields.finish()?;
    Ok(Some(health))
}

fn write_test(test: &HealthTest) -> Vec<&str> {
    match test {
        HealthTest::None => vec!["NONE"],
        HealthTest::Cmd(words) => ["CMD"]
            .into_iter()
            .chain(words.iter().map(String::as_str))
            .collect(),
        HealthTest::CmdShell(command) => vec!["CMD-SHELL", command],
    }
}

fn take_test(fields: &mut Fields) -> Result<Option<HealthTest>, ReadError> {
    let test: Vec<String> = fields.take("Test")?;
    let Some((kind, words)) = test.split_first() else {
        return Ok(None);
    };
    match kind.as_str() {
        "" => Ok(None),
        "NONE" => Ok(Some(HealthTest::None)),
        "CMD" => Ok(Some(HealthTest::Cmd(words.to_vec()))),
        "CMD-SHELL" => Ok(Some(HealthTest::CmdShell(words.join(" ")))),
        other => Err(fields.invalid(
            "Test",
            format!("expected NONE, CMD or CMD-SHELL first, found {other:?}"),
        )),
    }
}
