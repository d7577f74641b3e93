//! PostgreSQL on a mirror, behind a web service, a route and a floating address, on three emulated servers with real DRBD.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Lan, Machine, Netns, S3Server, get_over, install_cluster, mirror_roles, start_servers, until,
};
use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

const TIMEOUT: Duration = Duration::from_secs(400);
const ADDRESS: &str = "198.51.100.50";
const AMCHECK: &str = "shoal exec shop_db.1 pg_amcheck --install-missing --heapallindexed postgres";
/// Leaves the emulated machines time for other work.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);

/// Each request inserts a row, and returns its key once it is committed.
const STACK: &str = r#"
services:
  web:
    image: shoal-example/postgres:1
    entrypoint: [busybox, httpd, -f, -p, "8000", -h, /www]
    init: true
    configs: [{source: page, target: /www/cgi-bin/index.cgi, mode: 0555}]
    deploy: {mode: global}
    x-shoal: {routes: [{host: "*", port: 8000, tls: "off"}]}
  db:
    image: shoal-example/postgres:1
    volumes: [data:/var/lib/postgresql/data]
configs:
  page:
    content: |
      #!/bin/sh
      key=$$(PGCONNECT_TIMEOUT=3 psql -h db -qAtc 'insert into log default values returning key') || key=
      printf 'Content-Type: text/plain\r\n\r\n%s' "$$key"
volumes:
  data:
    x-shoal: {mirror: 128M}
"#;

struct Site<'a> {
    lan: &'a Lan,
    machines: [Machine; 3],
    acknowledged: &'a Mutex<Vec<String>>,
    start: Instant,
}

#[test]
fn a_database_survives_each_of_its_machines() -> Result<()> {
    with_site(lose_machines)
}

#[test]
fn a_blackout_and_a_failed_disk_lose_no_commit() -> Result<()> {
    with_site(lose_power_and_disk)
}

#[test]
fn a_mirror_is_converted_restored_grown_and_moved() -> Result<()> {
    with_site(|site| {
        convert_both_ways(site)?;
        let store = S3Server::on_lan(site.lan)?;
        restore(site, &store)?;
        grow_and_move(site)
    })
}

#[test]
fn a_deleted_mirror_returns_with_every_commit() -> Result<()> {
    with_site(|site| {
        remove(site)?;
        site.run("shoal volume undelete shop_data")?;
        site.deploy()?;
        site.check("an undelete")
    })
}

#[test]
fn a_mirror_survives_the_maintenance_of_its_machines() -> Result<()> {
    with_site(maintain)
}

fn cut_power(machine: &mut Machine, fails: bool) -> Result<()> {
    if fails {
        machine.power_off()
    } else {
        machine.power_on()
    }
}

fn lose_machines(site: &mut Site<'_>) -> Result<()> {
    let cut_link = |it: &mut Machine, fails: bool| it.set_linked(!fails);
    site.place_primary(true)?;
    for role in [0, 1] {
        site.survive(role, "a power cut", cut_power)?;
        site.survive(role, "a cut link", cut_link)?;
    }
    site.survive(0, "a suspension", |it, fails| it.set_suspended(fails))?;
    site.survive(2, "a cut link", cut_link)
}

fn lose_power_and_disk(site: &mut Site<'_>) -> Result<()> {
    site.machines.iter_mut().try_for_each(Machine::power_off)?;
    site.machines.iter_mut().try_for_each(Machine::power_on)?;
    site.check("a power cut of all")?;
    site.place_primary(false)?;
    site.survive(0, "a power cut", cut_power)?;
    site.run(AMCHECK)?;
    site.fail_disk()
}

fn convert_both_ways(site: &mut Site<'_>) -> Result<()> {
    let primary = &site.machines[site.roles()?[0]];
    primary.run("dmesg -C; shoal volume update shop_data --mirror-rm")?;
    site.check_rows()?;
    site.wait_released()?;
    primary.run("! dmesg | grep 'I/O error'")?;
    site.run("shoal volume update shop_data --mirror 1T 2>&1 | grep 'free some space'")?;
    site.interrupt_conversion()
}

fn restore(site: &Site<'_>, store: &S3Server) -> Result<()> {
    site.run(&format!(
        r"printf 'AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}\n' | shoal backup store create far {} --endpoint {} --keys-file -",
        S3Server::ACCESS_KEY,
        S3Server::SECRET_KEY,
        S3Server::url("prod"),
        store.endpoint()
    ))?;
    let before = locked(site.acknowledged).len();
    site.run("shoal volume backup shop_data --to far")?;
    site.sql("drop table log")?;
    // The backup may lack the later rows, and no request succeeds without the table.
    site.roles()?;
    locked(site.acknowledged).truncate(before);
    site.run("shoal volume restore shop_data --from far")?;
    site.check("a restore")
}

