//! Tests of the generated `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`.

use super::*;

#[test]
fn files_follow_the_network_and_the_spec() {
    let files = HostFiles {
        hosts: "10.0.0.1 box".to_owned(),
        resolv_conf: "nameserver 1.1.1.1\nsearch a\noptions ndots:1\n".to_owned(),
    };
    let generate = |change: fn(&mut Fixture)| {
        let fixture = Fixture::with(change);
        network_files(&fixture.spec, &fixture.host, &files)
    };
    let plain = generate(|_| ()).unwrap();
    assert_eq!(
        (plain.hostname.as_str(), plain.hosts.as_str()),
        ("box\n", "10.0.0.1 box\n")
    );
    assert_eq!(plain.resolv_conf, files.resolv_conf);
    let own = generate(|fixture| {
        fixture.spec.network = Network::None;
        fixture.spec.dns.servers = words("9.9.9.9 ::1");
        fixture.spec.dns.search = words("x y");
        fixture.spec.dns.extra_hosts = vec![("db".into(), "10.1.2.3".into())];
    })
    .unwrap();
    assert!(own.hosts.starts_with("127.0.0.1\tlocalhost\n") && own.hosts.ends_with("10.1.2.3\tdb\n"));
    assert_eq!(
        own.resolv_conf,
        "options ndots:1\nnameserver 9.9.9.9\nnameserver ::1\nsearch x y\n"
    );
    let private = generate(|fixture| {
        fixture.spec.network = Network::Private;
        fixture.spec.hostname = Some("web".into());
        fixture.spec.addresses = vec![[10, 7, 0, 3].into(), "fd00::3".parse().unwrap()];
        fixture.spec.dns.servers = words("9.9.9.9");
        fixture.spec.dns.extra_hosts = vec![("db".into(), "10.1.2.3".into())];
    })
    .unwrap();
    assert!(private.hosts.starts_with("127.0.0.1\tlocalhost\n::1\tlocalhost"));
    assert!(
        private
            .hosts
            .ends_with("10.1.2.3\tdb\n10.7.0.3\tweb\nfd00::3\tweb\n")
    );
    assert_eq!(
        private.resolv_conf,
        "search a\nnameserver 127.0.0.11\noptions ndots:1\n"
    );
    let check_error =
        |change: fn(&mut Fixture), field: &str| assert_eq!(generate(change).unwrap_err().field, field);
    check_error(
        |fixture| fixture.spec.addresses = vec![[10, 7, 0, 3].into()],
        "addresses",
    );
    check_error(
        |fixture| fixture.spec.dns.servers = words("dns.example"),
        "dns.servers[0]",
    );
    check_error(
        |fixture| fixture.spec.dns.search = vec!["a\nnameserver 6.6.6.6".into()],
        "dns.search[0]",
    );
    check_error(
        |fixture| fixture.spec.dns.extra_hosts = vec![("a b".into(), "1.2.3.4".into())],
        "dns.extra_hosts[0]",
    );
    check_error(
        |fixture| fixture.spec.dns.extra_hosts = vec![("a".into(), "here".into())],
        "dns.extra_hosts[0]",
    );
}

#[test]
fn private_network_uses_only_embedded_resolver() {
    let check = |host: &str, search: &str, options: &str, expect: &str| {
        let files = HostFiles {
            hosts: String::new(),
            resolv_conf: host.to_owned(),
        };
        let fixture = Fixture::with(|fixture| {
            fixture.spec.network = Network::Private;
            fixture.spec.dns.search = words(search);
            fixture.spec.dns.options = words(options);
        });
        let found = network_files(&fixture.spec, &fixture.host, &files).unwrap();
        assert_eq!(found.resolv_conf, expect, "{host:?} {search:?} {options:?}");
    };
    let resolver = "nameserver 127.0.0.11\n";
    let ndots = format!("{resolver}options ndots:0\n");
    check("", "", "", &ndots);
    check("# stub\nnameserver 127.0.0.53", "", "", &ndots);
    check(
        "options edns0\n options trust-ad\nnameserver ::1\n",
        "",
        "",
        &format!("{resolver}options edns0 trust-ad ndots:0\n"),
    );
    check(
        "options ndots:3\n",
        "",
        "",
        &format!("{resolver}options ndots:3\n"),
    );
    check(
        "options ndots:3\ndomain d\n",
        "x y",
        "timeout:1",
        &format!("{resolver}search x y\noptions timeout:1 ndots:0\n"),
    );
    check(
        "search d\n",
        ".",
        "ndots:2",
        &format!("{resolver}options ndots:2\n"),
    );
}
