//! A random operator restarts, moves, deletes and undeletes a named volume, an image's `VOLUME` and a volume that replicas share.
//!
//! Each acknowledged record must be in its volume, as seen by every replica, or in a deleted volume that can be brought back. Only
//! `volume rm --now` and the end of the trash's period may end that. A round's disks have room, so nothing is evicted.

use super::{
    checks::RECOVERY_TIMEOUT,
    pick, report, run_on_testbed,
    steps::Role,
    testbed::{NODES, PROJECT, Testbed},
};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use shoal_tests::{Dice, text, until};
use std::collections::BTreeMap;

const STEPS: usize = 12;

/// A place in which a service keeps records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Store {
    service: &'static str,
    replicas: usize,
    volume: &'static str,
}

const NAMED: Store = Store {
    service: "shop_db",
    replicas: 1,
    volume: "shop_tables",
};
const ANONYMOUS: Store = Store {
    service: "shop_cache",
    replicas: 1,
    volume: "shop_cache.1.anonymous.data-3a6eb0",
};
const SHARED: Store = Store {
    service: "shop_web",
    replicas: 2,
    volume: "shop_uploads",
};
const STORES: [Store; 3] = [NAMED, ANONYMOUS, SHARED];

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Restart,
    StopAndStart,
    Release,
    RollBack,
    Drain,
    Expire,
    Move,
    Down,
    DownWithVolumes,
    DownAndPrune,
    Remove,
    RemoveNow,
    Undelete,
}

const WEIGHTED: [Step; 15] = [
    Step::Restart,
    Step::StopAndStart,
    Step::Release,
    Step::RollBack,
    Step::Drain,
    Step::Expire,
    Step::Move,
    Step::Down,
    Step::DownWithVolumes,
    Step::DownAndPrune,
    Step::Remove,
    Step::RemoveNow,
    Step::Undelete,
    Step::Undelete,
    Step::Undelete,
];

/// The steps of seed 0, which `make test` runs.
const SHORT_ROUND: [(Step, Store); 4] = [
    (Step::Restart, ANONYMOUS),
    (Step::DownWithVolumes, NAMED),
    (Step::RemoveNow, SHARED),
    (Step::Move, ANONYMOUS),
];

/// A deleted volume that must be in the trash.
#[derive(Debug)]
struct Deleted {
    store: Store,
    node: String,
    records: String,
}

struct Deleter<'a> {
    testbed: &'a Testbed,
    dice: Dice,
    version: usize,
    written: usize,
    /// The content of each store's file of records.
    records: BTreeMap<Store, String>,
    /// The deleted volumes, by their ids.
    trash: BTreeMap<String, Deleted>,
}

#[test]
fn every_record_is_in_its_volume_or_can_be_brought_back() -> Result<()> {
    run_seed(0)
}

pub(super) fn run_seed(seed: u64) -> Result<()> {
    let mut dice = Dice::new(seed);
    let steps = match seed {
        0 => SHORT_ROUND.to_vec(),
        _ => Vec::from_iter((0..STEPS).map(|_| (pick(&mut dice, &WEIGHTED), pick(&mut dice, &STORES)))),
    };
    run_on_testbed("deletions", seed, |testbed| run_round(testbed, dice, &steps))
}

fn run_round(testbed: &Testbed, dice: Dice, steps: &[(Step, Store)]) -> Result<()> {
    let mut operator = Deleter {
        testbed,
        dice,
        version: 0,
        written: 0,
        records: BTreeMap::new(),
        trash: BTreeMap::new(),
    };
    operator.up()?;
    operator.check().context("the first deploy")?;
    for (step, store) in steps {
        let name = format!("{step:?} of {}", store.service);
        testbed.note(&format!("# {name}"));
        operator
            .perform(*step, *store)
            .and_then(|()| operator.check())
            .context(name.clone())?;
        report(&format!("{name}: ok"));
    }
    for id in Vec::from_iter(operator.trash.keys().cloned()) {
        operator
            .undelete(&id)
            .and_then(|()| operator.check())
            .context("the final undeletes")?;
    }
    Ok(())
}

