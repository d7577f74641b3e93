//! Tests of the validation of ports, networks, addresses and names in DNS.

use super::*;

#[test]
fn published_ports_are_validated() {
    let twice = || vec![port(80, 8080, PortMode::Ingress), port(81, 8080, PortMode::Host)];
    check(
        |s| s.ports = vec![port(80, 8080, PortMode::Ingress), port(80, 0, PortMode::Host)],
        &[],
    );
    check(|s| s.ports = vec![port(80, 0, PortMode::Ingress); 2], &[]);
    check(
        |s| s.ports = vec![port(0, 8080, PortMode::Host)],
        &["ports[0].target"],
    );
    check(|s| s.ports = twice(), &["ports[1].published"]);
    let on = |address: &str, port: PublishedPort| PublishedPort {
        host_ip: Some(address.parse().unwrap()),
        ..port
    };
    check(
        |s| s.ports = vec![on("10.0.0.1", twice()[0]), on("10.0.0.2", twice()[1])],
        &[],
    );
    check(
        |s| s.ports = vec![on("10.0.0.1", twice()[0]), on("0.0.0.0", twice()[1])],
        &["ports[1].published"],
    );
    check(
        |s| s.ports = vec![on("224.0.0.1", twice()[0])],
        &["ports[0].host_ip"],
    );
    check(
        |s| s.ports = vec![port(80, 0, PortMode::Ingress); 1025],
        &["ports"],
    );
    let host = |s: &mut ServiceSpec| s.task.container.network = NetworkMode::Host;
    check(
        |s| {
            host(s);
            s.ports = vec![
                port(80, 80, PortMode::Host),
                port(81, 8081, PortMode::Host),
                port(82, 82, PortMode::Ingress),
                on("10.0.0.1", port(83, 83, PortMode::Host)),
            ];
        },
        &["ports[1].published", "ports[2].mode", "ports[3].host_ip"],
    );
    check(
        |s| {
            s.task.container.network = NetworkMode::None;
            s.ports = vec![port(80, 80, PortMode::Host)];
        },
        &["ports"],
    );
}

#[test]
fn networks_and_names_in_them_are_checked() {
    let long = "a".repeat(64);
    check(
        |s| s.task.networks = vec![joined("front", &["db", "a.b_c-1"]), joined("back", &["db"])],
        &[],
    );
    check(
        |s| {
            let aliases = ["", "a..b", &long, "a b", "-a", "b.a-"];
            s.task.networks = vec![joined("front", &aliases), joined("front", &[])];
        },
        &[
            "task.networks[0].aliases[0]",
            "task.networks[0].aliases[1]",
            "task.networks[0].aliases[2]",
            "task.networks[0].aliases[3]",
            "task.networks[0].aliases[4]",
            "task.networks[0].aliases[5]",
            "task.networks[1].network",
        ],
    );
    check(
        |s| s.task.networks = vec![joined("", &["x"; 65])],
        &["task.networks[0].network", "task.networks[0].aliases"],
    );
    for mode in [NetworkMode::Host, NetworkMode::None] {
        check(
            |s| {
                s.task.container.network = mode;
                s.task.networks = vec![joined("front", &[])];
            },
            &["task.networks"],
        );
    }
}

#[test]
fn resolvers_and_hosts_are_checked() {
    let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
    check(
        |s| {
            s.task.container.dns = DnsSpec {
                servers: vec!["127.0.0.1".parse().unwrap(), "::1".parse().unwrap()],
                search: words(&["example.org", "corp.", "."]),
                options: words(&["ndots:2", "use-vc"]),
            };
            s.task.container.extra_hosts = vec![
                ("db.local".to_owned(), "10.0.0.1".to_owned()),
                ("host".to_owned(), "host-gateway".to_owned()),
            ];
        },
        &[],
    );
    check(
        |s| {
            s.task.container.dns = DnsSpec {
                servers: vec!["0.0.0.0".parse().unwrap()],
                search: words(&["a b", ""]),
                options: words(&["ndots:", "n\n", "ndots:x"]),
            };
        },
        &[
            "task.container.dns.servers[0]",
            "task.container.dns.search[0]",
            "task.container.dns.search[1]",
            "task.container.dns.options[0]",
            "task.container.dns.options[1]",
            "task.container.dns.options[2]",
        ],
    );
    check(
        |s| s.task.container.dns.options = vec!["rotate".to_owned(); 33],
        &["task.container.dns.options"],
    );
    check(
        |s| s.task.container.extra_hosts = vec![("a b".to_owned(), "10.0.0".to_owned())],
        &["task.container.extra_hosts[0]", "task.container.extra_hosts[0]"],
    );
}

