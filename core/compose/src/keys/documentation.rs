//! Generates the key lists in `docs/compose.md` and `docs/swarm.md` from the tables, and checks that they are
//! current. Also checks the keys in `docs/x-shoal.md`, which is written by hand.
//!
//! Regenerate the lists with `SHOAL_BLESS=1 cargo test -p shoal-compose`.

use super::*;
use std::{collections::BTreeMap, fmt::Write as _, fs, path::PathBuf};

const BEGIN: &str = "<!-- written from core/compose/src/keys.rs -->\n";
const WIDTH: usize = 120;

/// Tables other than `SERVICE`, with the path prefix of their keys.
const OTHER_TABLES: [(&str, Keys); 27] = [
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

/// Groups keys by the reason that `reason` extracts from their rule.
fn group_by_reason(
    tables: &[(&str, Keys)],
    reason: fn(Rule) -> Option<&'static str>,
) -> Vec<(String, &'static str)> {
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

fn write_table(out: &mut String, title: &str, rows: &[(String, &str)]) {
    writeln!(out, "\n{title}\n\n| key | reason |\n|---|---|").unwrap();
    for (keys, reason) in rows {
        writeln!(out, "| {keys} | {reason} |").unwrap();
    }
}

fn wrap(words: impl Iterator<Item = String>) -> String {
    let mut out = String::new();
    let mut line = String::new();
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

fn generate_lists() -> String {
    let no_effect = |rule| match rule {
        NoEffect(reason) => Some(reason),
        Supported | Ignored(_) | Unsupported(_) => None,
    };
    let ignored = |rule| match rule {
        Ignored(reason) => Some(reason),
        Supported | NoEffect(_) | Unsupported(_) => None,
    };
    let unsupported = |rule| match rule {
        Unsupported(reason) => Some(reason),
        Supported | NoEffect(_) | Ignored(_) => None,
    };
    let supported: Vec<_> = SERVICE.iter().filter(|(_, rule)| *rule == Supported).collect();
    let listed = supported.iter().enumerate().map(|(index, (key, _))| {
        let end = if index + 1 == supported.len() { "." } else { "," };
        format!("`{key}`{end}")
    });
    let mut out = wrap(["Supported service keys:".to_owned()].into_iter().chain(listed));
    out.push('\n');
    write_table(
        &mut out,
        "Keys that have no effect and produce a note:",
        &group_by_reason(&[("", SERVICE)], no_effect),
    );
    write_table(
        &mut out,
        "Keys that are ignored with a warning:",
        &group_by_reason(&[("", SERVICE)], ignored),
    );
    write_table(
        &mut out,
        "Keys that are rejected with an error:",
        &group_by_reason(&[("", SERVICE)], unsupported),
    );
    out.push_str("\n## Other unsupported keys\n");
    write_table(
        &mut out,
        "Keys that have no effect and produce a note:",
        &group_by_reason(&OTHER_TABLES, no_effect),
    );
    write_table(
        &mut out,
        "Keys that are ignored with a warning:",
        &group_by_reason(&OTHER_TABLES, ignored),
    );
    write_table(
        &mut out,
        "Keys that are rejected with an error:",
        &group_by_reason(&OTHER_TABLES, unsupported),
    );
    out
}

#[test]
fn compose_doc_matches_key_tables() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/compose.md");
    let document = fs::read_to_string(&path).unwrap();
    let (prose, lists) = document
        .split_once(BEGIN)
        .expect("missing the marker before the generated lists");
    let generated = generate_lists();
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, format!("{prose}{BEGIN}{generated}")).unwrap();
    } else {
        assert_eq!(lists, generated, "run SHOAL_BLESS=1 cargo test -p shoal-compose");
    }
}

const SWARM_BEGIN: &str = "<!-- written from core/compose/src/keys.rs -->\n";
const SWARM_END: &str = "<!-- until here -->\n";

/// Service keys that `docker stack deploy` ignores with a warning or rejects.
const NOT_IN_SWARM: &str = "cgroup_parent cgroupns_mode container_name cpu_quota cpu_shares cpuset devices \
    domainname expose extends external_links ipc links mac_address mem_limit memswap_limit network_mode pid \
    privileged restart security_opt shm_size userns_mode volumes_from";

#[test]
fn swarm_doc_matches_key_tables() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/swarm.md");
    let document = fs::read_to_string(&path).unwrap();
    let (before, rest) = document
        .split_once(SWARM_BEGIN)
        .expect("missing the marker before the list");
    let (listed, after) = rest
        .split_once(SWARM_END)
        .expect("missing the marker after the list");
    let (supported, unsupported): (Vec<&str>, Vec<&str>) = NOT_IN_SWARM
        .split_whitespace()
        .partition(|key| rule(SERVICE, key) == Some(Supported));
    let line = |title: &str, keys: &[&str]| {
        let words = title.split(' ').map(str::to_owned);
        let keys = keys.iter().enumerate().map(|(index, key)| {
            let end = if index + 1 == keys.len() { "." } else { "," };
            format!("`{key}`{end}")
        });
        wrap(words.chain(keys)) + "\n"
    };
    let generated = line(
        "Supported by Shoal, but ignored or rejected by `docker stack deploy`:",
        &supported,
    ) + "\n"
        + &line("Supported by neither:", &unsupported);
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(
            &path,
            format!("{before}{SWARM_BEGIN}{generated}{SWARM_END}{after}"),
        )
        .unwrap();
    } else {
        assert_eq!(listed, generated, "run SHOAL_BLESS=1 cargo test -p shoal-compose");
    }
}

/// The sections of `docs/x-shoal.md`, each with the tables of its keys.
const EXTENSION_SECTIONS: [(&str, &[Keys]); 14] = [
    ("At the top level", &[DATA_EXTENSION, REMOVED_BY_LOADER]),
    ("In a service", &[SERVICE_EXTENSION]),
    ("In a volume", &[VOLUME_EXTENSION]),
    ("In a secret", &[SECRET_EXTENSION]),
    ("`routes`", &[ROUTE]),
    ("`health`", &[PROBE]),
    ("`canary`", &[CANARY]),
    ("`schedule`", &[SCHEDULE]),
    ("`autoscale`", &[AUTOSCALE]),
    ("`placement`", &[AFFINITY]),
    ("`backup`", &[BACKUP]),
    ("`keep`", &[RETENTION]),
    ("`pre_backup` and `post_backup`", &[HOOK]),
    ("`targets`", &[TARGET]),
];

/// Top-level keys that are in no table, because they are removed before the stack is read.
const REMOVED_BY_LOADER: Keys = &[("targets", Supported), ("traefik", Supported)];

#[test]
fn extension_doc_matches_key_tables() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/x-shoal.md");
    let document = fs::read_to_string(path).unwrap();
    let sections: BTreeMap<&str, &str> = document
        .split("\n## ")
        .filter_map(|section| section.split_once('\n'))
        .collect();
    for (heading, tables) in EXTENSION_SECTIONS {
        let first_cells = sections[heading]
            .lines()
            .filter_map(|line| line.split('|').nth(1));
        let mut listed: Vec<&str> = first_cells
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .collect();
        let mut known: Vec<&str> = tables.iter().copied().flatten().map(|(key, _)| *key).collect();
        listed.sort_unstable();
        known.sort_unstable();
        assert_eq!(listed, known, "update {heading} in docs/x-shoal.md");
    }
}