impl Deleter<'_> {
    fn perform(&mut self, step: Step, store: Store) -> Result<()> {
        let Store {
            service,
            replicas,
            volume,
            ..
        } = store;
        match step {
            Step::Restart => self.must(&format!("service update -q --force {service}")),
            Step::StopAndStart => {
                self.must(&format!("service scale {service}=0"))?;
                self.must(&format!("service scale {service}={replicas}"))
            }
            Step::Release => {
                self.version += 1;
                self.up()
            }
            Step::RollBack => {
                self.must(&format!(
                    "service update -q --env-add STEP={} {service}",
                    self.written
                ))?;
                self.must(&format!("service rollback -q {service}"))
            }
            Step::Drain => {
                let node = self.node_of(volume)?;
                self.must(&format!("node update --availability drain {node}"))?;
                self.must(&format!("node update --availability active {node}"))
            }
            Step::Expire => self.expire(),
            Step::Move => self.move_volume(volume),
            Step::Down => self.delete(&[ANONYMOUS], |this| this.must("stack rm --detach=false shop")),
            Step::DownWithVolumes => self.delete(&STORES, |this| {
                this.must(&format!("down -c {PROJECT}/compose.yaml --volumes --force"))
            }),
            Step::DownAndPrune => self.delete(&STORES, |this| {
                this.must("stack rm --detach=false shop")?;
                NODES
                    .iter()
                    .try_for_each(|node| this.must(&format!("volume --node {node} prune --all --force")))
            }),
            Step::Remove => self.delete(&[store], |this| this.remove(store, "").map(drop)),
            Step::RemoveNow => {
                // An anonymous volume goes with its service, so only its deleted copies are left to remove.
                if store == ANONYMOUS {
                    self.delete(&[store], |this| this.remove(store, "").map(drop))?;
                    let (id, node) = self
                        .trash
                        .iter()
                        .find(|(_, old)| old.store == store)
                        .map(|(id, old)| (id.clone(), old.node.clone()))
                        .context("no deleted volume")?;
                    self.trash.remove(&id);
                    return self.must(&format!("volume --node {node} rm --now {id}"));
                }
                let node = self.remove(store, "--now")?;
                self.records.remove(&store);
                self.trash.retain(|_, old| old.store != store || old.node != node);
                self.up()
            }
            Step::Undelete => {
                let ids = Vec::from_iter(self.trash.keys().cloned());
                let index = self.dice.roll(ids.len().max(1));
                ids.get(index).map_or(Ok(()), |id| self.undelete(id))
            }
        }
    }

    fn up(&self) -> Result<()> {
        let service = |replicas: usize, mounts: &[&str]| {
            let deploy = json!({"replicas": replicas, "update_config": {"monitor": "1ms"}});
            json!({"build": "image", "image": "shop-app", "command": ["sleep", "100000"], "stop_signal": "SIGKILL", "volumes": mounts, "deploy": deploy})
        };
        let file = json!({
            "name": "shop",
            "services": {"db": service(1, &["tables:/data"]), "cache": service(1, &[]), "web": service(2, &["uploads:/data"])},
            "volumes": {"tables": {}, "uploads": {}},
        });
        let client = &self.testbed.client;
        client.write_file(format!("{PROJECT}/compose.yaml"), file.to_string())?;
        client.write_file(
            format!("{PROJECT}/image/Dockerfile"),
            "FROM busybox:1\nCOPY version /\nVOLUME /data\n",
        )?;
        client.write_file(format!("{PROJECT}/image/version"), self.version.to_string())?;
        self.must(&format!("up --build -c {PROJECT}/compose.yaml"))
    }

    /// Shortens the trash's period until the trash is empty. Volumes in use must stay.
    fn expire(&mut self) -> Result<()> {
        self.must("cluster update --trash-period 1s")?;
        until("the trash to be empty", RECOVERY_TIMEOUT, || {
            let rows = self.testbed.list("volume ls --deleted")?;
            ensure!(rows.is_empty(), "{rows:?}");
            Ok(())
        })?;
        self.trash.clear();
        self.must("cluster update --trash-period 168h")
    }

    fn move_volume(&self, volume: &str) -> Result<()> {
        let old = self.node_of(volume)?;
        self.must(&format!("volume move {volume}"))?;
        until("the old copy to be set aside", RECOVERY_TIMEOUT, || {
            let names = self.testbed.list(&format!("volume --node {old} ls"))?;
            ensure!(names.iter().all(|row| text(row, "Name") != volume), "{names:?}");
            Ok(())
        })
    }

    /// Removes a store's service and its volume. Returns the node that had the volume.
    fn remove(&self, store: Store, flags: &str) -> Result<String> {
        let node = self.node_of(store.volume)?;
        self.must(&format!("service rm --detach=false {}", store.service))?;
        if store != ANONYMOUS {
            self.must(&format!("volume --node {node} rm {flags} {}", store.volume))?;
        }
        Ok(node)
    }

    /// Runs commands that delete these stores, and deploys again. The new volumes are empty.
    fn delete(&mut self, stores: &[Store], commands: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        commands(self)?;
        stores.iter().try_for_each(|store| self.expect_in_trash(*store))?;
        self.up()
    }

    fn undelete(&mut self, id: &str) -> Result<()> {
        self.must(&format!("volume undelete {id}"))?;
        let old = self.trash.remove(id).context("no such deleted volume")?;
        self.expect_in_trash(old.store)?;
        self.records.insert(old.store, old.records);
        Ok(())
    }

    /// Waits until the trash has a new volume for the store's present records.
    fn expect_in_trash(&mut self, store: Store) -> Result<()> {
        let row = until("the volume to be in the trash", RECOVERY_TIMEOUT, || {
            let mut rows = self.testbed.list("volume ls --deleted")?;
            rows.retain(|row| {
                text(row, "Name") == store.volume && !self.trash.contains_key(&text(row, "ID"))
            });
            rows.pop()
                .with_context(|| format!("the records of {} cannot be brought back", store.service))
        })?;
        let deleted = Deleted {
            store,
            node: text(&row, "Node"),
            records: self.records.remove(&store).unwrap_or_default(),
        };
        self.trash.insert(text(&row, "ID"), deleted);
        Ok(())
    }

    /// Compares each replica's records and the trash with the model, and adds a record through each replica.
    fn check(&mut self) -> Result<()> {
        for store in STORES {
            for slot in 1..=store.replicas {
                let task = format!("{}.{slot}", store.service);
                let exec = |script: &str| {
                    self.testbed
                        .client
                        .shoal(&["--context", "admin", "exec", &task, "sh", "-c", script])
                };
                let found = until("a task", RECOVERY_TIMEOUT, || {
                    exec("cat /data/records 2>/dev/null; true")
                })?;
                let expected = self.records.entry(store).or_default();
                ensure!(
                    found == *expected,
                    "expected the records {expected:?} in {task}, found {found:?}"
                );
                self.written += 1;
                exec(&format!("printf {}, >>/data/records", self.written))?;
                *expected += &format!("{},", self.written);
            }
        }
        let listed = Vec::from_iter(
            self.testbed
                .list("volume ls --deleted")?
                .iter()
                .map(|row| text(row, "ID")),
        );
        let lost = self.trash.iter().find(|(id, _)| !listed.contains(id));
        ensure!(lost.is_none(), "the trash has lost {lost:?}");
        Ok(())
    }

    fn node_of(&self, volume: &str) -> Result<String> {
        until("the volume to be reported", RECOVERY_TIMEOUT, || {
            let mut rows = self.testbed.list("volume ls --cluster")?;
            rows.retain(|row| text(row, "Name") == volume && text(row, "Status") == "available");
            ensure!(rows.len() == 1, "expected one volume {volume}, found {rows:?}");
            Ok(text(&rows[0], "Node"))
        })
    }

    fn must(&self, line: &str) -> Result<()> {
        let outcome = self.testbed.run(Role::Admin, line)?;
        ensure!(outcome.has_succeeded, "shoal {line}: {}", outcome.stderr);
        Ok(())
    }
}
