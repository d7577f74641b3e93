//! Measures the CPU time that a node spends when tasks of one large service are replaced on other nodes.
//!
//! The service has a VIP, task names and a published port, in an unencrypted dual-stack network.

use std::net::Ipv4Addr;
use std::ops::Range;
use std::time::Duration;

use shoal_core::model::{Addresses, IdGen, NetworkId, NodeId, PortMode, Protocol, PublishedPort, Slot};
use shoal_core::plan::dispatcher::{
    TableEndpoint, TableNames, TableNetwork, TableNode, TablePlacement, TableServiceNetwork, TablesDiff,
};

use crate::Outcome;
use crate::cluster::{self, addresses, network_id, service_id, task_id};
use crate::manager::Session;

const SIZES: [u16; 3] = [50, 500, 5_000];
/// Number of other nodes.
const NODES: u8 = 20;
const SAMPLES: usize = 3;
/// Replacements per sample. The kernel reports CPU time in steps of 10 ms.
const REPLACEMENTS: u16 = 60;
/// The time between updates while 20 tasks are replaced per second, as in a rolling update of 50 at a time.
const UPDATE_INTERVAL: Duration = Duration::from_micros(12_500);
/// The number of the first task. Lower numbers are left to the VIP.
const FIRST_TASK: u16 = 1_000;

#[derive(Clone, Copy, PartialEq)]
enum Stage {
    Starting,
    Serving,
    Draining,
    Gone,
}

/// Prints the CPU time per replaced task: `replace-SIZE MS` if the updates arrive at a steady rate, and
/// `burst-SIZE MS` if the updates arrive at once.
pub(crate) async fn measure(session: &mut Session) -> Outcome<()> {
    for size in SIZES {
        let mut tasks = FIRST_TASK..FIRST_TASK + size;
        session.send_full(Vec::new(), tables(tasks.clone())?).await?;
        session.sync().await?;
        for (label, waits) in [("replace", true), ("burst", false)].repeat(SAMPLES) {
            let before = cpu_millis()?;
            for _ in 0..REPLACEMENTS {
                replace(session, &mut tasks, waits).await?;
            }
            session.sync().await?;
            println!(
                "{label}-{size} {}",
                (cpu_millis()? - before) / f64::from(REPLACEMENTS)
            );
        }
    }
    Ok(())
}

/// Replaces the oldest task in the four updates that a manager would send.
async fn replace(session: &mut Session, tasks: &mut Range<u16>, waits: bool) -> Outcome<()> {
    let old = tasks.start;
    let new = tasks.end;
    for (number, stage) in [
        (new, Stage::Starting),
        (old, Stage::Draining),
        (old, Stage::Gone),
        (new, Stage::Serving),
    ] {
        session.send_diff(task(number, new - old, stage)?).await?;
        if waits {
            tokio::time::sleep(UPDATE_INTERVAL).await;
        }
    }
    *tasks = old + 1..new + 1;
    Ok(())
}

fn tables(tasks: Range<u16>) -> Outcome<TablesDiff> {
    let mut tables = cluster::tables()?;
    tables.endpoints.clear();
    tables.services.retain(|id, _| *id == service_id(0));
    let ingress = NetworkId::mint(&mut IdGen::from_number(4));
    let network = TableNetwork {
        name: "ingress".to_owned(),
        v4: Some("10.129.0.0/24".parse()?),
        v6: None,
        ingress: true,
        ..tables.networks[&network_id()].clone()
    };
    tables.networks.insert(ingress.clone(), network);
    let service = tables.services.get_mut(&service_id(0)).ok_or("no service")?;
    let vip = Addresses {
        v4: Some(Ipv4Addr::new(10, 129, 0, 2)),
        v6: None,
    };
    service.networks.insert(
        ingress,
        TableServiceNetwork {
            vip: Some(vip),
            aliases: Vec::new(),
        },
    );
    service.ports.push(PublishedPort {
        target: 80,
        published: 8080,
        published_last: 0,
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
        host_ip: None,
    });
    // The worker's namespace has no link to the outside, so nothing is sent to these addresses.
    let others = (0..NODES).map(|number| other_node(number.into()));
    for (last, id) in (1..).zip(others.chain([cluster::node()])) {
        let node = TableNode {
            address: Ipv4Addr::new(192, 0, 2, last).into(),
            key: None,
            next_key: None,
            down: false,
        };
        tables.nodes.insert(id, node);
    }
    for number in tasks.clone() {
        tables.apply(&task(number, tasks.end - tasks.start, Stage::Serving)?);
    }
    Ok(TablesDiff::full(tables))
}

/// Returns the diff that puts a task of a service with `size` replicas into a stage.
fn task(number: u16, size: u16, stage: Stage) -> Outcome<TablesDiff> {
    let attachment = shoal_core::model::Attachment {
        network: network_id(),
        number: number.into(),
        addresses: addresses(number)?,
    };
    let slot = Slot::Replica(u32::from(number % size) + 1);
    let placement = TablePlacement {
        node: other_node(number),
        addresses: vec![attachment.addresses],
        encrypted: Vec::new(),
        names: Some(TableNames {
            service: service_id(0),
            slot: slot.clone(),
            attachments: vec![attachment.clone()],
            short_id: format!("{number:012x}"),
            hostnames: Vec::new(),
            stopping: stage == Stage::Draining,
            awaits_health: false,
        }),
    };
    let endpoint = TableEndpoint {
        moved_ports: Vec::new(),
        service: service_id(0),
        slot,
        node: other_node(number),
        attachments: vec![attachment],
        on_wire: Vec::new(),
        draining: stage == Stage::Draining,
        ports: None,
    };
    let is_endpoint = matches!(stage, Stage::Serving | Stage::Draining);
    Ok(TablesDiff {
        endpoints: [(task_id(number), is_endpoint.then_some(endpoint))].into(),
        places: [(task_id(number), (stage != Stage::Gone).then_some(placement))].into(),
        ..TablesDiff::default()
    })
}

fn other_node(task: u16) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(100 + u64::from(task % u16::from(NODES))))
}

/// Returns the CPU time of all processes in this network namespace: this one and `shoal-net`.
fn cpu_millis() -> Outcome<f64> {
    let own = std::fs::read_link("/proc/self/ns/net")?;
    let mut ticks = 0.0;
    for process in std::fs::read_dir("/proc")?.flatten() {
        let path = process.path();
        let is_process = process.file_name().to_string_lossy().parse::<u32>().is_ok();
        if !is_process || !std::fs::read_link(path.join("ns/net")).is_ok_and(|namespace| namespace == own) {
            continue;
        }
        let stat = std::fs::read_to_string(path.join("stat"))?;
        let (_, fields) = stat.rsplit_once(") ").ok_or("no name in a stat file")?;
        // `utime` and `stime`.
        for field in fields.split(' ').skip(11).take(2) {
            ticks += field.parse::<f64>()?;
        }
    }
    Ok(ticks * 10.0)
}
