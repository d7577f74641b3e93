//! Reports the status of the node's network and host to the managers, to tasks and to users.
//!
//! Updates are rate-limited, because every change of the node's description becomes a Raft entry.

use super::node_side::to_range;
use super::translation::protocol;
use crate::tasks::assignment::AssignedTask;
use shoal_agent_runtime::{HostProblem, Runtime};
use shoal_core::model::{
    NodeCondition, NodeDescription, NodeEncryption, NodeProblem, NodeProblemKind, PathFault, Protocol,
    PublicKey,
    reason_texts::{MISSING_CONTROLLERS, UNPUBLISHED_PORT},
};
use shoal_core::plan::devices::is_device_name;
use shoal_core::request::validate::{MAX_DEVICES, MAX_PATHS};
use shoal_overlay_net::desired::{self, PortKey};
use shoal_overlay_net::message::BindFailure;
use shoal_overlay_net::wireguard::Kind;
use shoal_overlay_net::{Defect, Effect, HostRoute, NetStatus, Problem};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;

/// Minimum interval between description updates.
const MIN_UPDATE_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between checks of the host's problems and devices. Drivers are installed rarely, and the check is
/// cheap.
const HOST_POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of host routes reported. A host with more is an Internet router, and only its shortest
/// prefixes are reported, as they are the most informative.
const MAX_ROUTES: usize = 1000;
/// Maximum length in bytes of a device name that the managers accept.
const MAX_DEVICE_NAME: usize = 255;
/// Maximum number of problems reported. The length of each is bounded where it is created.
const MAX_PROBLEMS: usize = 32;

/// Published ports on this node that other processes hold, with a description of each conflict.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PortConflicts(BTreeMap<PortKey, BindFailure>);

impl PortConflicts {
    #[cfg(test)]
    pub(crate) fn tcp(port: u16, reason: &str) -> Self {
        let key = PortKey {
            protocol: desired::Protocol::Tcp,
            address: None,
            port,
        };
        let failure = BindFailure {
            description: reason.to_owned(),
            lacks_address: false,
        };
        Self(BTreeMap::from([(key, failure)]))
    }

    /// Returns a message about the task's first port that could not be published.
    pub(crate) fn message_for(&self, task: &AssignedTask) -> Option<String> {
        if self.0.is_empty() || !super::has_links(task) {
            return None;
        }
        task.ports.iter().find_map(|port| {
            let key = PortKey {
                protocol: protocol(port.protocol),
                address: port.host_ip,
                port: port.published,
            };
            self.0.get(&key).map(unpublished)
        })
    }
}

fn unpublished(failure: &BindFailure) -> String {
    format!("{UNPUBLISHED_PORT}{}", failure.description)
}

/// Returns the port conflicts as problems of the node. A port for an address that only some hosts have is no conflict.
fn port_problems(status: &NetStatus) -> impl Iterator<Item = NodeProblem> {
    let conflicts = status
        .ports_taken
        .iter()
        .filter(|(_, failure)| !failure.lacks_address);
    conflicts.map(|(key, failure)| {
        let protocol = match key.protocol {
            desired::Protocol::Tcp => Protocol::Tcp,
            desired::Protocol::Udp => Protocol::Udp,
            desired::Protocol::Sctp => Protocol::Sctp,
        };
        NodeProblem::unpublished_port(key.address, key.port, protocol, &failure.description)
    })
}

/// The host's problems and devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostState {
    pub(crate) problems: Vec<NodeProblem>,
    /// The host's CDI devices.
    pub(crate) devices: Vec<String>,
}

/// Keeps the host state up to date. Problems of the disk and the reserve arrive at once; everything else is polled.
pub(crate) async fn watch_host(
    runtime: Runtime,
    mut disk: watch::Receiver<Option<NodeProblem>>,
    current: watch::Sender<HostState>,
) {
    let mut poll = tokio::time::interval(HOST_POLL_INTERVAL);
    let mut reserve = runtime.reserve_problems();
    loop {
        tokio::select! {
            _ = poll.tick() => {}
            Ok(()) = disk.changed() => {}
            Ok(()) = reserve.changed() => {}
        }
        let mut problems = host_problems(&runtime).await;
        problems.extend(disk.borrow_and_update().clone());
        let state = HostState {
            problems,
            devices: cdi_devices(&runtime).await,
        };
        current.send_if_modified(|current| replace(current, state));
    }
}

