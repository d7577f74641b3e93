//! Generates the tables of flags and defaults in `docs/swarm.md` from the command tree and the specs'
//! defaults.
//!
//! Regenerate them with `SHOAL_BLESS=1 cargo test -p shoal-cli documentation`.

mod rejected_values;

use super::Arguments;
use clap::CommandFactory;
use shoal_core::model::{ClusterSpec, UpdateConfig};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Write as _,
    fs,
    path::PathBuf,
    time::Duration,
};

const BEGIN: &str = "<!-- written from cli/src/args/documentation.rs -->\n";
const END: &str = "<!-- end of the generated part -->\n";

/// The flags of `docker service update`, as listed in its help.
const SERVICE_UPDATE: &str = "args cap-add cap-drop config-add config-rm constraint-add constraint-rm \
    container-label-add container-label-rm credential-spec detach dns-add dns-option-add dns-option-rm dns-rm \
    dns-search-add dns-search-rm endpoint-mode entrypoint env-add env-rm force generic-resource-add \
    generic-resource-rm group-add group-rm health-cmd health-interval health-retries health-start-interval \
    health-start-period health-timeout host-add host-rm hostname image init isolation label-add label-rm limit-cpu \
    limit-memory limit-pids log-driver log-opt max-concurrent memory-swap memory-swappiness mount-add mount-rm \
    network-add network-rm no-healthcheck no-resolve-image oom-score-adj placement-pref-add placement-pref-rm \
    publish-add publish-rm quiet read-only replicas replicas-max-per-node reserve-cpu reserve-memory \
    restart-condition restart-delay restart-max-attempts restart-window rollback rollback-delay \
    rollback-failure-action rollback-max-failure-ratio rollback-monitor rollback-order rollback-parallelism \
    secret-add secret-rm stop-grace-period stop-signal sysctl-add sysctl-rm tty ulimit-add ulimit-rm update-delay \
    update-failure-action update-max-failure-ratio update-monitor update-order update-parallelism user \
    with-registry-auth workdir";

/// Each Docker command, its Shoal equivalent, and Docker's flags.
const COMMANDS: &[(&str, &str, &str)] = &[
    (
        "swarm init",
        "cluster init",
        "advertise-addr autolock availability cert-expiry data-path-addr data-path-port default-addr-pool \
         default-addr-pool-mask-length dispatcher-heartbeat external-ca force-new-cluster listen-addr max-snapshots \
         snapshot-interval task-history-limit",
    ),
    (
        "swarm join",
        "cluster join",
        "advertise-addr availability data-path-addr listen-addr token",
    ),
    ("swarm join-token", "cluster join-token", "quiet rotate"),
    (
        "swarm update",
        "cluster update",
        "autolock cert-expiry dispatcher-heartbeat external-ca max-snapshots snapshot-interval task-history-limit",
    ),
    ("swarm unlock", "cluster unlock", ""),
    ("swarm unlock-key", "cluster unlock-key", "quiet rotate"),
    ("swarm leave", "cluster leave", "force"),
    ("node ls", "node ls", "filter format quiet"),
    ("node ps", "node ps", "filter format no-resolve no-trunc quiet"),
    ("node rm", "node rm", "force"),
    (
        "node update",
        "node update",
        "availability label-add label-rm role",
    ),
    (
        "service create",
        "service create",
        "cap-add cap-drop config constraint container-label credential-spec detach dns dns-option dns-search \
         endpoint-mode entrypoint env env-file generic-resource group health-cmd health-interval health-retries \
         health-start-interval health-start-period health-timeout host hostname init isolation label limit-cpu \
         limit-memory limit-pids log-driver log-opt max-concurrent memory-swap memory-swappiness mode mount name \
         network no-healthcheck no-resolve-image oom-score-adj placement-pref publish quiet read-only replicas \
         replicas-max-per-node reserve-cpu reserve-memory restart-condition restart-delay restart-max-attempts \
         restart-window rollback-delay rollback-failure-action rollback-max-failure-ratio rollback-monitor \
         rollback-order rollback-parallelism secret stop-grace-period stop-signal sysctl tty ulimit update-delay \
         update-failure-action update-max-failure-ratio update-monitor update-order update-parallelism user \
         with-registry-auth workdir",
    ),
    ("service update", "service update", SERVICE_UPDATE),
    (
        "service logs",
        "service logs",
        "details follow no-resolve no-task-ids no-trunc raw since tail timestamps",
    ),
    ("service ls", "service ls", "filter format quiet"),
    (
        "service ps",
        "service ps",
        "filter format no-resolve no-trunc quiet",
    ),
    ("service rollback", "service rollback", "detach quiet"),
    ("service scale", "service scale", "detach"),
    (
        "stack deploy",
        "stack deploy",
        "compose-file detach prune quiet resolve-image with-registry-auth",
    ),
    ("stack ps", "stack ps", "filter format no-resolve no-trunc quiet"),
    ("stack rm", "stack rm", "detach"),
    ("stack services", "stack services", "filter format quiet"),
    (
        "network create",
        "network create",
        "attachable aux-address config-from config-only driver gateway ingress internal ip-range ipam-driver \
         ipam-opt ipv4 ipv6 label opt scope subnet",
    ),
    ("secret create", "secret create", "driver label template-driver"),
    ("config create", "config create", "label template-driver"),
];

