//! The lists of keys in `docs/compose.md` are written from the tables.
//!
//! `SHOAL_BLESS=1 cargo test -p shoal-compose` writes them anew.

use super::*;
use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf};

const BEGIN: &str = "<!-- written from compose/src/keys.rs -->\n";
const WIDTH: usize = 120;

/// Every table but the service's own, with the path of its keys.
const ELSEWHERE: [(&str, Keys); 27] = [
    ("", TOP),
    ("services.*.build.", BUILD),
    ("services.*.deploy.", DEPLOY),
    ("services.*.deploy.placement.", PLACEMENT),
    ("services.*.deploy.resources.", RESOURCES),
    ("services.*.deploy.resources.limits.", LIMITS),
    ("services.*.deploy.resources.reservations.", RESERVATIONS),
    (
        "services.*.deploy.resources.reservations.devices.",
        DEVICE_REQUEST,
    ),
    ("services.*.deploy.restart_policy.", RESTART_POLICY),
    ("services.*.deploy.update_config.", UPDATE_CONFIG),
    ("services.*.depends_on.*.", DEPENDENCY),
    ("services.*.gpus.", DEVICE_REQUEST),
    ("services.*.healthcheck.", HEALTHCHECK),
    ("services.*.networks.*.", NETWORK_USE),
    ("services.*.ports.", PORT),
    ("services.*.secrets.", PAYLOAD_USE),
    ("services.*.volumes.", MOUNT),
    ("services.*.volumes.bind.", MOUNT_BIND),
    ("services.*.volumes.tmpfs.", MOUNT_TMPFS),
    ("services.*.volumes.volume.", MOUNT_VOLUME),
    ("configs.*.", CONFIG),
    ("networks.*.", NETWORK),
    ("networks.*.driver_opts.", NETWORK_OPTIONS),
    ("networks.*.ipam.", IPAM),
    ("networks.*.ipam.config.", IPAM_CONFIG),
    ("secrets.*.", SECRET),
    ("volumes.*.", VOLUME),
];

/// The reasons of one rule, each with the keys that it is for.
fn reasons(tables: &[(&str, Keys)], reason: fn(Rule) -> Option<&'static str>) -> Vec<(String, &'static str)> {
    let mut order: Vec<&str> = Vec::new();
    let mut keys: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (path, table) in tables {
        for (key, rule) in *table {
            if let Some(reason) = reason(*rule) {
                if !keys.contains_key(reason) {
                    order.push(reason);
                }
                keys.entry(reason).or_default().push(format!("`{path}{key}`"));
            }
        }
    }
    let rows = order.into_iter();
    rows.map(|reason| (keys[reason].join(", "), reason)).collect()
}

fn table(out: &mut String, title: &str, rows: &[(String, &str)]) {
    writeln!(out, "\n{title}\n\n| key | why |\n|---|---|").unwrap();
    for (keys, reason) in rows {
        writeln!(out, "| {keys} | {reason} |").unwrap();
    }
}

fn wrapped(words: impl Iterator<Item = String>) -> String {
    let (mut out, mut line) = (String::new(), String::new());
    for word in words {
        if !line.is_empty() && line.len() + 1 + word.len() > WIDTH {
            out.push_str(&line);
            out.push('\n');
            line.clear();
        }
        if !line.is_empty() {
            line.push(' ');
        }
        line.push_str(&word);
    }
    out + &line
}

fn written() -> String {
    let noted = |rule| match rule {
        Noted(reason) => Some(reason),
        Done | Ignored(_) | Refused(_) => None,
    };
    let ignored = |rule| match rule {
        Ignored(reason) => Some(reason),
        Done | Noted(_) | Refused(_) => None,
    };
    let refused = |rule| match rule {
        Refused(reason) => Some(reason),
        Done | Noted(_) | Ignored(_) => None,
    };
    let done: Vec<_> = SERVICE.iter().filter(|(_, rule)| *rule == Done).collect();
    let listed = done.iter().enumerate().map(|(index, (key, _))| {
        let end = if index + 1 == done.len() { "." } else { "," };
        format!("`{key}`{end}")
    });
    let mut out = wrapped(
        ["Carried".to_owned(), "out as said above:".to_owned()]
            .into_iter()
            .chain(listed),
    );
    out.push('\n');
    table(&mut out, "A note:", &reasons(&[("", SERVICE)], noted));
    table(&mut out, "A warning:", &reasons(&[("", SERVICE)], ignored));
    table(&mut out, "An error:", &reasons(&[("", SERVICE)], refused));
    out.push_str("\n## Other keys that are not carried out\n");
    table(&mut out, "A note:", &reasons(&ELSEWHERE, noted));
    table(&mut out, "A warning:", &reasons(&ELSEWHERE, ignored));
    table(&mut out, "An error:", &reasons(&ELSEWHERE, refused));
    out
}

#[test]
fn the_document_lists_the_keys_of_the_tables() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/compose.md");
    let document = fs::read_to_string(&path).unwrap();
    let (prose, lists) = document
        .split_once(BEGIN)
        .expect("the line that the lists follow");
    let written = written();
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, format!("{prose}{BEGIN}{written}")).unwrap();
    } else {
        assert_eq!(lists, written, "run SHOAL_BLESS=1 cargo test -p shoal-compose");
    }
}

const SWARM_BEGIN: &str = "<!-- written from compose/src/keys.rs -->\n";
const SWARM_END: &str = "<!-- until here -->\n";

/// Keys of a service that `docker stack deploy` passes over with a warning, or refuses.
const NOT_IN_SWARM: &str = "cgroup_parent cgroupns_mode container_name cpu_quota cpu_shares cpuset devices \
    domainname expose extends external_links ipc links mac_address mem_limit memswap_limit network_mode pid \
    privileged restart security_opt shm_size userns_mode volumes_from";

#[test]
fn the_document_on_swarm_lists_the_keys_that_differ() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/swarm.md");
    let document = fs::read_to_string(&path).unwrap();
    let (before, rest) = document
        .split_once(SWARM_BEGIN)
        .expect("the line before the list");
    let (listed, after) = rest.split_once(SWARM_END).expect("the line after the list");
    let (done, left): (Vec<&str>, Vec<&str>) = NOT_IN_SWARM
        .split_whitespace()
        .partition(|key| rule(SERVICE, key) == Some(Done));
    let line = |title: &str, keys: &[&str]| {
        let words = title.split(' ').map(str::to_owned);
        let keys = keys.iter().enumerate().map(|(index, key)| {
            let end = if index + 1 == keys.len() { "." } else { "," };
            format!("`{key}`{end}")
        });
        wrapped(words.chain(keys)) + "\n"
    };
    let written = line(
        "Carried out by Shoal, passed over or refused by `docker stack deploy`:",
        &done,
    ) + "\n"
        + &line("Carried out by neither:", &left);
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, format!("{before}{SWARM_BEGIN}{written}{SWARM_END}{after}")).unwrap();
    } else {
        assert_eq!(listed, written, "run SHOAL_BLESS=1 cargo test -p shoal-compose");
    }
}