#[test]
fn rejects_unusable_subnets() {
    let fields = |subnets: &[&str], ipv6| -> Vec<String> {
        let spec = NetworkSpec {
            subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
            ipv6,
            ..named("front")
        };
        network(&spec).into_iter().map(|error| error.field).collect()
    };
    let none: [&str; 0] = [];
    for good in ["10.1.0.0/16", "192.168.7.0/29", "100.64.0.0/10", "8.0.0.0/8"] {
        assert_eq!(fields(&[good], false), none, "{good}");
    }
    assert_eq!(fields(&["10.1.0.0/16", "fd00:1::/64"], true), none);
    assert_eq!(fields(&["2001:db8::/112"], true), none);
    for bad in [
        "10.0.0.0/7",
        "10.1.0.0/30",
        "10.1.0.1/24",
        "127.1.0.0/16",
        "0.1.0.0/16",
        "169.254.4.0/24",
        "224.0.0.0/24",
        "255.255.255.0/24",
    ] {
        assert!(!fields(&[bad], false).is_empty(), "{bad}");
    }
    for bad in [
        "fd00::/32",
        "fd00:1::/120",
        "fe80::/64",
        "ff02::/64",
        "::/64",
        "fd00:1::1/64",
    ] {
        assert!(!fields(&[bad], true).is_empty(), "{bad}");
    }
    assert_eq!(fields(&["10.1.0.0/16", "10.2.0.0/16"], false), none);
    assert_eq!(fields(&["10.1.0.0/16", "10.1.2.0/24"], false), ["subnets[1]"]);
    assert_eq!(fields(&["fd00:1::/64"], false), ["subnets[0]"]);
}

#[test]
fn ranges_and_addresses_must_be_in_a_subnet() {
    let check = |change: &dyn Fn(&mut NetworkSpec), expect: &[&str]| {
        let mut spec = NetworkSpec {
            subnets: vec!["10.1.0.0/16".parse().unwrap(), "10.2.0.0/24".parse().unwrap()],
            ..named("front")
        };
        change(&mut spec);
        let fields: Vec<String> = network(&spec).into_iter().map(|error| error.field).collect();
        assert_eq!(fields, expect);
    };
    let range = |text: &str| text.parse().unwrap();
    let address = |text: &str| text.parse().unwrap();
    check(
        &|spec| {
            spec.ip_ranges = vec![range("10.1.4.0/24"), range("10.2.0.0/25")];
            spec.gateways = vec![address("10.1.0.1"), address("10.2.0.1")];
            spec.aux_addresses = [(address("10.1.0.2"), "router".to_owned())].into();
        },
        &[],
    );
    check(
        &|spec| spec.ip_ranges = vec![range("10.1.4.0/24"), range("10.1.5.0/24"), range("10.3.0.0/24")],
        &["ip_ranges[1]", "ip_ranges[2]"],
    );
    check(
        &|spec| spec.gateways = vec![address("10.1.0.1"), address("10.1.0.2"), address("10.3.0.1")],
        &["gateways[1]", "gateways[2]"],
    );
    check(
        &|spec| spec.aux_addresses = [(address("10.3.0.1"), String::new())].into(),
        &["aux_addresses.10.3.0.1", "aux_addresses.10.3.0.1"],
    );
    check(
        &|spec| {
            spec.without_ipv4 = true;
            spec.subnets.clear();
        },
        &["without_ipv4"],
    );
    check(
        &|spec| {
            (spec.without_ipv4, spec.ipv6) = (true, true);
        },
        &["subnets[0]", "subnets[1]"],
    );
}

