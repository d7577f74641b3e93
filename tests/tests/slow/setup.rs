//! `cluster setup`, `up --to` and `cluster upgrade` from a client without root, against hosts with sshd and sudo.
//!
//! The hosts have no systemd, so a script stands in for `systemctl`.

use anyhow::{Result, ensure};
use shoal_tests::{
    Background, Host, Lan, S3Server, WAIT_TIMEOUT, busybox_archive, dist, finish, oci_arch, until,
};
use std::process::Stdio;

const SERVER: &str = r#"mkdir -p /run/sshd /run/systemd/system
useradd -m -G sudo -s /bin/bash ops; echo 'ops:it is $ecret' | chpasswd; echo 'echo Welcome' >/home/ops/.bashrc
echo "127.0.1.1 $(hostname)" >>/etc/hosts
cat >/usr/local/bin/systemctl <<END
#!/bin/sh
[ \$1 = restart ] || exit 0
if pid=\$(cat /run/shoal/shoald.pid) && kill \$pid; then while [ -e /proc/\$pid/exe ]; do sleep 0.1; done; fi 2>/dev/null
setsid /usr/bin/shoald --state-dir $STATE >>/var/log/shoald 2>&1 </dev/null &
until shoal cluster info 2>&1 | grep -q 'Node\|locked\|cluster init'; do kill -0 \$! || exit; sleep 0.1; done
END
chmod +x /usr/local/bin/systemctl"#;

const PROJECT: &str = "services:
  web:
    build: {dockerfile_inline: 'FROM busybox:1'}
    command: sh -c 'test -e /data/index.html || echo open >/data/index.html; exec httpd -f -p 8000 -h /data'
    init: true
    volumes: [data:/data]
    x-shoal: {routes: ['shop.test:8000']}
volumes: {data: {}}
";

const SETUP: &str = "echo 'it is $ecret' | shoal cluster setup prod root@198.51.100.11 ops@198.51.100.12";
const PAGE: &str = "curl -sSk --noproxy '*' --connect-to ::198.51.100.13: https://shop.test";
const FLOATING: &str = "198.51.100.50";
const THIRD: &str = "root@198.51.100.13";

/// Runs a script, and returns both of its outputs.
pub(crate) fn shell(host: &Host, user: &str, script: &str) -> Result<String> {
    let script = format!(
        "set -e; exec 2>&1; PATH=/opt/shoal:$PATH; STATE={}; {script}",
        host.state_dir().display()
    );
    let output = host
        .command("runuser")
        .args(["-l", user, "-c", &script])
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(output.status.success(), "{script}\n{text}");
    Ok(text)
}

pub(crate) fn expect(laptop: &Host, script: &str, part: &str) -> Result<()> {
    let text = shell(laptop, "you", script)?;
    ensure!(
        text.contains(part),
        "expected {part:?} from {script}, found {text}"
    );
    Ok(())
}

fn start_sshd(host: &Host, key: &str) -> Result<Background> {
    shell(host, "root", SERVER)?;
    host.write_file("/etc/ssh/keys", key)?;
    let mut command = host.command("/usr/sbin/sshd");
    command.args([
        "-D",
        "-f/dev/null",
        "-oAuthorizedKeysFile=/etc/ssh/keys",
        "-oStrictModes=no",
        "-oUsePAM=yes",
    ]);
    let sshd = Background(command.spawn()?);
    until("sshd", WAIT_TIMEOUT, || host.net()?.connect("127.0.0.1:22"))?;
    Ok(sshd)
}

/// Creates the user, with the programs and an SSH key. Returns the public key.
fn prepare_laptop(laptop: &Host) -> Result<String> {
    shell(
        laptop,
        "root",
        &format!(
            "useradd -m you; cp -r {}/dev /opt/shoal; strip /opt/shoal/shoal*",
            dist().display()
        ),
    )?;
    shell(
        laptop,
        "you",
        "mkdir .ssh; cd .ssh; echo StrictHostKeyChecking accept-new >config; ssh-keygen -qN '' -t ed25519 -f id_ed25519; cat *.pub",
    )
}

