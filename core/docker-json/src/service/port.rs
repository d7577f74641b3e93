//! `PortConfig`: a published port of a service or task.

use crate::{Dialect, Fields, ReadError};
use serde_json::{Value, json};
use shoal_core::model::{PortMode, Protocol, PublishedPort};

pub(crate) fn write(port: &PublishedPort, dialect: Dialect) -> Value {
    let mut object = json!({
        "Protocol": port.protocol.name(),
        "TargetPort": port.target,
        "PublishedPort": port.published,
        "PublishMode": port.mode.name(),
    });
    if let (Dialect::Shoal, Some(address)) = (dialect, port.host_ip) {
        object["HostIP"] = json!(address);
    }
    object
}

pub(crate) fn read(mut fields: Fields) -> Result<PublishedPort, ReadError> {
    fields.ignore(&["Name"]);
    let port = PublishedPort {
        protocol: fields
            .take_enum("Protocol", &Protocol::NAMES)?
            .unwrap_or(Protocol::Tcp),
        target: fields.take("TargetPort")?,
        published: fields.take("PublishedPort")?,
        mode: fields
            .take_enum("PublishMode", &PortMode::NAMES)?
            .unwrap_or(PortMode::Ingress),
        published_last: 0,
        host_ip: None,
    };
    fields.finish()?;
    Ok(port)
}
