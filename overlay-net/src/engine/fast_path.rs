//! The fast path of the router: established connections between containers skip routing and rules.
//!
//! `bpf/fast_path.c` says which connections and why that is safe. This thread loads the programs, attaches them to the
//! router's links and tells them what changed. Nobody waits for it, and where the kernel refuses, packets take the normal
//! path. Conntrack sees few packets of these connections, and needs the timeouts of `nft/timeouts.rs` for them.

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
use crate::observed::Place;
use crate::plan::ROUTER_LINK;
use crate::plan::mesh::is_in_the_mesh;
use crate::plan::tunnel::TUNNEL_LINK;
use crate::rtnl::{Classifiers, RouteSocket};

/// Built from `fast_path.c` beside it, by `build`.
const PROGRAMS: &[u8] = aya::include_bytes_aligned!("../../bpf/fast_path.o");

/// Containers that end sooner never pay for it.
const SETTLE: Duration = Duration::from_millis(250);

/// As many as the programs' table holds; connections in further networks take the normal path.
const MOST_SUBNETS: usize = 4096;

/// The kernel tracks connections of which it sees a packet a second. It must not mind what it missed: else it would not
/// translate those packets.
const TOLERANT: &str = "nf_conntrack_tcp_be_liberal";

/// Without it, which older kernels lack, a connection that was reset is remembered for longer than it lasts.
const TRUSTS_RESETS: &str = "nf_conntrack_tcp_ignore_invalid_rst";

/// The way to the thread.
#[derive(Debug)]
pub(super) struct FastPath(Background<Config>);

/// What the programs are configured with.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Config {
    /// The links of containers and to other nodes, with their names: numbers are used again.
    links: BTreeSet<(u32, String)>,
    /// The number of the link to other nodes, and the longest packet that all of them receive.
    tunnel: Option<(u32, u32)>,
    /// Subnets of networks whose members may always reach each other, each with its network's number.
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
    #[error("have connections tracked of which not every packet is seen")]
    Tracking(#[source] std::io::Error),
    #[error("copy a descriptor")]
    Descriptor(#[from] std::io::Error),
    #[error(transparent)]
    Namespace(#[from] NamespaceError),
    #[error("the program has no part called {0}")]
    Missing(&'static str),
}

impl Config {
    pub(super) fn of(desired: &Desired, router: &Place) -> Self {
        let links = router.links.values();
        let links =
            links.filter(|link| link.kind == "veth" && link.name != ROUTER_LINK || link.name == TUNNEL_LINK);
        let others = &desired.tables.others;
        let tunnel = router.named(TUNNEL_LINK).map(|link| {
            let narrow = others.narrow.iter().filter(|(node, _)| !is_in_the_mesh(**node));
            let narrowest = narrow.map(|(_, mtu)| *mtu).min();
            (link.index, narrowest.unwrap_or(link.mtu).min(link.mtu))
        });
        let networks = desired.tables.networks.values().filter(|network| network.meet);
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
            subnets: subnets.take(MOST_SUBNETS).collect(),
        }
    }
}

impl FastPath {
    pub(super) fn start(router: &Namespace) -> Result<Self, KernelError> {
        let router = router.clone();
        Background::start("overlay-fast", move |mailbox| run(mailbox, &router)).map(Self)
    }

    /// Something in the router changed: what the programs remember is void. Does not wait.
    pub(super) fn update(&self, config: Config) {
        self.0.put(|_older| config);
    }
}

/// The thread's loop. It ends when the kernel refuses: that does not change while this process runs.
fn run(mailbox: &Mailbox<Config>, router: &Namespace) {
    let mut config = Config::default();
    let mut programs = None;
    let mut attach_at = None;
    loop {
        let done = match mailbox.next(attach_at) {
            Next::Closed => return,
            Next::Item(new) => {
                config = new;
                // A connection needs two links.
                if config.links.len() > 1 {
                    attach_at.get_or_insert_with(|| Instant::now() + SETTLE);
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
            tracing::info!(%error, "no fast path between containers: packets take the normal one");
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

/// The programs in the kernel, and their tables.
struct Programs {
    programs: Ebpf,
    /// Generation, number of the link to other nodes, longest packet there.
    settings: Array<MapData, [u32; 3]>,
    networks: LpmTrie<MapData, u32, u32>,
    links: RouteSocket,
    generation: u32,
    /// What the tables have, and which links have the programs.
    known: Config,
}

impl Programs {
    fn load(router: &Namespace) -> Result<Self, FastPathError> {
        let links = router.enter(|| {
            let enable = |setting| fs::write(format!("/proc/sys/net/netfilter/{setting}"), "1");
            enable(TOLERANT).map_err(FastPathError::Tracking)?;
            if let Err(error) = enable(TRUSTS_RESETS) {
                tracing::debug!(setting = TRUSTS_RESETS, %error, "not set");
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
            known: Config::default(),
        })
    }

    /// Voids what is remembered, once the tables are as they should be.
    fn update(&mut self, config: &Config) -> Result<(), FastPathError> {
        let key =
            |(address, length): &(Ipv4Addr, u8)| Key::new(u32::from(*length), u32::from(*address).to_be());
        let gone = self
            .known
            .subnets
            .keys()
            .filter(|subnet| !config.subnets.contains_key(*subnet));
        for subnet in gone {
            self.networks.remove(&key(subnet))?;
        }
        for (subnet, network) in &config.subnets {
            if self.known.subnets.get(subnet) != Some(network) {
                self.networks.insert(&key(subnet), network, 0)?;
            }
        }
        self.known.subnets.clone_from(&config.subnets);
        self.generation = self.generation.wrapping_add(1);
        let (tunnel, longest) = config.tunnel.unwrap_or_default();
        self.settings.set(0, [self.generation, tunnel, longest], 0)?;
        Ok(())
    }

    fn attach(&mut self, config: &Config) -> Result<(), FastPathError> {
        self.known.links.retain(|link| config.links.contains(link));
        let enter = classifier(&mut self.programs, ENTER)?.fd()?.try_clone()?;
        let leave = classifier(&mut self.programs, LEAVE)?.fd()?.try_clone()?;
        let programs = Classifiers {
            enter: enter.as_fd(),
            leave: leave.as_fd(),
        };
        for link in &config.links {
            if self.known.links.contains(link) {
                continue;
            }
            if let Some(failure) = self.links.classify(link.0, programs)? {
                // It went meanwhile, or an earlier version made it, without a hook: its packets take the normal path.
                tracing::debug!(link = link.1, %failure, "a link without the fast path");
            }
            self.known.links.insert(link.clone());
        }
        Ok(())
    }
}

/// A loader that has not read the kernel's own types: they take 14 MB, and nothing in the programs depends on them. A new one
/// reads them if it finds their file, so it is made on a thread whose root folder has no `/sys`.
fn loader() -> EbpfLoader<'static> {
    let make = || {
        if let Err(error) = unshare(CloneFlags::CLONE_FS).and_then(|()| chroot("/proc/self")) {
            tracing::debug!(%error, "the kernel's types are read for nothing");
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
    fn a_loader_has_not_read_the_kernels_types_and_others_keep_their_root() {
        assert!(format!("{:?}", loader()).contains("btf: None"));
        assert!(std::path::Path::new("/sys/kernel").is_dir());
    }

    #[test]
    fn the_programs_are_built_from_the_source_beside_them() {
        let digest = Sha256::digest(include_bytes!("../../bpf/fast_path.c"));
        let digest: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        let found = PROGRAMS
            .windows(digest.len())
            .any(|part| part == digest.as_bytes());
        assert!(found, "run overlay-net/bpf/build");
    }
}
