//! Three hosts with ufw, with firewalld, and with Docker in a Swarm of its own.
//!
//! The programs are Debian's (`cargo xtask firewalls`). They run in the hosts' namespaces and write to overlays.

mod docker;

use super::{HOSTS, all_meet, deploy, wait_verified};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, PATIENCE, cluster, dist, finish, until};
use std::fs::{self, File};
use std::process::{Child, Stdio};
use std::thread;

/// The ports that the documentation asks to open.
const PORTS: [&str; 3] = ["2377/tcp", "2378/udp", "51877/udp"];

/// A system bus on the host's own `/run` that starts no services.
const BUS: &str = r#"<busconfig><listen>unix:path=/run/dbus/system_bus_socket</listen>
    <policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy>
    </busconfig>"#;

#[test]
fn networks_work_beside_ufw() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    on_each(&hosts, |host| {
        mount_packages(host)?;
        // As the package's installation does.
        host.run(
            "cp",
            "-rL /usr/share/ufw/iptables/. /usr/share/ufw/ufw.conf /etc/ufw/",
        )?;
        for port in PORTS {
            host.run("ufw", &format!("allow {port}"))?;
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
    // Their tables stay, and Shoal has to take its rules out of them.
    drop(daemons);
    finish(hosts)
}

fn start_firewalld(host: &Host) -> Result<[Daemon; 2]> {
    mount_packages(host)?;
    host.run("mkdir", "/run/dbus")?;
    fs::write(host.outside("/run/dbus/bus.conf".as_ref()), BUS)?;
    let bus = Daemon::start(host, "dbus-daemon", "--nofork --config-file /run/dbus/bus.conf")?;
    until("the bus", PATIENCE, || {
        host.run("test", "-S /run/dbus/system_bus_socket")
    })?;
    // A locked table, as firewalld 2.2 makes it, is tested in `tests/tests/network/firewall.rs`.
    host.run(
        "sed",
        "-i s/^NftablesTableOwner=yes/NftablesTableOwner=no/ /etc/firewalld/firewalld.conf",
    )?;
    host.run(
        "firewall-offline-cmd",
        &PORTS.map(|port| format!("--add-port={port}")).join(" "),
    )?;
    let firewalld = Daemon::start(host, "firewalld", "--nofork --nopid --log-target console")?;
    until("firewalld", PATIENCE * 2, || host.run("firewall-cmd", "--state"))
        .with_context(|| log(host, "firewalld"))?;
    Ok([firewalld, bus])
}

fn expect_other_ports_closed(lan: &Lan, first: &Host) -> Result<()> {
    first.net()?.tell_who_asks(9000)?;
    ensure!(
        lan.net.get(&format!("{}:9000", HOSTS[0])).is_err(),
        "the firewall is open"
    );
    Ok(())
}

/// A global service in an encrypted network, with a published port, and one in a plain network.
struct Services {
    sealed: Vec<Netns>,
    plain: Vec<Netns>,
}

impl Services {
    fn deploy(lan: &Lan, hosts: &[Host]) -> Result<Self> {
        lan.net.tell_who_asks(8000)?;
        Ok(Self {
            sealed: deploy(hosts, "sealed", &[], &["-p", "8080:80"])?,
            plain: deploy(hosts, "plain", &["--opt", "encrypted=false"], &[])?,
        })
    }

    /// Checks traffic between containers, from the outside and to the outside, on every host.
    fn check(&self, lan: &Lan, hosts: &[Host]) -> Result<()> {
        all_meet(&self.sealed, "sealed")?;
        all_meet(&self.plain, "plain")?;
        for (address, task) in HOSTS.iter().zip(&self.sealed) {
            until("the ways in and out", PATIENCE, || {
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

/// Shows the packages as installed in this host, and keeps what they write from the machine's own folders.
fn mount_packages(host: &Host) -> Result<()> {
    let packages = dist()
        .join("../firewalls")
        .canonicalize()
        .context("run `cargo xtask firewalls`")?;
    host.run("mount", "-t tmpfs log /var/log")?;
    for folder in ["usr", "etc", "opt", "var/lib"] {
        let (upper, work) = (format!("/run/upper/{folder}"), format!("/run/work/{folder}"));
        host.run("mkdir", &format!("-p {upper} {work}"))?;
        let lower = match packages.join(folder) {
            files if files.exists() => format!("{}:/{folder}", files.display()),
            _ => format!("/{folder}"),
        };
        host.run(
            "mount",
            &format!("-t overlay -o lowerdir={lower},upperdir={upper},workdir={work} packages /{folder}"),
        )?;
    }
    Ok(())
}

/// Works on all hosts at the same time.
fn on_each<T: Send>(hosts: &[Host], work: impl Fn(&Host) -> Result<T> + Sync) -> Result<Vec<T>> {
    thread::scope(|scope| {
        let threads: Vec<_> = hosts.iter().map(|host| scope.spawn(|| work(host))).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().ok().context("a thread panicked")?)
            .collect()
    })
}

/// A process in a host, killed when this is dropped.
struct Daemon(Child);

impl Daemon {
    fn start(host: &Host, program: &str, words: &str) -> Result<Self> {
        let log = File::create(host.folder().join(format!("{program}.log")))?;
        let mut command = host.command(program);
        command.args(words.split_whitespace()).stdin(Stdio::null());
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
    fs::read_to_string(host.folder().join(format!("{program}.log"))).unwrap_or_default()
}
