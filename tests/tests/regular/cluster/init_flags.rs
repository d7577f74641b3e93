//! The data path port, snapshot settings and external CAs, as set by `cluster init` and `cluster update`.
//!
//! The external CA is a real CFSSL server.

use super::{
    encrypted::{create, wait_all_reachable},
    finish, join, nodes, wait_nodes,
};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use shoal_tests::{Host, Lan, WAIT_TIMEOUT, until};
use std::{
    fs,
    net::UdpSocket,
    process::{Child, Stdio},
};

/// The first host's address.
const FIRST: &str = "198.51.100.11";

fn shoal(host: &Host, args: &str) -> Result<String> {
    host.shoal(&args.split(' ').collect::<Vec<_>>())
}

fn expect_error(host: &Host, args: &str, reason: &str) -> Result<()> {
    let output = host.shoal_fails(1, &args.split(' ').collect::<Vec<_>>())?;
    ensure!(output.contains(reason), "{args}: {output}");
    Ok(())
}

fn info(host: &Host) -> Result<Value> {
    Ok(serde_json::from_str(&shoal(host, "cluster info --format json")?)?)
}

fn wait_log(host: &Host, needle: &str) -> Result<()> {
    until(needle, WAIT_TIMEOUT, || {
        let log = host.daemon_log();
        ensure!(log.contains(needle), "{log}");
        Ok(())
    })
}

#[test]
fn data_path_port_and_snapshot_settings_apply() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = vec![lan.host("one")?, lan.host("two")?];
    let one = &hosts[0];
    let two = &hosts[1];
    hosts.iter().try_for_each(Host::load_busybox)?;
    expect_error(one, "cluster init --data-path-port=49152", "1024 to 49151")?;
    shoal(one, "cluster init --data-path-port=4790 --max-snapshots=3")?;
    shoal(one, "node inspect one")?;
    ensure!(info(one)?["DataPathPort"] == 4790);

    let taken = two.net()?.inside(|| UdpSocket::bind("0.0.0.0:4790"))??;
    join(two, one, "worker")?;
    until("the port conflict to be reported", WAIT_TIMEOUT, || {
        let node = one.inspect("node", "two")?.to_string();
        ensure!(node.contains("another program uses UDP port 4790"), "{node}");
        Ok(())
    })?;
    drop(taken);

    let snapshots = || Ok::<_, anyhow::Error>(fs::read_dir(one.state_dir().join("raft/snapshots"))?.count());
    ensure!(snapshots()? == 0);
    shoal(one, "cluster update --snapshot-interval=1")?;
    shoal(one, "network create --opt encrypted=false plain")?;
    let nets = create(&hosts, "plain")?;
    wait_all_reachable(&nets, "web-plain")?;
    until("four snapshots", WAIT_TIMEOUT, || {
        let count = snapshots()?;
        ensure!(count == 4, "{count}");
        Ok(())
    })?;

    check_blocked_port_is_reported(one, two)?;
    wait_all_reachable(&nets, "web-plain")?;

    // The worker recreates its tunnel from the state on disk.
    let addresses = nets[0].lookup("tasks.web-plain")?;
    ensure!(addresses.len() == 2, "{addresses:?}");
    hosts[0].kill_daemon()?;
    hosts[1].kill_daemon()?;
    hosts[1].router()?.run("ip", "link delete nodes")?;
    hosts[1].start_daemon()?;
    // The service's address skips the first host, whose stopped daemon answers no probes.
    for address in addresses {
        until("both tasks to reach a task", WAIT_TIMEOUT, || {
            nets.iter()
                .try_for_each(|net| net.get(&format!("{address}:80")).map(drop))
        })?;
    }
    for host in &hosts {
        let sockets = host.run("ss", "-Huln")?;
        ensure!(
            sockets.contains(":4790 ") && !sockets.contains(":2378 "),
            "{sockets}"
        );
    }
    hosts[0].start_daemon()?;
    wait_nodes(&hosts[0], 2)?;
    drop(nets);
    finish(hosts)
}

fn check_blocked_port_is_reported(manager: &Host, worker: &Host) -> Result<()> {
    let rules = "add table inet wall; add chain inet wall input { type filter hook input priority -300; }; \
                 add rule inet wall input udp dport 4790 drop";
    worker.run("nft", rules)?;
    let output = String::from_utf8(manager.shoal_output(&["network", "verify"])?.stdout)?;
    ensure!(output.contains("UDP port 4790"), "{output}");
    until("node ls to show the blocked port", WAIT_TIMEOUT, || {
        let listed = shoal(manager, "node ls")?;
        ensure!(listed.contains("blocked: two"), "{listed}");
        Ok(())
    })?;
    worker.run("nft", "delete table inet wall").map(drop)
}

/// A `cfssl serve` process on the first host, using the files from `make_certificates`.
struct Cfssl(Child);

impl Cfssl {
    fn serve(lan: &Lan, host: &Host, port: u16, flags: &str) -> Result<Self> {
        let dir = host.dir().display();
        let script = format!(
            "cd {dir} && exec cfssl serve -address {FIRST} -port {port} -ca root.pem -ca-key root-key.pem \
             -config profile.json {flags}"
        );
        let mut command = host.command("sh");
        let server = Self(command.args(["-c", &script]).stderr(Stdio::null()).spawn()?);
        until("cfssl to listen", WAIT_TIMEOUT, || {
            lan.net.connect(&format!("{FIRST}:{port}"))
        })?;
        Ok(server)
    }
}

