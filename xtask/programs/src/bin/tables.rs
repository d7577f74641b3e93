//! Benchmarks applying network tables: `tables PATH-OF-SHOAL-NET`.
//!
//! Runs in its own network and mount namespace. `whole MS` is the time to apply 1,000 services of ten
//! endpoints to empty tables. `one MS` is the time to remove or restore one of those endpoints.

#![expect(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::collections::BTreeMap;
use std::error::Error;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use nix::sched::{CloneFlags, unshare};
use shoal_overlay_net::address::{Addresses, Prefix};
use shoal_overlay_net::desired::{Desired, Group, GroupId, Network, NodeNet, OrdSet, Tables};
use shoal_overlay_net::{Net, NetConfig, purge};

type Outcome<T> = Result<T, Box<dyn Error>>;

const SERVICES: u16 = 1_000;
const ENDPOINTS: u16 = 10;

const ROUNDS: usize = 5;
const CHANGES: usize = 200;

fn main() -> Outcome<()> {
    let program = std::env::args_os()
        .nth(1)
        .ok_or("expected the path of shoal-net")?;
    // Unshare before starting threads, so that all of them inherit the namespaces.
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
    let private = rustix::mount::MountPropagationFlags::PRIVATE | rustix::mount::MountPropagationFlags::REC;
    rustix::mount::mount_change("/", private)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    runtime.block_on(measure(program.into()))
}

async fn measure(program: PathBuf) -> Outcome<()> {
    let dir = std::env::temp_dir().join(format!("shoal-tables-{}", std::process::id()));
    let config = NetConfig {
        tag: format!("{:08x}", std::process::id()).parse()?,
        run_dir: dir.clone(),
        program,
        keys: None,
        devices: BTreeMap::new(),
    };
    let outcome = rounds(&config).await;
    purge(config).await?;
    std::fs::remove_dir_all(dir)?;
    outcome
}

async fn rounds(config: &NetConfig) -> Outcome<()> {
    let empty = without_services()?;
    let full = with_services(&empty)?;
    let desired = Desired {
        tables: Arc::new(empty.clone()),
        endpoints: BTreeMap::new(),
    };
    let net = Net::open(config.clone(), desired).await?;
    let mut index = 0;
    for _ in 0..ROUNDS {
        println!("whole {}", apply(&net, &mut index, full.clone()).await?);
        apply(&net, &mut index, empty.clone()).await?;
    }
    apply(&net, &mut index, full.clone()).await?;
    let changed = group_id(SERVICES / 2)?;
    let mut tables = full.clone();
    for round in 0..CHANGES {
        let group = if round % 2 == 0 {
            Arc::new(group(SERVICES / 2, ENDPOINTS - 1)?)
        } else {
            full.groups[&changed].clone()
        };
        tables.groups.insert(changed.clone(), group);
        println!("one {}", apply(&net, &mut index, tables.clone()).await?);
    }
    Ok(())
}

/// Applies tables and returns the elapsed milliseconds.
async fn apply(net: &Net, index: &mut u64, mut tables: Tables) -> Outcome<f64> {
    *index += 1;
    tables.revision.index = *index;
    let tables = Arc::new(tables);
    let start = Instant::now();
    net.apply(tables).await?;
    Ok(start.elapsed().as_secs_f64() * 1000.0)
}

fn without_services() -> Outcome<Tables> {
    let network = Network {
        subnets: vec![prefix("10.128.0.0/16")?, prefix("fd00:1:0:1::/64")?],
        internal: false,
        icc: true,
        local: false,
        encrypted: false,
        host_gateways: Vec::new(),
        mtu: None,
    };
    Ok(Tables {
        node: NodeNet {
            pools: vec![prefix("10.128.0.0/12")?, prefix("fd00:1::/48")?],
            host: Addresses {
                v4: Some("169.254.200.1".parse()?),
                v6: Some("fd00:1::1".parse()?),
            },
            router: Addresses {
                v4: Some("169.254.200.2".parse()?),
                v6: Some("fd00:1::2".parse()?),
            },
            mtu: None,
            ..NodeNet::default()
        },
        networks: BTreeMap::from([("bench".parse()?, Arc::new(network))]),
        ..Tables::default()
    })
}

fn with_services(empty: &Tables) -> Outcome<Tables> {
    let mut tables = empty.clone();
    for service in 0..SERVICES {
        tables
            .groups
            .insert(group_id(service)?, Arc::new(group(service, ENDPOINTS)?));
    }
    Ok(tables)
}

/// Returns a service whose VIP is followed by its endpoints' addresses.
fn group(service: u16, endpoints: u16) -> Outcome<Group> {
    let first = 256 + service * (ENDPOINTS + 1);
    let all = (1..=endpoints)
        .map(|n| addresses(first + n))
        .collect::<Outcome<Vec<_>>>()?;
    let backends: OrdSet<IpAddr> = all.iter().flat_map(Addresses::iter).collect();
    let vip = addresses(first)?;
    let name = format!("service-{service}");
    let records = BTreeMap::from([
        (name.parse()?, vip.iter().collect()),
        (
            format!("tasks.{name}").parse()?,
            backends.iter().copied().collect(),
        ),
    ]);
    Ok(Group {
        network: "bench".parse()?,
        vip,
        backends,
        draining: Default::default(),
        records: records.into_iter().collect(),
    })
}

fn group_id(service: u16) -> Outcome<GroupId> {
    Ok(format!("service-{service}/bench").parse()?)
}

fn addresses(number: u16) -> Outcome<Addresses> {
    let [high, low] = number.to_be_bytes();
    Ok(Addresses {
        v4: Some([10, 128, high, low].into()),
        v6: Some(format!("fd00:1:0:1::{number:x}").parse()?),
    })
}

fn prefix(text: &str) -> Outcome<Prefix> {
    Ok(text.parse()?)
}
