//! The router's eBPF fast path: established connections between containers bypass routing and nftables.
//!
//! `bpf/fast_path.c` explains which connections qualify and why this is safe. A background thread loads the
//! programs, attaches them to the router's links and updates their maps. If the kernel rejects them, packets
//! take the normal path. Conntrack sees few packets of these connections and needs the timeouts in
//! `nft/timeouts.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::time::{Duration, Instant};

use aya::maps::lpm_trie::{Key, LpmTrie};
use aya::maps::{Array, MapData, MapError};
use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfError, EbpfLoader};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::chroot;

use super::KernelError;
use super::background::{Background, Mailbox, Next};
use crate::desired::Desired;
use crate::namespace::{Namespace, NamespaceError};
use crate::netlink::NetlinkError;
use crate::observed::NamespaceState;
use crate::plan::ROUTER_LINK;
use crate::plan::mesh::is_mesh_address;
use crate::plan::tunnel::TUNNEL_LINK;
use crate::rtnl::{Classifiers, RouteSocket};

/// Compiled from `bpf/fast_path.c` by `bpf/build`.
const PROGRAMS: &[u8] = aya::include_bytes_aligned!("../../bpf/fast_path.o");

/// Delay before attaching the programs to new links, so that the cost is avoided for short-lived containers.
const ATTACH_DELAY: Duration = Duration::from_millis(250);

/// Capacity of the programs' subnet map. Connections in further subnets take the normal path.
const MAX_SUBNETS: usize = 4096;

/// Sysctl that makes conntrack accept gaps in TCP sequence numbers. It sees only one packet per second of a
/// fast-path connection, and would otherwise not apply NAT to those packets.
const TCP_BE_LIBERAL: &str = "nf_conntrack_tcp_be_liberal";

/// Sysctl without which the conntrack entry of a reset fast-path connection lingers. Older kernels lack it.
const TCP_IGNORE_INVALID_RST: &str = "nf_conntrack_tcp_ignore_invalid_rst";

/// A handle to the fast path thread.
#[derive(Debug)]
pub(super) struct FastPath(Background<Config>);

/// The configuration of the programs.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Config {
    /// Index and name of each container link and of the tunnel. The name is included because indexes are
    /// reused.
    links: BTreeSet<(u32, String)>,
    /// The tunnel's link index and the lowest path MTU to any node.
    tunnel: Option<(u32, u32)>,
    /// Subnets of networks whose members may always reach each other, each mapped to a network number.
    subnets: BTreeMap<(Ipv4Addr, u8), u32>,
}

