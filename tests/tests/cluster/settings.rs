//! The flags of `cluster init`, `join` and `update`: addresses by interface, a separate data path, the cluster's settings.
//!
//! A refused flag leaves the node outside any cluster. What is no client changes nothing on a manager's port.

use super::{
    cluster,
    encrypted::{all_meet, create},
    finish, join, wait_nodes,
};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, PATIENCE, until};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

fn shoal(host: &Host, words: &str) -> Result<String> {
    host.shoal(&words.split(' ').collect::<Vec<_>>())
}

fn settings(host: &Host) -> Result<String> {
    shoal(host, "cluster info --format json")
}

#[test]
fn containers_use_the_data_path_and_settings_take_effect() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let (one, two) = (&hosts[0], &hosts[1]);
    // A second link between them; the first one carries no UDP, so no tunnel.
    for (host, number) in [(one, 1), (two, 2)] {
        host.load_busybox()?;
        host.run("ip", "link add data link lan up type macvlan mode bridge")?;
        host.run("ip", &format!("address add 203.0.113.{number}/24 dev data"))?;
        let rules = "add table ip test; add chain ip test in { type filter hook input priority 0; }; \
                     add rule ip test in ip daddr 198.51.100.0/24 ip protocol udp drop";
        host.run("nft", rules)?;
    }
    for (flag, reason) in [
        ("--advertise-addr=eth9", "data, lan, lo"),
        ("--data-path-addr=203.0.113.2", "an address of this machine"),
        ("--dispatcher-heartbeat=1ms", "200ms to 60s"),
        ("--cert-expiry=1m", "at least 1h"),
    ] {
        let said = one.shoal_fails(1, &["cluster", "init", flag])?;
        ensure!(said.contains(reason), "{said}");
    }
    let addresses = "--advertise-addr=lan --listen-addr=lan --data-path-addr=data";
    let said = shoal(
        one,
        &format!("cluster init {addresses} --cert-expiry=1h --task-history-limit=0"),
    )?;
    ensure!(said.contains("198.51.100.11:2377"), "{said}");
    let token = shoal(one, "cluster join-token -q worker")?;
    shoal(
        two,
        &format!("cluster join {addresses} --token {} 198.51.100.11", token.trim()),
    )?;
    wait_nodes(one, 2)?;
    shoal(one, "network create back")?;
    all_meet(&create(&hosts, "back")?, "web-back")?;

    // The certificate has the life that was asked for, from the first one on.
    let certificate = one.state_dir().join("node/cert.pem");
    let lasts = |seconds: u32| {
        let words = format!("x509 -noout -checkend {seconds} -in {}", certificate.display());
        one.run("openssl", &words).is_ok()
    };
    ensure!(
        lasts(1800) && !lasts(3700),
        "the certificate does not last an hour"
    );

    shoal(one, "cluster update --dispatcher-heartbeat=5s")?;
    let said = settings(one)?;
    for part in [
        r#""HeartbeatPeriod":5000000000"#,
        r#""NodeCertExpiry":3600000000000"#,
        r#""TaskHistoryRetentionLimit":0"#,
    ] {
        ensure!(said.contains(part), "{part} is missing: {said}");
    }
    for host in &hosts {
        host.run("nft", "delete table ip test")?;
        host.run("ip", "link delete data")?;
    }
    finish(hosts)
}

fn wait_address(manager: &Host, node: &str, address: &str) -> Result<()> {
    until(&format!("{node} to be at {address}"), PATIENCE, || {
        let status = &manager.inspect("node", node)?["Status"];
        ensure!(status["Addr"] == address, "{status}");
        Ok(())
    })
}

#[test]
fn a_node_is_advertised_by_name_and_moves_when_its_setting_changes() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let two = lan.host("two")?;
    two.load_busybox()?;
    let names = two.folder().join("hosts");
    std::fs::write(&names, "127.0.1.1 two.test\n198.51.100.22 two.test\n")?;
    two.run("mount", &format!("--bind {} /etc/hosts", names.display()))?;
    two.run("ip", "address add 198.51.100.22/24 dev lan")?;
    let token = shoal(&hosts[0], "cluster join-token -q worker")?;
    shoal(
        &two,
        &format!(
            "cluster join --advertise-addr=two.test --token {} 198.51.100.11",
            token.trim()
        ),
    )?;
    hosts.push(two);
    wait_address(&hosts[0], "two", "198.51.100.22")?;
    shoal(&hosts[0], "network create back")?;
    let nets = create(&hosts, "back")?;
    all_meet(&nets, "web-back")?;

    hosts[1].set_daemon_args(&["--advertise", "198.51.100.12"]);
    hosts[1].restart_daemon()?;
    hosts[1].run("ip", "address del 198.51.100.22/24 dev lan")?;
    wait_address(&hosts[0], "two", "198.51.100.12")?;
    all_meet(&nets, "web-back")?;
    drop(nets);
    hosts[1].run("umount", "/etc/hosts")?;
    finish(hosts)
}

#[test]
fn garbage_and_silence_on_the_managers_port_keep_no_node_from_joining() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let send = |bytes: &[u8]| -> Result<TcpStream> {
        let mut stream = lan.net.connect("198.51.100.11:2377")?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.write_all(bytes)?;
        Ok(stream)
    };
    // Nothing, plain HTTP, no protocol at all, and the start of a TLS record that never ends.
    let kinds: [&[u8]; 4] = [
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xff; 300],
        &[0x16, 3, 1, 2, 0, 1],
    ];
    let streams = kinds
        .repeat(10)
        .into_iter()
        .map(send)
        .collect::<Result<Vec<_>>>()?;
    // The start of a record of 16 KiB, whose rest comes a byte at a time.
    let mut slow = send(&[0x16, 3, 1, 0x40, 0, 1, 0, 0x3f, 0xfc])?;
    hosts.push(lan.host("two")?);
    join(&hosts[1], &hosts[0], "manager")?;
    wait_nodes(&hosts[1], 2)?;
    until("the manager to close a slow connection", PATIENCE, || {
        ensure!(slow.write_all(&[0]).is_err(), "it takes more");
        Ok(())
    })?;
    for mut stream in streams {
        let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        let is_closed = matches!(end, Ok(_) | Err(std::io::ErrorKind::ConnectionReset));
        ensure!(is_closed, "the manager left a connection open: {end:?}");
    }
    finish(hosts)
}
