//! Three hosts running ufw, firewalld, or Docker with its own swarm.
//!
//! The programs come from Debian packages that `cargo xtask firewalls` unpacks. They run in the hosts'
//! namespaces, and overlay mounts keep their writes off the machine.

mod docker;

use super::{HOSTS, deploy, wait_all_reachable, wait_verified};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, WAIT_TIMEOUT, cluster, dist, finish, until};
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::thread;

/// The ports that the documentation tells users to open to the cluster's nodes.
const PORTS: [&str; 3] = ["2377/tcp", "2378/udp", "51877/udp"];

/// Configuration of a system bus on the host's private `/run` that starts no services.
const BUS: &str = r#"<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen>
    <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
    </busconfig>"#;

#[test]
fn networks_work_beside_ufw() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    on_each(&hosts, |host| {
        mount_packages(host)?;
        // Replicates the package's post-install step.
        host.run(
            "cp",
            "-rL /usr/share/ufw/iptables/. /usr/share/ufw/ufw.conf /etc/ufw/",
        )?;
        for node in HOSTS {
            host.run("ufw", &format!("allow from {node} to any port 2377 proto tcp"))?;
            host.run(
                "ufw",
                &format!("allow from {node} to any port 2378,51877 proto udp"),
            )?;
        }
        host.run("ufw", "--force enable")
    })?;
    let services = Services::deploy(&lan, &hosts)?;
    services.check(&lan, &hosts)?;
    on_each(&hosts, |host| host.run("ufw", "reload"))?;
    services.check(&lan, &hosts)?;
    expect_other_ports_closed(&lan, &hosts[0])?;
    finish(hosts)
}

#[test]
fn networks_work_beside_firewalld() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let daemons = on_each(&hosts, start_firewalld)?;
    let services = Services::deploy(&lan, &hosts)?;
    services.check(&lan, &hosts)?;
    on_each(&hosts, |host| host.run("firewall-cmd", "--reload"))?;
    services.check(&lan, &hosts)?;
    expect_other_ports_closed(&lan, &hosts[0])?;
    // Stopping firewalld leaves its nftables tables in place, and Shoal must remove its rules from them.
    drop(daemons);
    finish(hosts)
}

fn start_firewalld(host: &Host) -> Result<[Daemon; 2]> {
    mount_packages(host)?;
    host.run("mkdir", "/run/dbus")?;
    fs::write(host.external_path("/run/dbus/bus.conf".as_ref()), BUS)?;
    let bus = Daemon::start(host, "dbus-daemon", "--nofork --config-file /run/dbus/bus.conf")?;
    until("the bus", WAIT_TIMEOUT, || {
        host.run("test", "-S /run/dbus/system_bus_socket")
    })?;
    // Turn off table ownership, with which firewalld 2.2 locks its nftables table. That case is tested in
    // `tests/tests/network/firewall.rs`.
    host.run(
        "sed",
        "-i s/^NftablesTableOwner=yes/NftablesTableOwner=no/ /etc/firewalld/firewalld.conf",
    )?;
    host.run("firewall-offline-cmd", "--new-service=shoal")?;
    let ports = PORTS.map(|port| format!("--add-port={port}")).join(" ");
    host.run("firewall-offline-cmd", &format!("--service=shoal {ports}"))?;
    let rules = HOSTS.map(|node| {
        format!("--add-rich-rule=rule family=ipv4 source address={node} service name=shoal accept")
    });
    let added = host.command("firewall-offline-cmd").args(rules).output()?;
    ensure!(added.status.success(), "{added:?}");
    let firewalld = Daemon::start(host, "firewalld", "--nofork --nopid --log-target console")?;
    until("firewalld", WAIT_TIMEOUT * 2, || {
        host.run("firewall-cmd", "--state")
    })
    .with_context(|| log(host, "firewalld"))?;
    Ok([firewalld, bus])
}

fn expect_other_ports_closed(lan: &Lan, first: &Host) -> Result<()> {
    first.net()?.serve_client_address(9000)?;
    ensure!(
        lan.net.get(&format!("{}:9000", HOSTS[0])).is_err(),
        "the firewall is open"
    );
    Ok(())
}

/// Two global services: one on an encrypted network with a published port, one on a plain network.
struct Services {
    encrypted: Vec<Netns>,
    plain: Vec<Netns>,
}

impl Services {
    fn deploy(lan: &Lan, hosts: &[Host]) -> Result<Self> {
        lan.net.serve_client_address(8000)?;
        Ok(Self {
            encrypted: deploy(hosts, "sealed", &[], &["-p", "8080:80"])?,
            plain: deploy(hosts, "plain", &["--opt", "encrypted=false"], &[])?,
        })
    }

    /// Checks container-to-container, ingress and egress traffic on every host.
    fn check(&self, lan: &Lan, hosts: &[Host]) -> Result<()> {
        wait_all_reachable(&self.encrypted, "sealed")?;
        wait_all_reachable(&self.plain, "plain")?;
        for (address, task) in HOSTS.iter().zip(&self.encrypted) {
            until("ingress and egress to work", WAIT_TIMEOUT, || {
                let pages = Host::pages(&lan.net, &format!("{address}:8080"), 20)?;
                ensure!(pages.len() == hosts.len(), "{pages:?}");
                let seen = task.get("198.51.100.1:8000")?;
                ensure!(seen == *address, "{seen}");
                Ok(())
            })?;
        }
        wait_verified(&hosts[0])
    }
}

/// Overlays the packages on this host's file system, which also keeps their writes off the machine.
fn mount_packages(host: &Host) -> Result<()> {
    let packages = dist()
        .join("../firewalls")
        .canonicalize()
        .context("run `cargo xtask firewalls`")?;
    host.run("mount", "-t tmpfs log /var/log")?;
    for dir in ["usr", "etc", "opt", "var/lib"] {
        let upper = format!("/run/upper/{dir}");
        let work = format!("/run/work/{dir}");
        host.run("mkdir", &format!("-p {upper} {work}"))?;
        let lower = match packages.join(dir) {
            files if files.exists() => format!("{}:/{dir}", files.display()),
            _ => format!("/{dir}"),
        };
        host.run(
            "mount",
            &format!("-t overlay -o lowerdir={lower},upperdir={upper},workdir={work} packages /{dir}"),
        )?;
    }
    Ok(())
}

/// Runs `work` for all hosts in parallel.
fn on_each<T: Send>(hosts: &[Host], work: impl Fn(&Host) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = hosts.iter().map(|host| scope.spawn(|| work(host))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().ok().context("a thread panicked")?)
            .collect()
    })
}

/// A process on a host, killed on drop.
struct Daemon(Child);

impl Daemon {
    fn start(host: &Host, program: &str, args: &str) -> Result<Self> {
        let log = File::create(host.dir().join(format!("{program}.log")))?;
        let mut command = host.command(program);
        command.args(args.split_whitespace()).stdin(Stdio::null());
        Ok(Self(command.stdout(log.try_clone()?).stderr(log).spawn()?))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn log(host: &Host, program: &str) -> String {
    fs::read_to_string(host.dir().join(format!("{program}.log"))).unwrap_or_default()
}
