//! `Hosts` and `DNSConfig` of a container spec.

use crate::{Fields, ReadError};
use serde_json::{Value, json};
use shoal_core::model::DnsSpec;

/// Writes (name, address) pairs as `ADDRESS NAME` lines, as in /etc/hosts.
pub(super) fn write_hosts(hosts: &[(String, String)]) -> Vec<String> {
    hosts
        .iter()
        .map(|(name, address)| format!("{address} {name}"))
        .collect()
}

/// Reads `ADDRESS NAME…` lines into (name, address) pairs.
pub(super) fn read_hosts(lines: Vec<String>) -> Result<Vec<(String, String)>, ReadError> {
    let mut hosts = Vec::new();
    for line in lines {
        let words: Vec<&str> = line.split_whitespace().collect();
        let Some((address, names)) = words.split_first().filter(|(_, names)| !names.is_empty()) else {
            let message = format!("Hosts: expected an address and names, found {line:?}");
            return Err(ReadError::Invalid(message));
        };
        hosts.extend(
            names
                .iter()
                .map(|name| ((*name).to_owned(), (*address).to_owned())),
        );
    }
    Ok(hosts)
}

pub(super) fn write_dns(dns: &DnsSpec) -> Value {
    json!({"Nameservers": dns.servers, "Search": dns.search, "Options": dns.options})
}

pub(super) fn read_dns(mut fields: Fields) -> Result<DnsSpec, ReadError> {
    let dns = DnsSpec {
        servers: fields.take("Nameservers")?,
        search: fields.take("Search")?,
        options: fields.take("Options")?,
    };
    fields.finish()?;
    Ok(dns)
}
