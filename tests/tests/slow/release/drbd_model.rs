//! Takes the same steps with real DRBD and with the simulator's model of it, and compares their states and writes.

use anyhow::{Context, Result, bail, ensure};
use shoal_core::data::mirror::protocol::{Action, Device, Disk, Link};
use shoal_sim::DrbdModel;
use shoal_tests::{Lan, Machine, until};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(90);

/// Each scenario continues the one before it. The last one shows that DRBD alone would serve old data.
const SCENARIOS: [(&str, &str); 7] = [
    ("a second primary", "activate 0, write 0, activate 1"),
    ("a lost standby", "cut 1, continue 0, write 0, heal 1, resynced 1"),
    (
        "a deposed primary",
        "cut 1, disconnect 1, activate 1, write 1, disconnect 0, detach 0, down 0, heal 1, attach 0, discard 0, connect 1",
    ),
    (
        "a handover, and a failed disk",
        "demote 1, activate 0, detach 0, write 0, disconnect 1, activate 1, write 1, disconnect 0, down 0, attach 0, discard 0, connect 1",
    ),
    (
        "a rebooted primary",
        "write 1, power-cut 1, attach 1, connect 1, activate 1, write 1",
    ),
    (
        "a rebooted primary that was alone",
        "disconnect 0, continue 1, write 1, power-cut 1, attach 1, activate 1, write 1, connect 0, connect 1",
    ),
    (
        "a stale standby",
        "detach 0, write 1, disconnect 0, attach 0, activate 0, stale 0",
    ),
];

/// `write` puts a number into the first block, and `answer` lets the fence handlers succeed while a condition holds.
const FUNCTIONS: &str = r#"
admin() { drbdadm -c /root/drbd.conf "$@" trial; }
write() { echo $1 | dd of=/dev/drbd7800 bs=4096 conv=sync oflag=direct,dsync; }
answer() { while "$@"; do for it in questions/*; do [ ! -e $it ] || echo 7 >$it; done; sleep 0.1; done; }
loops() { modprobe drbd; losetup /dev/loop50 || { losetup /dev/loop50 image; losetup /dev/loop51 metadata; }; }
"#;

struct Comparison {
    machines: [Machine; 2],
    model: DrbdModel,
    is_cut: bool,
}

#[test]
fn the_model_agrees_with_drbd() -> Result<()> {
    let lan = Lan::new()?;
    let mut both = Comparison {
        machines: [Machine::start(&lan, "one", 11)?, Machine::start(&lan, "two", 12)?],
        model: DrbdModel::default(),
        is_cut: false,
    };
    both.create()?;
    for (name, steps) in SCENARIOS {
        for step in steps.split(", ") {
            let (verb, at) = step.split_once(' ').context("no side")?;
            both.take(verb, at.parse()?)
                .and_then(|()| both.compare())
                .with_context(|| format!("{name}: {step}"))?;
        }
    }
    Ok(())
}

impl Comparison {
    fn run(&self, at: usize, script: &str) -> Result<String> {
        self.machines[at].run(&format!("{FUNCTIONS}{script}"))
    }

    fn create(&mut self) -> Result<()> {
        let [one, two] = self.machines.each_ref().map(|it| it.address.clone());
        let values = [
            ("NAME", "trial"),
            ("MINOR", "7800"),
            ("IMAGE", "/dev/loop50"),
            ("METADATA", "/dev/loop51"),
            ("ONE", &one),
            ("TWO", &two),
            ("DIR", "/root"),
        ];
        let config = values.iter().fold(
            include_str!("../../../../worker/drbd/src/resource.conf").to_owned(),
            |text, (key, value)| text.replace(&format!("@{key}@"), value),
        );
        let handler = include_str!("../../../../worker/drbd/src/fence.sh");
        for at in [0, 1] {
            self.machines[at].wait_booted()?;
            self.run(
                at,
                &format!("cat >drbd.conf <<'END'\n{config}END\ncat >fence.sh <<'END'\n{handler}END"),
            )?;
            self.run(
                at,
                "mkdir questions; truncate -s 8M image metadata; loops; admin create-md --force; sync",
            )?;
            self.take("attach", at)?;
            self.take("connect", at)?;
        }
        self.run(
            0,
            "drbdsetup wait-connect 7800; admin new-current-uuid --clear-bitmap",
        )?;
        self.compare()
    }

    fn take(&mut self, verb: &str, at: usize) -> Result<()> {
        let (action, script) = match verb {
            "attach" => (
                Action::Attach,
                "loops; admin new-resource; admin new-minor; admin attach",
            ),
            "connect" => (Action::Connect, "admin connect"),
            "discard" => {
                self.model.discard(at);
                (Action::Connect, "admin connect --discard-my-data")
            }
            "disconnect" => (Action::Disconnect, "admin disconnect --force"),
            "activate" => (Action::Activate, "admin primary & answer kill -0 $!"),
            "continue" => (Action::Continue, "answer grep -q ' s-' /proc/drbd"),
            "resynced" => (Action::ForgetResync, "rm resynced"),
            "demote" => (Action::Demote, "admin secondary"),
            "detach" => (Action::Detach, "drbdsetup detach 7800 --force"),
            // The write that has waited must fail.
            "down" => (
                Action::Down,
                "write 0 & drbdsetup resume-io 7800; if wait $!; then exit 1; fi; rm -f questions/*; udevadm settle; admin down",
            ),
            _ => return self.disturb(verb, at),
        };
        self.model.execute(at, action).map_err(anyhow::Error::msg)?;
        self.run(at, script).map(drop)
    }

    fn disturb(&mut self, verb: &str, at: usize) -> Result<()> {
        match verb {
            "cut" | "heal" => {
                self.is_cut = verb == "cut";
                self.model.lose_link();
                let change = if self.is_cut { "add" } else { "del" };
                let peer = &self.machines[1 - at].address;
                self.run(at, &format!("ip route {change} blackhole {peer}"))?;
            }
            "power-cut" => {
                self.model.power_cut(at);
                self.machines[at].power_off()?;
                self.machines[at].power_on()?;
                self.machines[at].wait_booted()?;
            }
            "write" | "stale" => {
                let last = self
                    .model
                    .acknowledged
                    .last()
                    .map(u64::to_string)
                    .unwrap_or_default();
                let found = self.run(
                    at,
                    r"dd if=/dev/drbd7800 bs=4096 count=1 iflag=direct | tr -d '\0'",
                )?;
                ensure!(
                    [found == last, self.model.write(at).is_ok()] == [verb == "write"; 2],
                    "read {found} after write {last}"
                );
                self.run(at, &format!("write {}", self.model.acknowledged.len()))?;
            }
            _ => bail!("unknown step"),
        }
        Ok(())
    }

    fn compare(&mut self) -> Result<()> {
        if !self.is_cut {
            // One call begins a resynchronisation, and the next completes it.
            self.model.synchronise();
            self.model.synchronise();
        }
        until("DRBD to reach the model's state", TIMEOUT, || {
            for at in [0, 1] {
                let status =
                    shoal_drbd::parse_status(&self.machines[at].run("cat /proc/drbd || true")?, 7800);
                // No rule reads the state of an absent peer's disk.
                let found = status.map(|it| it.device).map(|it| Device {
                    peer: if it.link < Link::Syncing {
                        Disk::Unknown
                    } else {
                        it.peer
                    },
                    ..it
                });
                let expected = self.model.device(at);
                ensure!(
                    found == expected,
                    "side {at}: expected {expected:?}, found {found:?}"
                );
            }
            Ok(())
        })
    }
}
