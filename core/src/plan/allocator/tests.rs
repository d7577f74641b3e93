//! Unit tests of address allocation, quarantine and subnets. Cluster-level behaviour is covered by the
//! scenario scripts and the planning property tests.

use super::{numbers::AddressAllocator, subnets::UsedSubnets, *};
use crate::{
    model::*,
    store::{Change, StoreView},
};
use std::time::Duration;

struct World {
    view: StoreView,
    ids: IdGen,
    network: NetworkId,
    now: Timestamp,
}

impl World {
    fn new(subnet: &str, v6: Option<&str>) -> Self {
        let mut ids = IdGen::from_number(1);
        let network = Network {
            id: NetworkId::mint(&mut ids),
            meta: Meta::default(),
            spec: NetworkSpec::default(),
            stack: None,
            status: NetworkStatus {
                v4: Some(subnet.parse().unwrap()),
                v6: v6.map(|subnet| subnet.parse().unwrap()),
                ..NetworkStatus::default()
            },
        };
        let mut world = Self {
            view: StoreView::default(),
            ids,
            network: network.id.clone(),
            now: Timestamp(1),
        };
        world.put(network);
        world
    }

    fn put(&mut self, object: impl Into<Change>) {
        if let Change::Put(object) = object.into() {
            self.view.put(object);
        }
    }

    /// Allocates an address in its own transaction and stores a service that holds it.
    fn allocate(&mut self) -> Result<Attachment, AddressesExhausted> {
        let mut numbers = AddressAllocator::default();
        let allocated = numbers
            .allocate(&self.view, [&self.network].into_iter(), self.now)?
            .remove(0);
        self.write(&numbers);
        let mut service = service(&mut self.ids);
        service.endpoint.vips = vec![allocated.clone()];
        self.put(service);
        Ok(allocated)
    }

    fn allocate_many(&mut self, count: usize) {
        for _ in 0..count {
            self.allocate().unwrap();
        }
    }

    fn release(&mut self, number: u32) {
        let holder = self.view.services().find(|s| s.endpoint.vips[0].number == number);
        let service = holder.unwrap().clone();
        let mut numbers = AddressAllocator::default();
        numbers.quarantine(&self.view, &service.endpoint.vips, self.now);
        self.view
            .delete(&crate::store::ObjectKey::Service(service.id.clone()));
        self.write(&numbers);
    }

    fn write(&mut self, numbers: &AddressAllocator) {
        for network in numbers.changed_networks(&self.view, self.now) {
            self.put(network);
        }
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
    }

    fn quarantined(&self) -> Vec<(u32, u32)> {
        let resting = &self.view.network(&self.network).unwrap().status.resting;
        resting.iter().map(|rest| (rest.first, rest.last)).collect()
    }
}

fn service(ids: &mut IdGen) -> Service {
    let id = ServiceId::mint(ids);
    Service {
        pending: None,
        release: Default::default(),
        spec: ServiceSpec {
            name: id.to_string(),
            labels: Labels::new(),
            mode: Mode::Global,
            task: TaskSpec::default(),
            ports: Vec::new(),
            ..ServiceSpec::default()
        },
        id,
        meta: Meta::default(),
        revision: 1,
        stack: None,
        endpoint: ServiceEndpoint::default(),
        update: None,
        awaits_dependencies: false,
        payloads: Vec::new(),
        previous_revision: None,
        volume_nodes: Default::default(),
        removal: None,
        previous_spec: None,
        automation: Default::default(),
    }
}

#[test]
fn number_maps_to_one_address_per_family() {
    let mut world = World::new("10.9.0.0/29", Some("fd00:9::/64"));
    let first = world.allocate().unwrap();
    assert_eq!(first.number, 1);
    assert_eq!(first.addresses.v4, Some("10.9.0.1".parse().unwrap()));
    assert_eq!(first.addresses.v6, Some("fd00:9::1".parse().unwrap()));
}

#[test]
fn skips_network_and_broadcast_addresses() {
    let mut world = World::new("10.9.0.0/29", None);
    let allocated: Vec<u32> = (0..6).map(|_| world.allocate().unwrap().number).collect();
    assert_eq!(allocated, [1, 2, 3, 4, 5, 6]);
    let exhausted = world.allocate().unwrap_err();
    assert_eq!(exhausted.retry_at, None, "no address is quarantined");
}

#[test]
fn a_small_ipv6_range_bounds_the_numbers() {
    let mut world = World::new("10.0.0.0/8", Some("fd00:9::/112"));
    let mut network = Network::clone(world.view.network(&world.network).unwrap());
    network.status.last = 65_534;
    world.put(network);
    let allocated: Vec<u32> = (0..3).map(|_| world.allocate().unwrap().number).collect();
    assert_eq!(allocated, [65_535, 1, 2]);
}

#[test]
fn quarantine_holds_after_wraparound() {
    let mut world = World::new("10.9.0.0/29", None);
    world.allocate_many(6);
    world.release(2);
    world.advance(Duration::from_secs(4));
    world.release(5);
    let exhausted = world.allocate().unwrap_err();
    assert_eq!(exhausted.retry_at, Some(Timestamp(1).after(QUARANTINE_PERIOD)));
    world.advance(Duration::from_secs(6));
    assert_eq!(world.allocate().unwrap().number, 2);
    let exhausted = world.allocate().unwrap_err();
    assert_eq!(
        exhausted.retry_at,
        Some(Timestamp(1).after(QUARANTINE_PERIOD + Duration::from_secs(4)))
    );
    world.advance(Duration::from_secs(4));
    assert_eq!(world.allocate().unwrap().number, 5);
    assert_eq!(world.quarantined(), []);
}