fn grow_and_move(site: &Site<'_>) -> Result<()> {
    site.change("shoal volume update shop_data --mirror 240M; shoal exec shop_db.1 busybox df -m /var/lib/postgresql/data | grep ' 2[0-9][0-9] '")?;
    let [primary, standby] = site.roles()?;
    let [first, third] = [primary, 3 - primary - standby].map(|it| site.machines[it].name.clone());
    site.change(&format!("shoal node update --availability drain {first}; until shoal service ps shop_db | grep -vw {first} | grep -q Running; do sleep 3; done; shoal node update --availability active {first}"))?;
    ensure!(site.roles()? == [standby, primary]);
    site.machines[standby].run("echo test >/sys/fs/ext4/drbd7800/trigger_fs_error")?;
    until("the problem", TIMEOUT, || {
        site.run("sleep 2; shoal status | grep read-only")
    })?;
    site.change(&format!("shoal volume move shop_data --to {third}"))?;
    ensure!(site.roles()? == [3 - primary - standby, standby]);
    site.machines[3 - primary - standby]
        .run("dumpe2fs -h /dev/drbd7800 | grep 'state: *clean$'")
        .map(drop)
}

fn maintain(site: &mut Site<'_>) -> Result<()> {
    let standby = &site.machines[site.roles()?[1]];
    standby.run("rm -r /var/lib/shoal/volumes/.mirrors/shop_data")?;
    until("a new copy", TIMEOUT, || {
        standby.run("sleep 2; test -e /var/lib/shoal/volumes/.mirrors/shop_data/created")
    })?;
    site.check("a deleted copy")?;
    site.restart_daemons()?;
    site.machines[site.roles()?[0]].reboot()?;
    site.check("a reboot")?;
    site.survive(0, "an uninstallation", |it, fails| {
        let uninstall =
            r#"dpkg -r shoal; test -z "$(losetup -a; drbdsetup show; ip link | grep shoal-mirror)""#;
        it.run(if fails { uninstall } else { "dpkg -i shoal.deb" })
            .map(drop)
    })?;
    site.check_link()
}

fn remove(site: &Site<'_>) -> Result<()> {
    site.run(AMCHECK)?;
    site.run("shoal stack rm --detach=false shop; shoal volume rm shop_data")?;
    site.wait_released()
}

/// Sets up the site, runs `test` under load, checks the database and removes the site.
fn with_site(test: impl FnOnce(&mut Site<'_>) -> Result<()>) -> Result<()> {
    let lan = Lan::new()?;
    let acknowledged = Mutex::default();
    let is_over = AtomicBool::new(false);
    let machines = start_servers(&lan)?;
    install_cluster(&machines, &super::programs())?;
    let mut site = Site {
        lan: &lan,
        machines,
        acknowledged: &acknowledged,
        start: Instant::now(),
    };
    site.run(&format!("shoal address create {ADDRESS}"))?;
    site.deploy()?;
    until("the database", TIMEOUT, || {
        site.sql("create table if not exists log (key uuid primary key default gen_random_uuid())")
    })?;
    // The image's `initdb` does not sync its files.
    site.machines.iter().try_for_each(|it| it.run("sync").map(drop))?;
    let result = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let key = request(&lan.net).unwrap_or_default();
                // The body may be chunked.
                locked(&acknowledged).extend(key.lines().find(|it| it.len() == 36).map(str::to_owned));
                #[expect(clippy::disallowed_methods, reason = "paces a client, and waits for nothing")]
                std::thread::sleep(REQUEST_INTERVAL);
            }
        });
        let result = site
            .wait_for_commits()
            .and_then(|()| test(&mut site))
            .and_then(|()| remove(&site));
        is_over.store(true, Ordering::Relaxed);
        result
    });
    result.with_context(|| {
        site.machines
            .each_ref()
            .map(|it| {
                it.run("journalctl -u shoald -n 30; dmesg | tail -20; cat /proc/drbd")
                    .unwrap_or_else(|error| format!("{error:#}\n{}", it.console()))
            })
            .join("\n")
    })
}

fn locked(keys: &Mutex<Vec<String>>) -> MutexGuard<'_, Vec<String>> {
    keys.lock().unwrap_or_else(PoisonError::into_inner)
}

fn request(net: &Netns) -> Result<String> {
    let stream = net.connect(&format!("{ADDRESS}:80"))?;
    stream.set_read_timeout(Some(Duration::from_secs(8)))?;
    get_over(stream)
}