#[derive(Debug, thiserror::Error)]
enum FastPathError {
    #[error(transparent)]
    Load(#[from] EbpfError),
    #[error(transparent)]
    Program(#[from] ProgramError),
    #[error(transparent)]
    Map(#[from] MapError),
    #[error(transparent)]
    Netlink(#[from] NetlinkError),
    #[error("enable liberal TCP connection tracking")]
    Tracking(#[source] std::io::Error),
    #[error("duplicate a file descriptor")]
    Descriptor(#[from] std::io::Error),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error("the eBPF object has no program or map named {0}")]
    Missing(&'static str),
}

impl Config {
    pub(super) fn from_state(desired: &Desired, router: &NamespaceState) -> Self {
        let links = router.links.values();
        let links =
            links.filter(|link| link.kind == "veth" && link.name != ROUTER_LINK || link.name == TUNNEL_LINK);
        let others = &desired.tables.others;
        let tunnel = router.link_by_name(TUNNEL_LINK).map(|link| {
            let path_mtus = others
                .path_mtus
                .iter()
                .filter(|(node, _)| !is_mesh_address(**node));
            let min_mtu = path_mtus.map(|(_, mtu)| *mtu).min();
            (link.index, min_mtu.unwrap_or(link.mtu).min(link.mtu))
        });
        let networks = desired.tables.networks.values().filter(|network| network.icc);
        let subnets = (1..).zip(networks).flat_map(|(number, network)| {
            let subnets = network.subnets.iter();
            subnets.filter_map(move |subnet| match subnet.address() {
                IpAddr::V4(address) => Some(((address, subnet.length()), number)),
                IpAddr::V6(_) => None,
            })
        });
        Self {
            links: links.map(|link| (link.index, link.name.clone())).collect(),
            tunnel,
            subnets: subnets.take(MAX_SUBNETS).collect(),
        }
    }
}

impl FastPath {
    pub(super) fn start(router: &Namespace) -> Result<Self, KernelError> {
        let router = router.clone();
        Background::start("overlay-fast", move |mailbox| run(mailbox, &router)).map(Self)
    }

    /// Queues a new configuration, which invalidates the programs' cached connections. Does not block.
    pub(super) fn update(&self, config: Config) {
        self.0.put(|_older| config);
    }
}

/// Runs the thread's loop. Stops at the first kernel error, because a retry would fail the same way.
fn run(mailbox: &Mailbox<Config>, router: &Namespace) {
    let mut config = Config::default();
    let mut programs = None;
    let mut attach_at = None;
    loop {
        let done = match mailbox.next(attach_at) {
            Next::Closed => return,
            Next::Item(new) => {
                config = new;
                // With fewer than two links there are no connections to speed up.
                if config.links.len() > 1 {
                    attach_at.get_or_insert_with(|| Instant::now() + ATTACH_DELAY);
                }
                programs
                    .as_mut()
                    .map_or(Ok(()), |programs: &mut Programs| programs.update(&config))
            }
            Next::Due => {
                attach_at = None;
                attach(&mut programs, &config, router)
            }
        };
        if let Err(error) = done {
            tracing::info!(%error, "fast path unavailable; using the normal path");
            return;
        }
    }
}

fn attach(programs: &mut Option<Programs>, config: &Config, router: &Namespace) -> Result<(), FastPathError> {
    let loaded = match programs {
        Some(loaded) => loaded,
        None => {
            let mut loaded = Programs::load(router)?;
            loaded.update(config)?;
            programs.insert(loaded)
        }
    };
    loaded.attach(config)
}

/// The loaded programs and their maps.
struct Programs {
    programs: Ebpf,
    /// The eBPF settings map: `generation`, the tunnel's link index and the tunnel's MTU.
    settings: Array<MapData, [u32; 3]>,
    networks: LpmTrie<MapData, u32, u32>,
    links: RouteSocket,
    generation: u32,
    /// The current contents of the maps, and the links that have the programs attached.
    applied: Config,
}

impl Programs {
    fn load(router: &Namespace) -> Result<Self, FastPathError> {
        let links = router.enter(|| {
            let enable = |setting| fs::write(format!("/proc/sys/net/netfilter/{setting}"), "1");
            enable(TCP_BE_LIBERAL).map_err(FastPathError::Tracking)?;
            if let Err(error) = enable(TCP_IGNORE_INVALID_RST) {
                tracing::debug!(setting = TCP_IGNORE_INVALID_RST, %error, "cannot enable sysctl");
            }
            RouteSocket::open().map_err(FastPathError::from)
        })??;
        let mut programs = loader().btf(None).load(PROGRAMS)?;
        for name in [ENTER, LEAVE] {
            classifier(&mut programs, name)?.load()?;
        }
        let mut map = |name| programs.take_map(name).ok_or(FastPathError::Missing(name));
        Ok(Self {
            settings: Array::try_from(map("SETTINGS")?)?,
            networks: LpmTrie::try_from(map("NETWORKS")?)?,
            programs,
            links,
            generation: 0,
            applied: Config::default(),
        })
    }

    /// Updates the maps, then increments the generation to invalidate cached connections.
    fn update(&mut self, config: &Config) -> Result<(), FastPathError> {
        let key =
            |(address, length): &(Ipv4Addr, u8)| Key::new(u32::from(*length), u32::from(*address).to_be());
        let gone = self
            .applied
            .subnets
            .keys()
            .filter(|subnet| !config.subnets.contains_key(*subnet));
        for subnet in gone {
            self.networks.remove(&key(subnet))?;
        }
        for (subnet, network) in &config.subnets {
            if self.applied.subnets.get(subnet) != Some(network) {
                self.networks.insert(&key(subnet), network, 0)?;
            }
        }
        self.applied.subnets.clone_from(&config.subnets);
        self.generation = self.generation.wrapping_add(1);
        let (tunnel, mtu) = config.tunnel.unwrap_or_default();
        self.settings.set(0, [self.generation, tunnel, mtu], 0)?;
        Ok(())
    }

    fn attach(&mut self, config: &Config) -> Result<(), FastPathError> {
        self.applied.links.retain(|link| config.links.contains(link));
        let enter = classifier(&mut self.programs, ENTER)?.fd()?.try_clone()?;
        let leave = classifier(&mut self.programs, LEAVE)?.fd()?.try_clone()?;
        let programs = Classifiers {
            enter: enter.as_fd(),
            leave: leave.as_fd(),
        };
        for link in &config.links {
            if self.applied.links.contains(link) {
                continue;
            }
            if let Some(failure) = self.links.attach_classifiers(link.0, programs)? {
                // The link was deleted, or an earlier version created it without a `clsact` qdisc. Its
                // packets take the normal path.
                tracing::debug!(link = link.1, %failure, "cannot attach the fast path to a link");
            }
            self.applied.links.insert(link.clone());
        }
        Ok(())
    }
}

/// Returns an eBPF loader that has not read the kernel's BTF data, which takes 14 MB and is not needed here.
/// `EbpfLoader::new` reads it whenever the file exists, so it is called on a thread that is chrooted to a
/// directory without `/sys`.
fn loader() -> EbpfLoader<'static> {
    let make = || {
        if let Err(error) = unshare(CloneFlags::CLONE_FS).and_then(|()| chroot("/proc/self")) {
            tracing::debug!(%error, "cannot avoid loading the kernel's BTF");
        }
        EbpfLoader::new()
    };
    let made = std::thread::spawn(make).join();
    made.unwrap_or_else(|_panic| EbpfLoader::new())
}

const ENTER: &str = "enter";
const LEAVE: &str = "leave";

fn classifier<'a>(
    programs: &'a mut Ebpf,
    name: &'static str,
) -> Result<&'a mut SchedClassifier, FastPathError> {
    let program = programs.program_mut(name).ok_or(FastPathError::Missing(name))?;
    Ok(program.try_into()?)
}

#[cfg(test)]
mod tests {
    use super::{PROGRAMS, loader};
    use sha2::{Digest as _, Sha256};

    #[test]
    fn loader_skips_btf_without_changing_process_root() {
        assert!(format!("{:?}", loader()).contains("btf: None"));
        assert!(std::path::Path::new("/sys/kernel").is_dir());
    }

    #[test]
    fn object_file_matches_source() {
        let digest = Sha256::digest(include_bytes!("../../bpf/fast_path.c"));
        let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        let found = PROGRAMS
            .windows(digest.len())
            .any(|part| part == digest.as_bytes());
        assert!(found, "run overlay-net/bpf/build");
    }
}