#[test]
fn encrypted_option_accepts_docker_booleans() {
    for (value, expect) in [
        ("", Some(true)),
        ("true", Some(true)),
        ("1", Some(true)),
        ("yes", Some(true)),
        ("false", Some(false)),
        ("False", Some(false)),
        ("0", Some(false)),
        ("no", None),
    ] {
        let spec = NetworkSpec {
            options: [("encrypted".to_owned(), value.to_owned())].into(),
            ..named("front")
        };
        let errors = network(&spec);
        assert_eq!(errors.is_empty(), expect.is_some(), "{value:?}");
        assert!(errors.iter().all(|error| error.field == "options.encrypted"));
        assert!(
            expect.is_none_or(|encrypted| spec.is_encrypted() == encrypted),
            "{value:?}"
        );
    }
}

#[test]
fn names_must_be_valid_in_dns() {
    for (name, valid) in [
        ("web", true),
        ("my_web.v2", true),
        ("a..b", false),
        ("a.-b", false),
        ("web-.x", false),
    ] {
        let expect: &[&str] = if valid { &[] } else { &["name"] };
        check(|service| service.name = name.to_owned(), expect);
        let errors = network(&named(name));
        assert_eq!(errors.is_empty(), valid, "network {name}: {errors:?}");
        let mut inside = spec();
        inside.name = name.to_owned();
        let stack_spec = StackSpec {
            name: "app".to_owned(),
            services: [(name.to_owned(), inside)].into(),
            networks: [(name.to_owned(), StackNetwork::Own(NetworkSpec::default()))].into(),
            ..StackSpec::default()
        };
        let errors = stack(&stack_spec);
        assert_eq!(
            errors.len(),
            if valid { 0 } else { 2 },
            "stack with {name}: {errors:?}"
        );
    }
    // The stored name `app_-web` is valid, but the short name is not.
    let stack_spec = StackSpec {
        name: "app".to_owned(),
        services: [(
            "-web".to_owned(),
            ServiceSpec {
                name: "-web".to_owned(),
                ..spec()
            },
        )]
        .into(),
        ..StackSpec::default()
    };
    let fields: Vec<_> = stack(&stack_spec).into_iter().map(|error| error.field).collect();
    assert_eq!(fields, ["services.-web.name"]);
}

#[test]
fn rejects_reserved_network_names() {
    let fields =
        |spec: NetworkSpec| -> Vec<String> { network(&spec).into_iter().map(|error| error.field).collect() };
    for taken in ["host", "none", "bridge", "default", "ingress", ""] {
        assert_eq!(fields(named(taken)), ["name"], "{taken}");
    }
    let ingress = NetworkSpec {
        ingress: true,
        ..named("other")
    };
    assert_eq!(fields(ingress), ["ingress"]);
}

#[test]
fn address_pools_are_validated() {
    let fields = |v4: &[&str], length, v6: Option<&str>| -> Vec<String> {
        let spec = ClusterSpec {
            pools: AddressPools {
                v4: v4.iter().map(|pool| pool.parse().unwrap()).collect(),
                v4_subnet_length: length,
                v6: v6.map(|pool| pool.parse().unwrap()),
            },
            ..ClusterSpec::default()
        };
        cluster(&spec).into_iter().map(|error| error.field).collect()
    };
    let none: [&str; 0] = [];
    assert_eq!(
        fields(&["10.0.0.0/8", "172.20.0.0/16"], 24, Some("fd12:3456:789a::/48")),
        none
    );
    assert_eq!(fields(&[], 24, None), ["pools.v4"]);
    assert_eq!(fields(&["10.0.0.0/25"], 24, None), ["pools.v4[0]"]);
    assert_eq!(fields(&["10.0.0.0/16"], 30, None), ["pools.v4_subnet_length"]);
    assert_eq!(fields(&["10.0.0.0/8", "10.1.0.0/16"], 24, None), ["pools.v4[1]"]);
    assert_eq!(fields(&["127.0.0.0/8"], 24, None), ["pools.v4[0]"]);
    for bad in ["2001:db8::/48", "fd12::/64", "fc00::/48"] {
        assert_eq!(fields(&["10.0.0.0/8"], 24, Some(bad)), ["pools.v6"], "{bad}");
    }
}
