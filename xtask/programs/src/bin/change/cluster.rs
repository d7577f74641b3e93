//! The simulated cluster: 1,000 services with ten endpoints each in one network, and tasks assigned to the
//! worker.
//!
//! The tasks are finished and kept as history, so they need no image but are carried through every update.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_core::model::{
    Addresses, Attachment, DesiredState, IdGen, Labels, Meta, NetworkId, NodeId, RestartHistory, ServiceId,
    Slot, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, WallTime,
};
use shoal_core::plan::dispatcher::{
    NetworkTables, TableEndpoint, TableNetwork, TableService, TableServiceNetwork, TablesDiff, TaskAssignment,
};

use crate::Outcome;

pub(crate) const SERVICES: u16 = 1_000;
const ENDPOINTS: u16 = 10;

/// Number of tasks assigned to the worker.
const TASKS: u32 = 100;

pub(crate) fn node() -> NodeId {
    NodeId::mint(&mut IdGen::from_number(1))
}

pub(crate) fn tables() -> Outcome<NetworkTables> {
    let network = TableNetwork {
        local: false,
        isolated: false,
        host_gateways: Vec::new(),
        mtu: None,
        name: "bench".to_owned(),
        v4: Some("10.128.0.0/16".parse()?),
        v6: Some("fd00:1:0:1::/64".parse()?),
        more: Vec::new(),
        internal: false,
        ingress: false,
        ipv6_names: true,
        encrypted: false,
        wire: None,
    };
    let mut tables = NetworkTables {
        pools: vec!["10.128.0.0/12".parse()?, "fd00:1::/48".parse()?],
        networks: BTreeMap::from([(network_id(), network)]),
        ..NetworkTables::default()
    };
    for service in 0..SERVICES {
        let network_use = TableServiceNetwork {
            vip: Some(addresses(vip_number(service))?),
            aliases: Vec::new(),
        };
        let described = TableService {
            name: format!("service-{service}"),
            networks: BTreeMap::from([(network_id(), network_use)]),
            ports: Vec::new(),
            stack: None,
            routes: Vec::new(),
            publish_from: Vec::new(),
            canary: None,
            single: false,
        };
        tables.services.insert(service_id(service), described);
        for number in 1..=ENDPOINTS {
            let task = task_id(vip_number(service) + number);
            tables.endpoints.insert(task, endpoint(service, number)?);
        }
    }
    Ok(tables)
}

/// Returns a diff that removes or restores the last endpoint of a service.
pub(crate) fn change(service: u16, leaves: bool) -> Outcome<TablesDiff> {
    let value = if leaves {
        None
    } else {
        Some(endpoint(service, ENDPOINTS)?)
    };
    Ok(TablesDiff {
        endpoints: BTreeMap::from([(task_id(vip_number(service) + ENDPOINTS), value)]),
        ..TablesDiff::default()
    })
}

pub(crate) fn ended_tasks() -> Vec<TaskAssignment> {
    (1..=TASKS).map(ended).collect()
}

fn ended(number: u32) -> TaskAssignment {
    let status = TaskStatus {
        state: TaskState::Complete,
        attempt: 0,
        message: "ended".to_owned(),
        error: None,
        exit_code: Some(0),
        container: None,
        pid: None,
        at: Timestamp::ZERO,
        wall: WallTime(0),
        started: None,
        reason: None,
        oom_kills: 0,
        has_anonymous_volumes: false,
        listening: Default::default(),
    };
    TaskAssignment {
        awaits_report: false,
        writer_limits: Default::default(),
        depends_on: Default::default(),
        data: Default::default(),
        task: Task {
            id: TaskId::mint(&mut IdGen::from_number(u64::from(number) << 32)),
            meta: Meta::default(),
            service: service_id(0),
            revision: 1,
            slot: Slot::Replica(number),
            node: Some(node()),
            attachments: Vec::new(),
            desired: DesiredState::Shutdown,
            status,
            not_before: None,
            network_container: None,
            generic: Default::default(),
            sequence: 1,
            restarts: RestartHistory::default(),
            wait: None,
            stop: Default::default(),
            run: 0,
            dismissed: false,
            is_provisional: false,
        },
        service_name: "service-0".to_owned(),
        stack_name: String::new(),
        standalone: false,
        spec: TaskSpec::default(),
        ports: Vec::new(),
        networks: Vec::new(),
        service_labels: Labels::new(),
        hold: Duration::ZERO,
        payloads: Vec::new(),
        service_lifecycle: Default::default(),
        keeps_anonymous_volumes: false,
    }
}

fn endpoint(service: u16, number: u16) -> Outcome<TableEndpoint> {
    let attachment = Attachment {
        network: network_id(),
        number: u32::from(vip_number(service) + number),
        addresses: addresses(vip_number(service) + number)?,
    };
    Ok(TableEndpoint {
        moved_ports: Vec::new(),
        service: service_id(service),
        slot: Slot::Replica(u32::from(number)),
        node: NodeId::mint(&mut IdGen::from_number(2)),
        attachments: vec![attachment],
        on_wire: Vec::new(),
        draining: false,
        ports: None,
    })
}

/// Returns the host part of a service's VIP. The service's endpoints use the addresses that follow it.
fn vip_number(service: u16) -> u16 {
    256 + service * (ENDPOINTS + 1)
}

pub(crate) fn addresses(number: u16) -> Outcome<Addresses> {
    let [high, low] = number.to_be_bytes();
    Ok(Addresses {
        v4: Some([10, 128, high, low].into()),
        v6: Some(format!("fd00:1:0:1::{number:x}").parse()?),
    })
}

pub(crate) fn network_id() -> NetworkId {
    NetworkId::mint(&mut IdGen::from_number(3))
}

pub(crate) fn service_id(service: u16) -> ServiceId {
    ServiceId::mint(&mut IdGen::from_number(u64::from(service)))
}

pub(crate) fn task_id(number: u16) -> TaskId {
    TaskId::mint(&mut IdGen::from_number(u64::from(number)))
}
