//! The worker's persistent state: assignments, network tables, latest reports, and logs awaiting deletion.
//!
//! Stored in sled as JSON, with one writer thread. Concurrent writes share one transaction and one sync, and
//! no write is acknowledged before it is durable.

mod writer;

use self::writer::Writer;
use crate::tasks::assignment::{AssignedTask, AssignmentSet, ChangedTasks, Position};
use crate::tasks::task::{Report, pending_failure};
use ipnet::IpNet;
use serde::{Serialize, de::DeserializeOwned};
use shoal_agent_runtime::ContainerId;
use shoal_core::model::{TaskId, WallTime};
use shoal_core::plan::dispatcher::{NetworkTables, TablesDiff};
use shoal_core::request::stored_end_reason;
use shoal_core::store::format::labels::Labelled as _;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use tokio::sync::{mpsc, oneshot};

/// Format version of the database. Later versions are rejected rather than misread.
const VERSION: u32 = 1;
/// The key of a copy of the position. Older releases change only the original, which shows that one of them has run.
const POSITION_COPY: &str = "position_copy";
/// Number of queued writes before senders block.
const QUEUE_CAPACITY: usize = 1024;

/// A failure to read or write the worker's state.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("using {path}")]
    Open {
        path: PathBuf,
        #[source]
        source: sled::Error,
    },
    #[error(
        "{path} has format version {found}, expected at most {VERSION}: it was written by a newer \
         shoald"
    )]
    Newer { path: PathBuf, found: u32 },
    #[error("{path} holds an entry that cannot be read ({tree} {key})")]
    Entry {
        path: PathBuf,
        tree: &'static str,
        key: String,
        #[source]
        source: serde_json::Error,
    },
    #[error("writing the worker's state")]
    Write(#[source] sled::Error),
    #[error("the worker's disk has been closed")]
    Closed,
    #[error("the database in {} has lost its contents", path.display())]
    Emptied { path: PathBuf },
}

impl DiskError {
    /// Returns whether the database's contents are damaged, so that opening it again cannot help.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Entry { .. }
                | Self::Emptied { .. }
                | Self::Open {
                    source: sled::Error::Corruption { .. } | sled::Error::ReportableBug(_),
                    ..
                }
        )
    }
}

/// The state that was read from disk.
#[derive(Debug, Default)]
pub struct StoredState {
    pub set: AssignmentSet,
    /// The network tables, from the same assignment update as `set`.
    pub tables: NetworkTables,
    pub reports: BTreeMap<TaskId, Report>,
    /// When each log's container was removed.
    pub logs: BTreeMap<ContainerId, WallTime>,
    /// The boot ID at the time of the last assignment update.
    pub boot: Option<String>,
    /// Whether an older release stored the last assignment update, before an upgrade or after going back.
    pub follows_older_release: bool,
}