#[test]
fn two_commands_lead_to_a_site_that_is_restored_and_upgraded() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.client("one")?, lan.client("two")?, lan.client("three")?];
    let laptop = lan.client("laptop")?;
    let s3 = S3Server::on_lan(&lan)?;
    let key = prepare_laptop(&laptop)?;
    let mut servers = hosts
        .iter()
        .map(|it| start_sshd(it, &key))
        .collect::<Result<Vec<_>>>()?;
    refuse_bad_servers(&laptop, &hosts[2])?;

    let setup = format!(
        "{SETUP} {THIRD} --port 2400 --address {FLOATING} --default-addr-pool 10.200.0.0/16 --dispatcher-heartbeat 3s --backup {} --keys-file /srv/keys",
        S3Server::url("prod")
    );
    laptop.write_file("/srv/keys", keys(&s3, "wrong"))?;
    expect(&laptop, &format!("! {setup}"), "cannot use the store")?;
    laptop.write_file("/srv/keys", keys(&s3, S3Server::SECRET_KEY))?;
    shell(&hosts[0], "root", "test ! -e /usr/bin/shoald")?;
    for step in ["Uploading", "Installing", "has created", "has joined"] {
        // As at a terminal, the signal reaches the whole process group.
        let script = format!(
            "set -m; : >log; ({setup}) >log 2>&1 & while ! grep -q '{step}' log && kill -0 $!; do sleep 0.1; done; sleep 0.2; kill -INT -- -$!; wait; cat log"
        );
        laptop.write_file("/srv/interrupt", script)?;
        // A test run in the background inherits an ignored SIGINT.
        expect(&laptop, "env --default-signal=INT bash /srv/interrupt", step)?;
    }
    expect(&laptop, &setup, "is ready")?;
    expect(&laptop, &setup, &format!("DNS records at {FLOATING}"))?;
    let other_pool = format!("! {SETUP} --default-addr-pool 10.9.0.0/16");
    expect(&laptop, &other_pool, "they are 10.200.0.0/16")?;
    expect(
        &laptop,
        &format!("! shoal cluster setup other {THIRD}"),
        "member of another cluster",
    )?;

    deploy_and_restore(&laptop)?;
    expect(&laptop, &PAGE.replace("198.51.100.13", FLOATING), "open")?;
    upgrade_and_return(&laptop, &hosts)?;
    expect(&laptop, PAGE, "open")?;
    servers.remove(0);
    expect(
        &laptop,
        "shoal node ls --to prod --format '{{.Hostname}} {{.Self}}'",
        "two true",
    )?;
    drop(servers);
    laptop.finish_bare()?;
    finish(hosts)
}

pub(crate) fn keys(s3: &S3Server, secret: &str) -> String {
    format!(
        "AWS_ENDPOINT_URL={}\nAWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={secret}",
        s3.endpoint(),
        S3Server::ACCESS_KEY
    )
}

pub(crate) fn deploy_and_restore(laptop: &Host) -> Result<()> {
    laptop.write_file("/srv/busybox.tar", busybox_archive(oci_arch())?)?;
    laptop.write_file("/srv/shop/compose.yaml", PROJECT)?;
    expect(
        laptop,
        "cd /srv/shop; shoal image load --to prod </srv/busybox.tar; shoal up --to prod",
        "shop_web: https://shop.test",
    )?;
    expect(laptop, PAGE, "open")?;
    expect(
        laptop,
        "shoal --to prod volume ls --cluster --format json",
        "default",
    )?;
    shell(
        laptop,
        "you",
        "cd /srv/shop; shoal --to prod volume backup shop_data; shoal exec --to prod web rm /data/index.html",
    )?;
    expect(
        laptop,
        &format!("shoal --to prod volume restore shop_data; {PAGE}"),
        "open",
    )
}