/// Returns the host's CDI devices that the managers accept: valid names only, up to `MAX_DEVICES`.
pub(crate) async fn cdi_devices(runtime: &Runtime) -> Vec<String> {
    let names = runtime.cdi_devices().await.into_iter();
    let valid = names.filter(|name| is_device_name(name) && name.len() <= MAX_DEVICE_NAME);
    valid.take(MAX_DEVICES).collect()
}

/// Returns the host problems that affect containers.
pub(crate) async fn host_problems(runtime: &Runtime) -> Vec<NodeProblem> {
    let problems = runtime.problems().await.into_iter();
    let problems = problems.map(|HostProblem { description, remedy }| NodeProblem {
        what: description,
        remedy,
        kind: None,
        ..NodeProblem::default()
    });
    let missing = MISSING_CONTROLLERS
        .into_iter()
        .filter(|(name, ..)| !runtime.facts().cgroups.has(name));
    let unenforced = missing.map(|(name, kind, text)| NodeProblem {
        what: text.to_owned(),
        remedy: if runtime.facts().rootless {
            format!("use cgroup v2 with a systemd session whose user@.service has Delegate={name}")
        } else {
            format!(
                "add cgroup_enable={name} to the kernel's command line and reboot, or mount the controller"
            )
        },
        kind: Some(kind),
        ..NodeProblem::default()
    });
    problems
        .chain(unenforced)
        .chain(super::uplink::problem())
        .collect()
}

/// Updates the node description and the port conflicts from the network status and the host state. Returns
/// when the network closes.
pub(crate) async fn update_description(
    mut status: watch::Receiver<NetStatus>,
    mut host: watch::Receiver<HostState>,
    description: watch::Sender<NodeDescription>,
    ports: watch::Sender<PortConflicts>,
) {
    loop {
        let HostState {
            problems: host_problems,
            devices,
        } = host.borrow_and_update().clone();
        let (routes, problems, taken, (encryption_state, paths, is_isolated)) = {
            let now = status.borrow_and_update();
            let problems = host_problems
                .into_iter()
                .chain(problems(&now))
                .chain(port_problems(&now));
            (
                routes(&now.routes),
                problems.take(MAX_PROBLEMS).collect(),
                PortConflicts(now.ports_taken.clone()),
                (encryption(&now), path_faults(&now), now.is_isolated()),
            )
        };
        ports.send_if_modified(|current| replace(current, taken));
        let current = description.send_if_modified(|description| {
            replace(&mut description.routes, routes)
                | replace(&mut description.problems, problems)
                | replace(&mut description.devices, devices)
                | replace(&mut description.encryption, encryption_state)
                | replace(&mut description.paths, paths)
                | if is_isolated {
                    description.conditions.insert(NodeCondition::DataPathDead)
                } else {
                    description.conditions.remove(&NodeCondition::DataPathDead)
                }
        });
        if current {
            throttle(&mut status, &ports).await;
        }
        tokio::select! {
            changed = status.changed() => if changed.is_err() {
                return;
            },
            Ok(()) = host.changed() => {}
        }
    }
}

/// Returns the node's keys and WireGuard implementation for encrypted networks.
pub(crate) fn encryption(status: &NetStatus) -> Option<NodeEncryption> {
    status.mesh.as_ref().map(|mesh| NodeEncryption {
        key: PublicKey(mesh.key.0),
        next_key: mesh.next_key.map(|key| PublicKey(key.0)),
        userspace: mesh.kind == Kind::Userspace,
    })
}