impl StoredState {
    /// Returns the tasks that should run but that the previous daemon was stopping because they had failed.
    /// This daemon finishes stopping them.
    pub(crate) fn failing(&self) -> Vec<TaskId> {
        let stopping = |(id, task): (&TaskId, &AssignedTask)| {
            pending_failure(task, self.reports.get(id)).map(|_why| id.clone())
        };
        self.set.tasks.iter().filter_map(stopping).collect()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Tree {
    Meta,
    Tasks,
    Reports,
    Logs,
    Networks,
    Services,
    Endpoints,
    Nodes,
    Places,
}

const TREES: [&str; 9] = [
    "meta",
    "tasks",
    "reports",
    "logs",
    "networks",
    "services",
    "endpoints",
    "nodes",
    "places",
];

#[derive(Debug)]
struct Op {
    tree: Tree,
    key: String,
    /// `None` removes the key.
    value: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Write {
    ops: Vec<Op>,
    done: Option<oneshot::Sender<Result<(), DiskError>>>,
}

/// A handle to the writer thread. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Disk {
    writes: mpsc::Sender<Write>,
}

impl Disk {
    /// Opens the database and reads all of it, blocking. The writer thread runs until the last handle is
    /// dropped.
    pub fn open(path: &Path) -> Result<(Self, StoredState), DiskError> {
        let fail = |source| DiskError::Open {
            path: path.to_owned(),
            source,
        };
        // A worker that this process has just stopped, as in a rejoin, closes the database in the background.
        shoal_images::reopening::wait_until_released(path);
        let existed = path.join("db").exists();
        let open = writer::open(path).map_err(fail)?;
        // sled silently drops a log that it cannot read.
        if existed && open.trees[Tree::Meta as usize].is_empty() {
            return Err(DiskError::Emptied {
                path: path.to_owned(),
            });
        }
        let stored = read(path, &open.trees)?;
        let writer = Writer::new(path, open);
        let (writes, queue) = mpsc::channel(QUEUE_CAPACITY);
        std::thread::Builder::new()
            .name("worker-disk".to_owned())
            .spawn(move || writer.run(queue))
            .map_err(|source| fail(sled::Error::Io(source)))?;
        Ok((Self { writes }, stored))
    }

    /// Durably stores an applied update and the current boot ID, writing only the changed keys.
    pub async fn put_assignments(
        &self,
        set: &AssignmentSet,
        touched: &ChangedTasks,
        tables: &TablesDiff,
        boot: &str,
    ) -> Result<(), DiskError> {
        let mut ops = vec![
            put(Tree::Meta, "position", &set.at),
            put(Tree::Meta, POSITION_COPY, &set.at),
            put(Tree::Meta, "boot", &boot),
        ];
        for id in &touched.put {
            if let Some(mut task) = set.tasks.get(id).cloned() {
                task.encode_labels();
                ops.push(put(Tree::Tasks, id.as_str(), &task));
            }
        }
        ops.extend(touched.removed.iter().map(|id| remove(Tree::Tasks, id.as_str())));
        if let Some(pools) = &tables.pools {
            ops.push(put(Tree::Meta, "pools", pools));
            ops.push(put_or_remove(
                Tree::Meta,
                "data_path_port",
                tables.data_path_port.as_ref(),
            ));
        }
        let networks = tables.networks.iter();
        ops.extend(networks.map(|(id, value)| put_or_remove(Tree::Networks, id.as_str(), value.as_ref())));
        let services = tables.services.iter();
        ops.extend(services.map(|(id, value)| put_or_remove(Tree::Services, id.as_str(), value.as_ref())));
        let endpoints = tables.endpoints.iter();
        ops.extend(endpoints.map(|(id, value)| put_or_remove(Tree::Endpoints, id.as_str(), value.as_ref())));
        let nodes = tables.nodes.iter();
        ops.extend(nodes.map(|(id, value)| put_or_remove(Tree::Nodes, id.as_str(), value.as_ref())));
        let places = tables.places.iter();
        ops.extend(places.map(|(id, value)| put_or_remove(Tree::Places, id.as_str(), value.as_ref())));
        self.write(ops).await
    }

    /// Durably stores a report.
    pub async fn put_report(&self, task: &TaskId, report: &Report) -> Result<(), DiskError> {
        self.write(vec![put(Tree::Reports, task.as_str(), report)]).await
    }

    /// Stores a report without waiting, on a best-effort basis. If it is lost, a restarted daemon infers the
    /// task's state from the assignment and the container.
    pub fn put_report_lazily(&self, task: &TaskId, report: &Report) {
        let note = Write {
            ops: vec![put(Tree::Reports, task.as_str(), report)],
            done: None,
        };
        // If the queue is full, the report is dropped.
        drop(self.writes.try_send(note));
    }

    /// Removes a task's report and starts the retention period of its containers' logs.
    pub async fn retire(
        &self,
        task: &TaskId,
        containers: &[ContainerId],
        at: WallTime,
    ) -> Result<(), DiskError> {
        let mut ops = vec![remove(Tree::Reports, task.as_str())];
        ops.extend(containers.iter().map(|id| put(Tree::Logs, id.as_str(), &at)));
        self.write(ops).await
    }

    /// Starts the retention period of these containers' logs.
    pub async fn retire_logs(&self, containers: &[ContainerId], at: WallTime) -> Result<(), DiskError> {
        let ops = containers.iter().map(|id| put(Tree::Logs, id.as_str(), &at));
        self.write(ops.collect()).await
    }

    /// Removes the records of deleted logs.
    pub async fn remove_logs(&self, containers: &[ContainerId]) -> Result<(), DiskError> {
        let ops = containers
            .iter()
            .map(|id| remove(Tree::Logs, id.as_str()))
            .collect();
        self.write(ops).await
    }

    async fn write(&self, ops: Vec<Op>) -> Result<(), DiskError> {
        let (done, result) = oneshot::channel();
        let write = Write {
            ops,
            done: Some(done),
        };
        self.writes.send(write).await.or(Err(DiskError::Closed))?;
        result.await.or(Err(DiskError::Closed))?
    }
}

fn put(tree: Tree, key: &str, value: &impl Serialize) -> Op {
    Op {
        tree,
        key: key.to_owned(),
        // Serialization cannot fail: all map keys in these types are strings.
        value: serde_json::to_vec(value).ok(),
    }
}

fn put_or_remove(tree: Tree, key: &str, value: Option<&impl Serialize>) -> Op {
    match value {
        Some(value) => put(tree, key, value),
        None => remove(tree, key),
    }
}

fn remove(tree: Tree, key: &str) -> Op {
    Op {
        tree,
        key: key.to_owned(),
        value: None,
    }
}

fn read(path: &Path, trees: &[sled::Tree]) -> Result<StoredState, DiskError> {
    let fail = |source| DiskError::Open {
        path: path.to_owned(),
        source,
    };
    let [
        meta,
        tasks,
        reports,
        logs,
        networks,
        services,
        endpoints,
        nodes,
        places,
    ] = trees
    else {
        return Ok(StoredState::default());
    };
    let found: u32 = read_one(path, meta, "version")?.unwrap_or(VERSION);
    if found > VERSION {
        return Err(DiskError::Newer {
            path: path.to_owned(),
            found,
        });
    }
    if meta.is_empty() {
        meta.insert("version", VERSION.to_string().as_bytes())
            .map_err(fail)?;
        meta.flush().map_err(fail)?;
    }
    let at: Position = read_one(path, meta, "position")?.unwrap_or_default();
    let mut tasks: BTreeMap<TaskId, AssignedTask> = read_all(path, tasks, "tasks")?;
    tasks.values_mut().for_each(AssignedTask::decode_labels);
    let mut reports: BTreeMap<TaskId, Report> = read_all(path, reports, "reports")?;
    for report in reports.values_mut().filter(|report| report.reason.is_none()) {
        report.reason = stored_end_reason(report.state, &report.message, report.error.as_deref());
    }
    Ok(StoredState {
        follows_older_release: read_one::<Position>(path, meta, POSITION_COPY)?.unwrap_or_default() != at,
        set: AssignmentSet { at, tasks },
        tables: NetworkTables {
            pools: read_one::<Vec<IpNet>>(path, meta, "pools")?.unwrap_or_default(),
            data_path_port: read_one(path, meta, "data_path_port")?,
            networks: read_all(path, networks, "networks")?,
            services: read_all(path, services, "services")?,
            endpoints: read_all(path, endpoints, "endpoints")?,
            nodes: read_all(path, nodes, "nodes")?,
            places: read_all(path, places, "places")?,
        },
        reports,
        logs: read_all(path, logs, "logs")?,
        boot: read_one(path, meta, "boot")?,
    })
}

fn read_one<T: DeserializeOwned>(path: &Path, tree: &sled::Tree, key: &str) -> Result<Option<T>, DiskError> {
    let value = tree.get(key).map_err(|source| DiskError::Open {
        path: path.to_owned(),
        source,
    })?;
    value.map(|value| parse(path, "meta", key, &value)).transpose()
}

fn read_all<K: std::str::FromStr + Ord, T: DeserializeOwned>(
    path: &Path,
    tree: &sled::Tree,
    name: &'static str,
) -> Result<BTreeMap<K, T>, DiskError> {
    let mut out = BTreeMap::new();
    for entry in tree {
        let (key, value) = entry.map_err(|source| DiskError::Open {
            path: path.to_owned(),
            source,
        })?;
        let key = String::from_utf8_lossy(&key).into_owned();
        // A key that is not an ID was not written by this format version, so ignore it.
        if let Ok(id) = key.parse() {
            out.insert(id, parse(path, name, &key, &value)?);
        }
    }
    Ok(out)
}

fn parse<T: DeserializeOwned>(
    path: &Path,
    tree: &'static str,
    key: &str,
    value: &[u8],
) -> Result<T, DiskError> {
    serde_json::from_slice(value).map_err(|source| DiskError::Entry {
        path: path.to_owned(),
        tree,
        key: key.to_owned(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::network::{NET, TablesBuilder, node};
    use crate::{
        tasks::{assignment::AssignmentUpdate, name::container_of, task::Origin},
        testing::assigned,
    };
    use shoal_core::model::Slot;

    #[tokio::test]
    async fn acknowledged_writes_survive_reopening() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, stored) = Disk::open(dir.path()).unwrap();
        assert!(stored.set.tasks.is_empty() && stored.boot.is_none());
        let mut set = AssignmentSet::default();
        let at = Position { epoch: 2, index: 9 };
        let tasks = vec![assigned(1), assigned(2)];
        let mut sketch = TablesBuilder::new();
        sketch.service(1, "web", &[NET], &["www"]);
        sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
        let tables = crate::network::full_diff(&sketch.tables());
        let full = AssignmentUpdate::Full {
            at,
            tasks,
            tables: TablesDiff::default(),
        };
        let touched = set.apply(full).unwrap();
        disk.put_assignments(&set, &touched, &tables, "boot-1")
            .await
            .unwrap();
        let gone = sketch.change(|sketch| sketch.remove_endpoint(1));
        disk.put_assignments(&set, &ChangedTasks::default(), &gone, "boot-1")
            .await
            .unwrap();
        let report = Report::new(&Origin::Fresh);
        let container = container_of(&assigned(2).id, 0).unwrap();
        disk.put_report(&assigned(1).id, &report).await.unwrap();
        disk.put_report(&assigned(2).id, &report).await.unwrap();
        disk.retire(&assigned(2).id, std::slice::from_ref(&container), WallTime(5))
            .await
            .unwrap();
        drop(disk);
        let (_disk, stored) = Disk::open(dir.path()).unwrap();
        assert_eq!(stored.set, set);
        assert_eq!(stored.tables, sketch.tables());
        assert_eq!(stored.reports, BTreeMap::from([(assigned(1).id, report)]));
        assert_eq!(stored.logs, BTreeMap::from([(container, WallTime(5))]));
        assert_eq!(stored.boot.as_deref(), Some("boot-1"));
        assert!(!stored.follows_older_release);
    }

    #[tokio::test]
    async fn an_update_by_an_older_release_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, stored) = Disk::open(dir.path()).unwrap();
        assert!(!stored.follows_older_release);
        let position = put(Tree::Meta, "position", &Position { epoch: 0, index: 9 });
        disk.write(vec![position]).await.unwrap();
        drop(disk);
        assert!(Disk::open(dir.path()).unwrap().1.follows_older_release);
    }
}