/// Returns the long flags in a command's help, each with its aliases. Flags that exist only to be rejected
/// are hidden and left out.
fn flags(path: &str) -> Option<BTreeMap<String, Vec<String>>> {
    let mut root = Arguments::command();
    root.build();
    let mut command = &root;
    for word in path.split(' ') {
        command = command.find_subcommand(word)?;
    }
    let shown = command
        .get_arguments()
        .filter(|flag| !flag.is_hide_set() && !flag.is_global_set());
    let named = shown.filter_map(|flag| {
        let aliases = flag.get_all_aliases().unwrap_or_default();
        Some((
            flag.get_long()?.to_owned(),
            aliases.into_iter().map(str::to_owned).collect(),
        ))
    });
    Some(named.filter(|(name, _)| name != "help").collect())
}

/// Returns the Docker flags that the command does not accept under any name.
fn missing<'a>(docker_flags: &'a str, shoal_flags: &BTreeMap<String, Vec<String>>) -> Vec<&'a str> {
    let is_accepted = |flag: &str| {
        shoal_flags
            .iter()
            .any(|(name, aliases)| name == flag || aliases.iter().any(|other| other == flag))
    };
    docker_flags
        .split_whitespace()
        .filter(|flag| !is_accepted(flag))
        .collect()
}

fn format_flags<'a>(flags: impl Iterator<Item = &'a str>) -> String {
    let flags: Vec<String> = flags.map(|flag| format!("`--{flag}`")).collect();
    flags.join(", ")
}

fn commands_table() -> String {
    let mut out =
        "| Docker | Shoal | flags that only Docker has | flags that only Shoal has |\n|---|---|---|---|\n"
            .to_owned();
    for (docker, shoal, docker_flags) in COMMANDS {
        let Some(shoal_flags) = flags(shoal) else {
            writeln!(out, "| `{docker}` | none | | |").unwrap();
            continue;
        };
        let missing = format_flags(missing(docker_flags, &shoal_flags).into_iter());
        let docker_flags: BTreeSet<&str> = docker_flags.split_whitespace().collect();
        let is_dockers = |names: &[String]| names.iter().any(|name| docker_flags.contains(name.as_str()));
        let shoal_only = shoal_flags
            .iter()
            .filter(|(name, aliases)| !docker_flags.contains(name.as_str()) && !is_dockers(aliases));
        let shoal_only = format_flags(shoal_only.map(|(name, _)| name.as_str()));
        writeln!(out, "| `{docker}` | `{shoal}` | {missing} | {shoal_only} |").unwrap();
    }
    out
}

fn defaults_table() -> String {
    let cluster = ClusterSpec::default();
    let update = UpdateConfig::default();
    let days = |time: Duration| format!("{} days", time.as_secs() / 86400);
    let rows = [
        (
            "heartbeat interval",
            "5s".to_owned(),
            format!("{:?}", cluster.heartbeat_period),
        ),
        (
            "task history limit per replica",
            "5".to_owned(),
            cluster.task_history_limit.to_string(),
        ),
        (
            "node certificate lifetime",
            "90 days".to_owned(),
            days(cluster.certificate_life),
        ),
        (
            "update parallelism",
            "1".to_owned(),
            update.parallelism.to_string(),
        ),
        (
            "update monitoring period",
            "5s".to_owned(),
            format!("{:?}", update.monitor),
        ),
        (
            "update failure action",
            "pause".to_owned(),
            update.failure_action.name().to_owned(),
        ),
        (
            "update order",
            "stop-first".to_owned(),
            update.order.name().to_owned(),
        ),
    ];
    let mut out = "| default | Docker | Shoal |\n|---|---|---|\n".to_owned();
    for (setting, docker, shoal) in rows {
        writeln!(out, "| {setting} | {docker} | {shoal} |").unwrap();
    }
    out
}

#[test]
fn services_accept_all_docker_linux_flags() {
    let of_services = COMMANDS
        .iter()
        .filter(|(docker, _, _)| matches!(*docker, "service create" | "service update"));
    for (docker, shoal, docker_flags) in of_services {
        let shoal_flags = flags(shoal).unwrap();
        assert_eq!(
            missing(docker_flags, &shoal_flags),
            ["credential-spec", "isolation"],
            "{docker}"
        );
    }
}

#[test]
fn swarm_doc_is_up_to_date() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs/swarm.md");
    let document = fs::read_to_string(&path).unwrap();
    let (before, rest) = document.split_once(BEGIN).expect("start marker of the tables");
    let (actual, after) = rest.split_once(END).expect("end marker of the tables");
    let expected = format!(
        "{}\n{}\n{}",
        commands_table(),
        rejected_values::table(),
        defaults_table()
    );
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, format!("{before}{BEGIN}{expected}{END}{after}")).unwrap();
    } else {
        assert_eq!(
            actual, expected,
            "run SHOAL_BLESS=1 cargo test -p shoal-cli documentation"
        );
    }
}
