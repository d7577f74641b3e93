//! One entry of `Ulimits`. Docker writes "unlimited" as -1, and the model as `u64::MAX`.

use crate::{Dialect, Fields, ReadError};
use serde_json::{Value, json};
use shoal_core::model::Ulimit;

pub fn write(name: &str, limit: &Ulimit, dialect: Dialect) -> Value {
    let number = |limit: u64| match dialect {
        Dialect::Shoal if limit != u64::MAX => json!(limit),
        // Docker's clients parse a signed number.
        Dialect::Shoal | Dialect::Engine => json!(i64::try_from(limit).unwrap_or(-1)),
    };
    json!({"Name": name, "Soft": number(limit.soft), "Hard": number(limit.hard)})
}

pub fn read(mut fields: Fields) -> Result<(String, Ulimit), ReadError> {
    let number = |number: i64| u64::try_from(number).unwrap_or(u64::MAX);
    let name = fields.take("Name")?;
    let limit = Ulimit {
        soft: number(fields.take("Soft")?),
        hard: number(fields.take("Hard")?),
    };
    fields.finish()?;
    Ok((name, limit))
}