impl Site<'_> {
    fn run(&self, script: &str) -> Result<String> {
        self.machines[0].run(script)
    }

    fn deploy(&self) -> Result<()> {
        self.run(&format!("shoal stack deploy -c - shop <<'END'{STACK}END"))
            .map(drop)
    }

    fn sql(&self, statement: &str) -> Result<String> {
        self.run(&format!("shoal exec shop_db.1 psql -Atc '{statement}'"))
    }

    fn roles(&self) -> Result<[usize; 2]> {
        mirror_roles(&self.machines)
    }

    fn wait_for_commits(&self) -> Result<()> {
        let count = || locked(self.acknowledged).len();
        let wanted = count() + 3;
        until("new commits", TIMEOUT, || {
            (count() >= wanted).then_some(()).context("none has arrived")
        })
    }

    fn check_rows(&self) -> Result<()> {
        self.wait_for_commits()?;
        let acknowledged = locked(self.acknowledged).clone();
        let rows = until("the rows", TIMEOUT, || self.sql("select key from log"))?;
        let rows = BTreeSet::from_iter(rows.lines());
        ensure!(
            acknowledged.iter().all(|it| rows.contains(it.as_str())),
            "an acknowledged row is lost"
        );
        Ok(())
    }

    #[expect(clippy::print_stdout, reason = "progress output for a long run")]
    fn check(&self, event: &str) -> Result<()> {
        self.roles()
            .and_then(|_| self.check_rows())
            .with_context(|| format!("after {event}"))?;
        println!(
            "{:.0?}: {} rows after {event}",
            self.start.elapsed(),
            locked(self.acknowledged).len()
        );
        Ok(())
    }

    fn change(&self, script: &str) -> Result<()> {
        self.run(script).and_then(|_| self.check(script))
    }

    /// The site must return while the primary (0), the standby (1) or the third machine (2) has the fault.
    fn survive(
        &mut self,
        role: usize,
        fault: &str,
        set: impl Fn(&mut Machine, bool) -> Result<()>,
    ) -> Result<()> {
        let [primary, standby] = self.roles()?;
        let (victim, name) = [
            (primary, "primary"),
            (standby, "standby"),
            (3 - primary - standby, "third machine"),
        ][role];
        let start = Instant::now();
        set(&mut self.machines[victim], true)?;
        self.wait_for_commits()
            .with_context(|| format!("during {fault} of the {name}"))?;
        let outage = start.elapsed();
        set(&mut self.machines[victim], false)?;
        self.check(&format!(
            "{fault} of the {name}, with three commits in {outage:.0?}"
        ))
    }

    /// Moves the primary to the leader, or away from it.
    fn place_primary(&self, on_leader: bool) -> Result<()> {
        let leader =
            self.run("shoal node ls --format '{{.Hostname}} {{.ManagerStatus}}' | sed -n 's/ Leader$//p'")?;
        match (self.machines[self.roles()?[0]].name == leader, on_leader) {
            (false, true) => self.change(&format!("shoal volume move shop_data --to {leader}")),
            (true, false) => self.change("shoal volume move shop_data"),
            _ => Ok(()),
        }
    }

    fn restart_daemons(&self) -> Result<()> {
        let state = || {
            anyhow::Ok((
                self.roles()?,
                until("the database", TIMEOUT, || {
                    self.sql("select pg_postmaster_start_time()")
                })?,
            ))
        };
        let before = state()?;
        for index in before.0 {
            self.machines[index].run("dmesg -C; systemctl restart shoald")?;
            self.check("a daemon's restart")?;
            self.machines[index].run("! dmesg | grep 'conn('")?;
        }
        ensure!(state()? == before);
        Ok(())
    }

    /// DRBD must connect through WireGuard, and no process may use that link.
    fn check_link(&self) -> Result<()> {
        let script = "peer=$(ss -Htn dport 788 or sport 788 | awk 'NR == 1 { print $5 }' | cut -d : -f 1)
            ip route get $peer | grep shoal-mirror; ip -d link show shoal-mirror | grep wireguard
            (echo >/dev/udp/$peer/788) 2>&1 | grep 'not permitted'";
        self.machines[self.roles()?[0]].run(script).map(drop)
    }

    /// Cuts the power of the volume's node while it copies the files into a new mirror.
    fn interrupt_conversion(&mut self) -> Result<()> {
        let node = self
            .machines
            .iter_mut()
            .find(|it| it.run("pgrep -x postgres").is_ok())
            .context("no database")?;
        node.run("shoal volume update shop_data --mirror 160M &>/dev/null &
            until [ -e /var/lib/shoal/volumes/.mirrors/shop_data/mount/staged/base ]; do kill -0 $!; sleep 0.5; done")?;
        node.power_off()?;
        node.power_on()?;
        self.check("a power cut in a conversion")
    }

    /// Detaches the primary's disk, as DRBD does after an I/O error.
    fn fail_disk(&self) -> Result<()> {
        let [primary, standby] = self.roles()?;
        self.machines[primary].run("drbdsetup detach /dev/drbd78* --force")?;
        self.check("a failed disk")?;
        ensure!(self.roles()? == [standby, primary]);
        Ok(())
    }

    fn wait_released(&self) -> Result<()> {
        let script =
            r#"test -z "$(losetup -a; ls /var/lib/shoal/volumes/.mirrors; ip link | grep shoal-mirror)""#;
        self.machines
            .iter()
            .try_for_each(|it| until("the copy's removal", TIMEOUT, || it.run(script).map(drop)))
    }
}