impl Drop for Cfssl {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// Creates two roots, the documented signing profile, and the CA server's TLS certificate.
fn make_certificates(host: &Host) -> Result<()> {
    let usages = ["digital signature", "client auth", "server auth"];
    let profile = json!({"signing": {"default": {"expiry": "2160h", "backdate": "1h", "usages": usages}}});
    fs::write(host.dir().join("profile.json"), profile.to_string())?;
    let request = json!({"CN": "Test", "key": {"algo": "ecdsa", "size": 256}});
    fs::write(host.dir().join("request.json"), request.to_string())?;
    let script = format!(
        "for name in root other; do cfssl genkey -initca request.json | cfssljson -bare $name; done && \
         sed -i s/Test/Server/ request.json && \
         cfssl gencert -ca root.pem -ca-key root-key.pem -hostname {FIRST} request.json | cfssljson -bare server && \
         test -s server.pem"
    );
    let mut command = std::process::Command::new("sh");
    let output = command.args(["-c", &script]).current_dir(host.dir()).output()?;
    ensure!(output.status.success(), "is golang-cfssl installed? {output:?}");
    Ok(())
}

/// Restores a backup of the cluster, whose CAs are down, on another host.
fn restore_needs_only_the_password_and_the_ca(lan: &Lan, manager: &Host) -> Result<()> {
    let dir = manager.dir().display();
    fs::write(manager.dir().join("password"), "correct horse")?;
    let files = format!("{dir}/prod.backup --password-file {dir}/password");
    shoal(manager, &format!("cluster backup --output {files}"))?;
    let host = lan.host("new")?;
    host.mount_shared(manager.dir())?;
    expect_error(&host, &format!("cluster restore {files}"), "--external-ca")?;
    let _ca = Cfssl::serve(lan, manager, 8890, "")?;
    let url = format!("http://{FIRST}:8890");
    shoal(
        &host,
        &format!("cluster restore {files} --external-ca=protocol=cfssl,url={url}"),
    )?;
    ensure!(info(&host)?["Spec"]["ExternalCAs"][0]["URL"] == url);
    host.finish()
}

#[test]
fn an_external_ca_signs_the_certificates_of_nodes_and_clients() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let one = &hosts[0];
    let two = &hosts[1];
    make_certificates(one)?;
    let cacert = |name: &str| format!("cacert={}/{name}.pem", one.dir().display());
    let root = cacert("root");
    let other = cacert("other");
    let http = format!("--external-ca=protocol=cfssl,url=http://{FIRST}:8888");
    let https = format!("--external-ca=protocol=cfssl,url=https://{FIRST}:8889/api/v1/cfssl/sign");

    expect_error(
        one,
        &format!("cluster init {http},{root}"),
        ":8888 cannot be reached",
    )?;
    let ca = Cfssl::serve(&lan, one, 8888, "")?;
    expect_error(one, &format!("cluster init {http}"), "cacert=FILE")?;
    expect_error(
        one,
        &format!("cluster init {http},{other}"),
        "not signed by the cluster's root",
    )?;
    // Only the HTTP CA is running, so signing must fall back to it from the HTTPS CA, which is listed first.
    shoal(one, &format!("cluster init {https} {http},{root}"))?;
    ensure!(info(one)?["Spec"]["ExternalCAs"][1]["URL"] == format!("http://{FIRST}:8888"));

    drop(ca);
    restore_needs_only_the_password_and_the_ca(&lan, one)?;
    let error = join(two, one, "manager").err().context("joined without a CA")?;
    ensure!(
        error.root_cause().to_string().contains("no external CA signed"),
        "{error:#}"
    );
    ensure!(nodes(one)?.len() == 1);

    let mutual_tls = "-tls-cert server.pem -tls-key server-key.pem -mutual-tls-ca root.pem";
    let ca = Cfssl::serve(&lan, one, 8889, mutual_tls)?;
    expect_error(
        one,
        &format!("cluster update {https},{other}"),
        "the root cannot be changed",
    )?;
    shoal(one, &format!("cluster update {https}"))?;
    join(two, one, "manager")?;
    wait_nodes(two, 2)?;

    let context = two.dir().join("context.toml");
    fs::write(&context, shoal(two, "cluster client-cert --name me")?)?;
    let context = context.display().to_string();
    for args in [
        &["context", "import", "far", &context][..],
        &["--context", "far", "node", "ls"],
    ] {
        let output = two
            .shoal_command(args)
            .env("XDG_CONFIG_HOME", two.dir())
            .output()?;
        ensure!(output.status.success(), "{output:?}");
    }

    // A role change requires a new certificate.
    drop(ca);
    shoal(one, "node demote two")?;
    wait_log(two, "no external CA signed")?;
    let ca = Cfssl::serve(&lan, one, 8889, mutual_tls)?;
    wait_log(two, "the certificate was renewed")?;
    drop(ca);
    finish(hosts)
}
