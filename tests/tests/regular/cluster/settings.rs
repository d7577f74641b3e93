//! Flags of `cluster init`, `join` and `update`: addresses by interface, a separate data path, and cluster
//! settings.
//!
//! A rejected flag leaves the node outside any cluster. Garbage on a manager's port has no effect.

use super::{
    cluster,
    encrypted::{create, wait_all_reachable},
    finish, join, wait_nodes,
};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, until};
use std::{
    io::{Read, Write},
    net::TcpStream,
};

fn shoal(host: &Host, args: &str) -> Result<String> {
    host.shoal(&args.split(' ').collect::<Vec<_>>())
}

fn settings(host: &Host) -> Result<String> {
    shoal(host, "cluster info --format json")
}

#[test]
fn containers_use_the_data_path_and_settings_take_effect() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let one = &hosts[0];
    let two = &hosts[1];
    // Add a second link and block UDP on the first, so that tunnels can only use the second.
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
        let output = one.shoal_fails(1, &["cluster", "init", flag])?;
        ensure!(output.contains(reason), "{output}");
    }
    let addresses = "--advertise-addr=lan --listen-addr=lan --data-path-addr=data";
    let output = shoal(
        one,
        &format!("cluster init {addresses} --cert-expiry=1h --task-history-limit=0"),
    )?;
    ensure!(output.contains("198.51.100.11:2377"), "{output}");
    let token = shoal(one, "cluster join-token -q worker")?;
    shoal(
        two,
        &format!("cluster join {addresses} --token {} 198.51.100.11", token.trim()),
    )?;
    wait_nodes(one, 2)?;
    shoal(one, "network create back")?;
    wait_all_reachable(&create(&hosts, "back")?, "web-back")?;

    // The requested lifetime applies from the first certificate on.
    let certificate = one.state_dir().join("node/cert.pem");
    let lasts = |seconds: u32| {
        let args = format!("x509 -noout -checkend {seconds} -in {}", certificate.display());
        one.run("openssl", &args).is_ok()
    };
    ensure!(
        lasts(1800) && !lasts(3700),
        "the certificate is not valid for one hour"
    );

    shoal(one, "cluster update --dispatcher-heartbeat=5s")?;
    let output = settings(one)?;
    for part in [
        r#""HeartbeatPeriod":5000000000"#,
        r#""NodeCertExpiry":3600000000000"#,
        r#""TaskHistoryRetentionLimit":0"#,
    ] {
        ensure!(output.contains(part), "{part} is missing: {output}");
    }
    for host in &hosts {
        host.run("nft", "delete table ip test")?;
        host.run("ip", "link delete data")?;
    }
    finish(hosts)
}

fn wait_address(manager: &Host, node: &str, address: &str) -> Result<()> {
    until(&format!("{node} to be at {address}"), WAIT_TIMEOUT, || {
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
    let names = two.dir().join("hosts");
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
    wait_all_reachable(&nets, "web-back")?;

    hosts[1].set_daemon_args(&["--advertise", "198.51.100.12"]);
    hosts[1].restart_daemon()?;
    hosts[1].run("ip", "address del 198.51.100.22/24 dev lan")?;
    wait_address(&hosts[0], "two", "198.51.100.12")?;
    wait_all_reachable(&nets, "web-back")?;
    drop(nets);
    hosts[1].run("umount", "/etc/hosts")?;
    finish(hosts)
}

#[test]
fn garbage_on_manager_port_does_not_block_joins() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let send = |bytes: &[u8]| -> Result<TcpStream> {
        let mut stream = lan.net.connect("198.51.100.11:2377")?;
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(bytes)?;
        Ok(stream)
    };
    // Silence, plain HTTP, garbage, and an unfinished TLS record.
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
    // The start of a 16 KiB record whose remainder is sent one byte at a time.
    let mut slow = send(&[0x16, 3, 1, 0x40, 0, 1, 0, 0x3f, 0xfc])?;
    hosts.push(lan.host("two")?);
    join(&hosts[1], &hosts[0], "manager")?;
    wait_nodes(&hosts[1], 2)?;
    until("the manager to close a slow connection", WAIT_TIMEOUT, || {
        ensure!(slow.write_all(&[0]).is_err(), "the connection is still open");
        Ok(())
    })?;
    for mut stream in streams {
        let end = stream.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        let is_closed = matches!(end, Ok(_) | Err(std::io::ErrorKind::ConnectionReset));
        ensure!(is_closed, "the manager left a connection open: {end:?}");
    }
    finish(hosts)
}
