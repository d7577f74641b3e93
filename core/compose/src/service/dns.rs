//! Reads `dns`, `dns_search`, `dns_opt` and `extra_hosts`. Name servers are not checked for reachability.

use crate::reader::{Field, Reader};
use shoal_core::model::ContainerSpec;
use std::net::IpAddr;

/// Special value for the address at which a container reaches its host.
const HOST_GATEWAY: &str = "host-gateway";

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    key: &str,
    field: &Field<'_>,
) -> bool {
    match key {
        "dns" => {
            for item in reader.one_or_list(field) {
                let address = reader.parsed::<IpAddr>(&item, "the address of a resolver");
                container.dns.servers.extend(address);
            }
        }
        "dns_search" => {
            let items = reader.one_or_list(field);
            container.dns.search = items.iter().filter_map(|item| reader.text(item)).collect();
        }
        "dns_opt" => container.dns.options = reader.texts(field),
        "extra_hosts" => container.extra_hosts = extra_hosts(reader, field),
        _ => return false,
    }
    true
}

/// Reads a list of `NAME=ADDRESS` or `NAME:ADDRESS`, or a mapping from names to one or more addresses.
pub(super) fn extra_hosts(reader: &mut Reader<'_>, field: &Field<'_>) -> Vec<(String, String)> {
    let mut pairs = Vec::new();
    if field.is_mapping() {
        for (name, inner) in reader.named_entries(field) {
            for item in reader.one_or_list(&inner) {
                let address = reader.text(&item).unwrap_or_default();
                pairs.push((name.to_owned(), address, item));
            }
        }
    } else {
        for item in reader.list(field) {
            let Some(text) = reader.text(&item) else { continue };
            match text.split_once(['=', ':']) {
                Some((name, address)) => pairs.push((name.to_owned(), address.to_owned(), item)),
                None => reader.error(&item, format!("expected NAME=ADDRESS, found {text:?}")),
            }
        }
    }
    let mut hosts = Vec::new();
    for (name, address, item) in pairs {
        let bare = address.trim_start_matches('[').trim_end_matches(']');
        let is_valid_address = bare == HOST_GATEWAY || bare.parse::<IpAddr>().is_ok();
        if name.is_empty() || name.contains(char::is_whitespace) || !is_valid_address {
            reader.error(
                &item,
                format!("expected a name and an address, found {name:?} and {address:?}"),
            );
        } else {
            hosts.push((name, bare.to_owned()));
        }
    }
    hosts
}