fn refuse_bad_servers(laptop: &Host, third: &Host) -> Result<()> {
    let setup = format!("! {SETUP} {THIRD}");
    expect(
        laptop,
        &format!("{setup}:23"),
        "cannot log in to root@198.51.100.13:23",
    )?;
    expect(
        laptop,
        &setup.replace("$ecret", "wrong"),
        "cannot become root on ops@",
    )?;
    for (fault, part, repair) in [
        ("hostname one", "has its hostname", "hostname three"),
        (
            "ln -s /bin/echo /usr/local/bin/date",
            "no time",
            "rm /usr/local/bin/date",
        ),
        (
            "echo echo 1 >/usr/local/bin/date; chmod +x /usr/local/bin/date",
            "its clock differs",
            "rm /usr/local/bin/date",
        ),
        (
            "nft 'table inet own { chain in { type filter hook input priority 0; tcp dport 2377 drop; }; }'",
            "Open TCP 2377",
            "nft delete table inet own",
        ),
        (
            "nft 'table inet own { chain in { type filter hook input priority 0; udp dport 51877 drop; }; }'",
            "its UDP port 51877",
            "nft delete table inet own",
        ),
    ] {
        shell(third, "root", fault)?;
        expect(laptop, &setup, part)?;
        shell(third, "root", repair)?;
    }
    expect(
        laptop,
        &format!("echo 198.51.100.13 $(cat .ssh/*.pub) >.ssh/known_hosts; {setup}; rm .ssh/known_hosts"),
        "Host key verification failed",
    )?;
    let foreign = "mkdir -p x/usr/bin; head -c 99 /bin/sh >x/usr/bin/shoald; chmod -R +x x; tar czf x.tgz x";
    expect(
        laptop,
        &format!("{foreign}; {setup} --package x.tgz"),
        "do not run on this",
    )?;
    shell(third, "root", "test ! -e /usr/bin/shoald").map(drop)
}

fn upgrade_and_return(laptop: &Host, hosts: &[Host]) -> Result<()> {
    let containers = || shell(laptop, "you", "shoal stack ps --to prod -q shop");
    let before = containers()?;
    shell(laptop, "you", "shoal cluster update --to prod --autolock")?;
    shell(laptop, "root", "printf next >>/opt/shoal/shoald")?;
    for (flag, is_next) in [("", true), ("", true), ("--rollback", false)] {
        shell(
            laptop,
            "you",
            &format!("echo 'it is $ecret' | shoal cluster upgrade --to prod {flag}"),
        )?;
        for host in hosts {
            ensure!(
                (shell(host, "root", "tail -c 4 /proc/$(cat /run/shoal/shoald.pid)/exe")? == "next")
                    == is_next
            );
        }
    }
    shell(
        laptop,
        "root",
        "truncate -s -4 /opt/shoal/shoald; printf next >>/opt/shoal/shoal-data",
    )?;
    shell(
        laptop,
        "you",
        "echo 'it is $ecret' | shoal cluster upgrade --to prod",
    )?;
    ensure!(shell(&hosts[2], "root", "tail -c 4 /usr/libexec/shoal/shoal-data")? == "next");
    ensure!(containers()? == before);
    Ok(())
}

#[test]
fn a_single_server_gets_another_address_when_the_cluster_grows() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.client("one")?, lan.client("two")?];
    let laptop = lan.client("laptop")?;
    let key = prepare_laptop(&laptop)?;
    let servers = hosts
        .iter()
        .map(|host| start_sshd(host, &key))
        .collect::<Result<Vec<_>>>()?;
    // A private address that no other server can reach, and a firewall in front of the routes.
    shell(
        &hosts[0],
        "root",
        "ip address add 10.19.0.5/16 dev lan
        nft 'table inet own { chain in { type filter hook input priority 0; tcp dport 443 drop; }; }'",
    )?;
    let setup = "shoal cluster setup prod root@198.51.100.11";
    expect(&laptop, setup, "does not reach TCP port 443")?;
    let address = "shoal node inspect --to prod --format '{{.ManagerStatus.Addr}}' one";
    expect(&laptop, address, "10.19.0.5")?;
    expect(&laptop, &format!("{setup} root@198.51.100.12"), "is ready")?;
    expect(&laptop, address, "198.51.100.11")?;
    drop(servers);
    laptop.finish_bare()?;
    finish(hosts)
}