/// Returns the nodes to which traffic is blocked, lossy or slow. If a node has several faults, the worst is
/// reported.
fn path_faults(status: &NetStatus) -> BTreeMap<IpAddr, PathFault> {
    let defective = status.degraded.iter().map(|(node, defect)| {
        let fault = match defect {
            Defect::Lossy => PathFault::Lossy,
            Defect::Slow => PathFault::Slow,
        };
        (node.ip(), fault)
    });
    let blocked = status
        .blocked_paths()
        .map(|(node, _)| (node.ip(), PathFault::Blocked));
    let mut paths = BTreeMap::new();
    for (node, fault) in blocked.chain(defective) {
        let current = paths.entry(node).or_insert(fault);
        *current = fault.min(*current);
    }
    paths.into_iter().take(MAX_PATHS).collect()
}

/// Sleeps for `MIN_UPDATE_INTERVAL` to rate-limit description updates. Port conflicts are still forwarded at
/// once, because tasks report them.
async fn throttle(status: &mut watch::Receiver<NetStatus>, ports: &watch::Sender<PortConflicts>) {
    let over = tokio::time::sleep(MIN_UPDATE_INTERVAL);
    tokio::pin!(over);
    let mut missed_change = false;
    loop {
        tokio::select! {
            () = &mut over => break,
            changed = status.changed() => {
                if changed.is_err() {
                    return;
                }
                missed_change = true;
                let taken = PortConflicts(status.borrow_and_update().ports_taken.clone());
                ports.send_if_modified(|current| replace(current, taken));
            }
        }
    }
    if missed_change {
        status.mark_changed();
    }
}

fn replace<T: PartialEq>(current: &mut T, now: T) -> bool {
    let changed = *current != now;
    if changed {
        *current = now;
    }
    changed
}

/// Returns the distinct route prefixes, shortest first.
fn routes(routes: &[HostRoute]) -> Vec<ipnet::IpNet> {
    let ranges: BTreeSet<_> = routes
        .iter()
        .filter_map(|route| to_range(route.prefix))
        .map(|range| (range.prefix_len(), range))
        .collect();
    ranges
        .into_iter()
        .take(MAX_ROUTES)
        .map(|(_, range)| range)
        .collect()
}

fn problems(status: &NetStatus) -> Vec<NodeProblem> {
    status
        .problems
        .iter()
        .map(node_problem)
        .take(MAX_PROBLEMS)
        .collect()
}

pub(crate) fn node_problem(problem: &Problem) -> NodeProblem {
    NodeProblem {
        what: problem.description.clone(),
        remedy: problem.remedy.clone(),
        kind: match problem.effect {
            Effect::Blocking => None,
            Effect::Degrading => Some(NodeProblemKind::DegradedTraffic),
            Effect::Distance => Some(NodeProblemKind::DistantPeer),
            Effect::NoIpv6 => Some(NodeProblemKind::NoIpv6),
        },
        peer: problem.peer,
        peer_may_be_dead: problem.peer_may_be_dead,
        ..NodeProblem::default()
    }
}