#[test]
fn allocates_round_robin() {
    let mut world = World::new("10.9.0.0/28", None);
    world.allocate_many(3);
    world.release(1);
    world.advance(QUARANTINE_PERIOD);
    assert_eq!(
        world.allocate().unwrap().number,
        4,
        "a released number is reused only after the search wraps around"
    );
}

#[test]
fn simultaneous_releases_merge_into_one_range() {
    let mut world = World::new("10.9.0.0/22", None);
    world.allocate_many(10);
    for number in [3, 5, 4, 9] {
        world.release(number);
    }
    assert_eq!(world.quarantined(), [(3, 5), (9, 9)]);
    world.advance(Duration::from_secs(1));
    world.release(6);
    assert_eq!(
        world.quarantined(),
        [(3, 5), (6, 6), (9, 9)],
        "a later release stays a separate range"
    );
}

#[test]
fn quarantine_list_is_bounded() {
    let mut world = World::new("10.0.0.0/8", None);
    let mut numbers = AddressAllocator::default();
    let attachment = |number| Attachment {
        network: world.network.clone(),
        number,
        addresses: Addresses::default(),
    };
    let all: Vec<_> = (0..20_000)
        .map(|n| attachment(1 + 3 * n + n / 100 * 1000))
        .collect();
    for chunk in all.chunks(10) {
        numbers.quarantine(&world.view, chunk, world.now);
        world.now = world.now.after(Duration::from_micros(10));
    }
    world.write(&numbers);
    let status = world.view.network(&world.network).unwrap().status.clone();
    assert!(status.resting.len() <= 1024, "{}", status.resting.len());
    assert!(status.resting.windows(2).all(|pair| pair[0].last < pair[1].first));
    for attachment in &all {
        let rests = |rest: &&QuarantinedRange| (rest.first..=rest.last).contains(&attachment.number);
        let rest = status.resting.iter().find(rests);
        assert!(
            rest.is_some(),
            "{} is missing from the quarantine",
            attachment.number
        );
    }
    let blocked: u32 = status.resting.iter().map(|rest| rest.last - rest.first + 1).sum();
    assert!(
        blocked < 20_000 * 4 + 512 * 1000,
        "{blocked} numbers quarantined for 20000 releases"
    );
}

#[test]
fn search_skips_allocated_ranges() {
    let mut world = World::new("10.0.0.0/8", None);
    let mut numbers = AddressAllocator::default();
    let mut holder = service(&mut world.ids);
    for _ in 0..50_000 {
        let allocated = numbers
            .allocate(&world.view, [&world.network].into_iter(), world.now)
            .unwrap();
        holder.endpoint.vips.extend(allocated);
    }
    world.put(holder.clone());
    world.write(&numbers);
    // The search starts at the first number and skips all allocated ones in one step.
    let mut network = Network::clone(world.view.network(&world.network).unwrap());
    network.status.last = 0;
    world.put(network);
    assert_eq!(world.view.free_number(&world.network, 1), 50_001);
    assert_eq!(world.allocate().unwrap().number, 50_001);
}

#[test]
fn allocates_first_free_subnet() {
    let pools = |pools: &[&str]| pools.iter().map(|pool| pool.parse().unwrap()).collect::<Vec<_>>();
    let check = |taken: &[&str], from: &[&str], length, expect: Option<&str>| {
        let mut all = UsedSubnets::default();
        taken.iter().for_each(|net| all.add(net.parse().unwrap()));
        let found = all.allocate_v4(&pools(from), length).map(|net| net.to_string());
        assert_eq!(found.as_deref(), expect, "{taken:?}");
    };
    let pool = &["10.0.0.0/16"];
    check(&[], pool, 24, Some("10.0.0.0/24"));
    check(&["10.0.0.0/24", "10.0.2.0/24"], pool, 24, Some("10.0.1.0/24"));
    check(&["10.0.0.128/25"], pool, 24, Some("10.0.1.0/24"));
    check(&["10.0.0.0/17", "10.0.3.0/24"], pool, 24, Some("10.0.128.0/24"));
    check(&["9.0.0.0/8", "10.0.0.0/22"], pool, 20, Some("10.0.16.0/20"));
    check(&["10.0.0.0/8"], pool, 24, None);
    check(
        &["10.0.0.0/8"],
        &["10.0.0.0/16", "172.16.0.0/16"],
        24,
        Some("172.16.0.0/24"),
    );
    check(&["255.255.0.0/16"], &["255.255.0.0/16"], 24, None);
    let mut taken = UsedSubnets::default();
    let pool: ipnet::Ipv6Net = "fd12:3456:789a::/48".parse().unwrap();
    let found: Vec<String> = (0..2)
        .map(|_| taken.allocate_v6(pool).unwrap().to_string())
        .collect();
    assert_eq!(
        found,
        ["fd12:3456:789a:1::/64", "fd12:3456:789a:2::/64"],
        "the first /64 is reserved for the nodes"
    );
}

#[test]
fn wildcard_host_ips_overlap() {
    let meets = |one: &str, other: &str| {
        let parse = |text: &str| text.parse::<std::net::IpAddr>().ok();
        host_ips_overlap(parse(one), parse(other))
    };
    for (one, other, expect) in [
        ("", "", true),
        ("", "10.0.0.1", true),
        ("10.0.0.1", "10.0.0.1", true),
        ("10.0.0.1", "10.0.0.2", false),
        ("0.0.0.0", "10.0.0.2", true),
        ("0.0.0.0", "fd00::1", false),
        ("::", "fd00::1", true),
    ] {
        assert_eq!(meets(one, other), expect, "{one:?} {other:?}");
        assert_eq!(meets(other, one), expect, "{other:?} {one:?}");
    }
}
