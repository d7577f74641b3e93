//! `LogDriver` of a task template. Shoal's log files appear as Docker's `json-file` driver, the closest match.

use crate::{Dialect, Fields, ReadError};
use serde_json::{Value, json};
use shoal_core::{
    model::{Bytes, LogSpec},
    report::log_attributes::{self, LogOrigin},
};
use std::collections::BTreeMap;

/// Options whose effect no client can observe: the node neither compresses log files nor drops output.
const UNOBSERVABLE_OPTIONS: [&str; 3] = ["compress", "max-buffer-size", "mode"];

/// Log limits for the `none` driver: the minimum, which keeps only the last lines.
const NO_LOG: LogSpec = LogSpec {
    max_size: Some(Bytes(1 << 10)),
    max_files: Some(1),
};

pub fn write(log: &LogSpec, dialect: Dialect) -> Option<Value> {
    if dialect == Dialect::Engine && *log == NO_LOG {
        return Some(json!({"Name": "none"}));
    }
    let options = json!({
        "max-size": log.max_size.map(|size| size.0.to_string()),
        "max-file": log.max_files.map(|files| files.to_string()),
    });
    (*log != LogSpec::default()).then(|| json!({"Name": "json-file", "Options": options}))
}

pub(crate) fn read(mut fields: Fields) -> Result<LogSpec, ReadError> {
    let driver: String = fields.take("Name")?;
    let log = read_options(&driver, fields.object("Options")?)?;
    let log = log.ok_or_else(|| fields.unsupported("Name", &driver))?;
    fields.finish()?;
    Ok(log)
}

/// Reads the options of a log driver. Returns `None` if the driver is not supported.
pub fn read_options(driver: &str, mut options: Fields) -> Result<Option<LogSpec>, ReadError> {
    options.ignore(&UNOBSERVABLE_OPTIONS);
    check_attributes(&mut options)?;
    let log = match driver {
        "" | "json-file" | "local" => LogSpec {
            max_size: options.take_parsed("max-size", "a number")?,
            max_files: options.take_parsed("max-file", "a number")?,
        },
        "none" => NO_LOG,
        _ => return Ok(None),
    };
    options.finish()?;
    Ok(Some(log))
}

/// Returns whether the supported drivers have this option.
pub fn is_known_option(name: &str) -> bool {
    matches!(name, "max-size" | "max-file")
        || UNOBSERVABLE_OPTIONS.contains(&name)
        || log_attributes::OPTIONS.contains(&name)
}

/// Validates the options that select attributes. They are applied from the stored request when the log is read.
fn check_attributes(options: &mut Fields) -> Result<(), ReadError> {
    let mut given = BTreeMap::new();
    for name in log_attributes::OPTIONS {
        given.insert(name.to_owned(), options.take::<String>(name)?);
    }
    let selected = log_attributes::attributes(&given, &LogOrigin::default());
    selected
        .map(drop)
        .map_err(|error| options.invalid(&error.option, error.reason))
}