/// Returns the warnings for `info`, one line each, host problems first.
pub(crate) fn warning_lines(host: &[NodeProblem], status: &NetStatus) -> Vec<String> {
    let network_problems = problems(status);
    let problems = host.iter().chain(&network_problems);
    let problems = problems.map(|problem| format!("{}; try: {}", problem.what, problem.remedy));
    let ports = status.ports_taken.values().map(unpublished);
    let lost = status.lost.iter();
    let lost = lost.map(|(id, reason)| format!("the container {id} is not in its networks: {reason}"));
    problems.chain(ports).chain(lost).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::linked;
    use shoal_core::model::{PortMode, PublishedPort};
    use shoal_overlay_net::NamesState;

    fn status() -> NetStatus {
        let route = |prefix: &str| HostRoute {
            prefix: prefix.parse().unwrap(),
            link: "eth0".to_owned(),
        };
        NetStatus {
            routes: vec![route("10.7.0.0/16"), route("10.0.0.0/8"), route("10.7.0.0/16")],
            problems: vec![Problem {
                description: "a firewall drops".to_owned(),
                remedy: "nft insert".to_owned(),
                effect: Effect::Blocking,
                peer: None,
                peer_may_be_dead: false,
            }],
            ..NetStatus::default()
        }
    }

    /// Sets the status that the network reports when `shoal-net` is down.
    fn down(status: &mut NetStatus) {
        let why = "no such file".to_owned();
        status.problems.push(Problem {
            description: format!("containers have no names: {why}"),
            remedy: "look into the log".to_owned(),
            effect: Effect::Blocking,
            peer: None,
            peer_may_be_dead: false,
        });
        status.names = NamesState::Down { reason: why };
    }

    fn unconfined() -> NodeProblem {
        NodeProblem {
            what: "containers run without a profile".to_owned(),
            remedy: "install apparmor".to_owned(),
            kind: None,
            ..NodeProblem::default()
        }
    }

    #[test]
    fn warnings_include_remedies() {
        let mut status = status();
        down(&mut status);
        status.ports_taken = PortConflicts::tcp(80, "80/tcp is taken by nginx").0;
        assert_eq!(
            warning_lines(&[unconfined()], &status),
            [
                "containers run without a profile; try: install apparmor",
                "a firewall drops; try: nft insert",
                "containers have no names: no such file; try: look into the log",
                "a port is not published on this node: 80/tcp is taken by nginx",
            ]
        );
        let widest: Vec<String> = routes(&status.routes).iter().map(ToString::to_string).collect();
        assert_eq!(widest, ["10.0.0.0/8", "10.7.0.0/16"]);
    }

    #[test]
    fn reports_port_conflict_to_publishing_tasks() {
        let taken = PortConflicts::tcp(8080, "8080/tcp is taken by nginx");
        let with = |published, mode, host_ip| {
            let mut task = linked(1);
            task.ports = vec![PublishedPort {
                published_last: 0,
                target: 80,
                published,
                protocol: Protocol::Tcp,
                mode,
                host_ip,
            }];
            taken.message_for(&task)
        };
        let sentence = "a port is not published on this node: 8080/tcp is taken by nginx";
        assert_eq!(with(8080, PortMode::Ingress, None).as_deref(), Some(sentence));
        assert!(with(8080, PortMode::Host, None).is_some());
        assert_eq!(with(8081, PortMode::Ingress, None), None);
        assert_eq!(with(8080, PortMode::Ingress, Some([127, 0, 0, 1].into())), None);
    }

    #[tokio::test(flavor = "current_thread")]
    async fn throttles_description_but_not_port_conflicts() {
        let (network, current) = watch::channel(status());
        let (description, mut described) = watch::channel(NodeDescription::default());
        let (ports, mut taken) = watch::channel(PortConflicts::default());
        let (host, host_problems) = watch::channel(HostState::default());
        let updater = tokio::spawn(update_description(current, host_problems, description, ports));
        described.changed().await.unwrap();
        assert_eq!(described.borrow_and_update().routes.len(), 2);
        network.send_modify(|status| {
            down(status);
            status.ports_taken = PortConflicts::tcp(80, "nginx").0;
        });
        taken.changed().await.unwrap();
        assert!(
            !described.has_changed().unwrap(),
            "the description is rate-limited"
        );
        described.changed().await.unwrap();
        assert_eq!(described.borrow_and_update().problems.len(), 3);
        assert_eq!(
            described.borrow().problems[2],
            NodeProblem::unpublished_port(None, 80, Protocol::Tcp, "nginx")
        );
        host.send_replace(HostState {
            problems: vec![unconfined()],
            devices: vec!["vendor.com/gpu=0".to_owned()],
        });
        described.changed().await.unwrap();
        assert_eq!(described.borrow().devices, ["vendor.com/gpu=0"]);
        let problems = described.borrow().problems.clone();
        assert_eq!((problems.len(), &problems[0]), (4, &unconfined()));
        drop(network);
        updater.await.unwrap();
    }
}
