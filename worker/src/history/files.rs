//! The files of the services' histories. All I/O here blocks.
//!
//! `<state>/services/<service id>/` has the timeline's entries as JSON lines, and for each container a link
//! `<service name>.<slot>.<container id>` to the directory of its log. The links are the index, and give log collectors the
//! service's name. A link that dangles stands for a deleted log, until a sweep folds it into the file `deleted`.
//! `<state>/stacks/<stack>/<service name>.<service id>` links to that directory, so that a name finds the logs of removed services.

use super::entries::Entry;
use super::retention::{LogRetention, Piece, surplus};
use crate::clock::to_wall;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::name::{container_of, task_of};
use shoal_agent_runtime::{ContainerId, log_files};
use shoal_api::v1;
use shoal_core::model::{ServiceId, Slot, WallTime};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The files of entries, oldest first. The last is rotated at `MAX_ENTRY_BYTES`, which is about 10,000 entries.
const ENTRY_FILES: [&str; 2] = ["timeline.1", "timeline"];
const MAX_ENTRY_BYTES: u64 = 2 << 20;

/// Like `log_files::DELETED_MARKER`, for entries.
const DELETED_ENTRIES: &str = "timeline.deleted";

/// One more than a timeline shows, so that a manager can tell that there are more.
const MAX_ENTRIES: usize = 1001;

/// Maximum number of services that are remembered although they have no log here, such as removed containers.
const MAX_IDLE_SERVICES: usize = 2500;

/// The files of a task's log that only its own rotation deletes.
const PROTECTED_FILES: u32 = 2;

#[derive(Debug)]
pub(super) struct HistoryFiles {
    services: PathBuf,
    logs: PathBuf,
    stacks: PathBuf,
    retention: LogRetention,
}

struct Link {
    path: PathBuf,
    slot: Slot,
    container: ContainerId,
}

impl HistoryFiles {
    pub(super) fn new(state_dir: &Path, retention: LogRetention) -> Self {
        Self {
            services: state_dir.join("services"),
            logs: state_dir.join("logs"),
            stacks: state_dir.join("stacks"),
            retention,
        }
    }

    pub(super) fn append(&self, service: &ServiceId, entry: &Entry) -> io::Result<()> {
        let dir = self.create_dir(service)?;
        let [old, current] = ENTRY_FILES.map(|name| dir.join(name));
        if current.metadata().is_ok_and(|file| file.len() > MAX_ENTRY_BYTES) {
            if let Some(time) = modified(&old) {
                raise_marker(&dir.join(DELETED_ENTRIES), time)?;
            }
            fs::rename(&current, old)?;
        }
        // The line feed comes first, to end a line that a power cut has torn.
        let line = [b"\n".to_vec(), serde_json::to_vec(entry)?].concat();
        File::options()
            .create(true)
            .append(true)
            .open(current)?
            .write_all(&line)
    }

    pub(super) fn link(&self, task: &AssignedTask, container: &ContainerId) -> io::Result<()> {
        let slot = match &task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node.to_string(),
        };
        let name = format!("{:.100}.{slot}.{container}", task.service_name);
        let target = Path::new("../../logs").join(container.as_str());
        if !self.logs.join(container.as_str()).exists() {
            return Ok(());
        }
        ensure_link(&target, &self.create_dir(&task.service)?.join(name))?;
        // The names of one-off runs are reused, so they must not find the logs of earlier runs.
        let (Some(stack), None) = (self.stack_dir(&task.stack_name), &task.service_lifecycle.run_of) else {
            return Ok(());
        };
        fs::create_dir_all(&stack)?;
        let target = Path::new("../../services").join(task.service.as_str());
        ensure_link(
            &target,
            &stack.join(format!("{}.{}", task.service_name, task.service)),
        )
    }

    /// Returns `None` for a text that is not the name of a stack.
    fn stack_dir(&self, stack: &str) -> Option<PathBuf> {
        (!stack.is_empty() && !stack.starts_with('.') && !stack.contains('/'))
            .then(|| self.stacks.join(stack))
    }

    /// Returns the services that a request asks for by id or by name. The latter have their names.
    fn requested(&self, request: &v1::NodeHistoryRequest) -> BTreeMap<ServiceId, String> {
        let ids = request.services.iter().filter_map(|id| id.parse().ok());
        let mut services = BTreeMap::from_iter(ids.map(|id| (id, String::new())));
        for wanted in &request.names {
            let parse = |link: PathBuf| {
                let (name, id) = link.file_name()?.to_str()?.rsplit_once('.')?;
                let id: ServiceId = id.parse().ok()?;
                (wanted.service.is_empty() || wanted.service == name).then(|| (id, name.to_owned()))
            };
            services.extend(
                self.stack_dir(&wanted.stack)
                    .iter()
                    .flat_map(|dir| children(dir))
                    .filter_map(parse),
            );
        }
        services
    }

    pub(super) fn read(
        &self,
        request: &v1::NodeHistoryRequest,
        current: &BTreeSet<ContainerId>,
    ) -> v1::NodeHistoryResponse {
        let range = request.since.unwrap_or(i64::MIN)..=request.until.unwrap_or(i64::MAX);
        let mut response = v1::NodeHistoryResponse::default();
        let mut deleted = Vec::new();
        for (service, name) in self.requested(request) {
            let dir = self.services.join(service.as_str());
            if !request.logs {
                deleted.push(modified(&dir.join(DELETED_ENTRIES)));
                let entries = read_entries(&dir).filter(|entry| range.contains(&entry.wall.0));
                response
                    .entries
                    .extend(entries.map(|entry| entry.into_wire(&service)));
                response.entries.sort_by_key(|entry| entry.wall);
                response
                    .entries
                    .drain(..response.entries.len().saturating_sub(MAX_ENTRIES));
                continue;
            }
            deleted.push(modified(&dir.join(log_files::DELETED_MARKER)));
            for link in links(&dir).into_values() {
                deleted.push(link.deleted_until());
                let kept = link.kept(current).filter(|log| log.last_write >= *range.start());
                response.logs.extend(kept.map(|log| v1::KeptLog {
                    service_name: name.clone(),
                    ..log
                }));
            }
        }
        let deleted = deleted.into_iter().flatten().max().map(|time| to_wall(time).0);
        response.deleted_until = deleted.filter(|time| time >= range.start());
        response
    }

    /// Applies the retention, and returns those of the `removed` containers that have no log any more.
    pub(super) fn prune(&self, removed: &BTreeMap<ContainerId, WallTime>, now: WallTime) -> Vec<ContainerId> {
        let mut owners = BTreeMap::new();
        for dir in children(&self.services) {
            owners.extend(links(&dir).into_keys().map(|container| (container, dir.clone())));
        }
        let mut pieces = Vec::new();
        for container in children(&self.logs).filter_map(|dir| dir.file_name()?.to_str()?.parse().ok()) {
            let owner = owners.get(&container);
            pieces.extend(self.pieces(&container, owner, removed.contains_key(&container)));
        }
        for piece in surplus(
            pieces,
            self.retention.budget(&self.logs),
            self.retention.max_age,
            now,
        ) {
            if let Err(error) = self.delete(&piece) {
                tracing::warn!(container = %piece.container, %error, "cannot delete an old log");
            }
        }
        self.sweep_services(now);
        let is_gone = |container: &&ContainerId| !self.logs.join(container.as_str()).exists();
        removed.keys().filter(is_gone).cloned().collect()
    }

    /// Returns the parts of a log that may be deleted, and always the whole of a former task's.
    fn pieces(&self, container: &ContainerId, owner: Option<&PathBuf>, is_removed: bool) -> Vec<Piece> {
        let dir = self.logs.join(container.as_str());
        let files = Vec::from_iter(generations(&dir, container));
        let piece = |bytes, time, is_whole| Piece {
            owner: owner.cloned(),
            container: container.clone(),
            last_write: to_wall(time),
            bytes,
            is_whole,
        };
        let (newest, rotated) = files.split_at(files.len().min(PROTECTED_FILES as usize));
        let mut pieces = Vec::from_iter(rotated.iter().map(|(_, bytes, time)| piece(*bytes, *time, false)));
        if is_removed {
            let time = newest.first().map(|(.., time)| *time).or_else(|| modified(&dir));
            let bytes = newest.iter().map(|(_, bytes, _)| bytes).sum();
            pieces.push(piece(bytes, time.unwrap_or(UNIX_EPOCH), true));
        }
        pieces
    }

    fn delete(&self, piece: &Piece) -> io::Result<()> {
        let dir = self.logs.join(piece.container.as_str());
        if !piece.is_whole {
            // A rotation may have renamed the files since they were measured.
            let oldest = generations(&dir, &piece.container)
                .skip(PROTECTED_FILES as usize)
                .last();
            return oldest.map_or(Ok(()), |(path, ..)| log_files::delete_oldest(&dir, &path));
        }
        fs::remove_dir_all(dir)?;
        let time = UNIX_EPOCH + piece.last_write.since(WallTime(0));
        let marker = piece
            .owner
            .as_ref()
            .map(|owner| owner.join(log_files::DELETED_MARKER));
        marker.map_or(Ok(()), |marker| raise_marker(&marker, time))
    }

    /// Removes dangling links, and forgets the services that have had neither a log nor an entry for the retention period.
    fn sweep_services(&self, now: WallTime) {
        let mut idle = Vec::new();
        for dir in children(&self.services) {
            let mut has_log = false;
            for link in children(&dir).filter(|path| path.is_symlink()) {
                if link.exists() {
                    has_log = true;
                } else if let Some(time) = modified(&link) {
                    // The next sweep repeats what fails.
                    drop(
                        raise_marker(&dir.join(log_files::DELETED_MARKER), time)
                            .and_then(|()| fs::remove_file(link)),
                    );
                }
            }
            idle.extend((!has_log).then(|| (modified(&dir).max(modified(&dir.join(ENTRY_FILES[1]))), dir)));
        }
        idle.sort();
        for (rank, (time, dir)) in idle.into_iter().rev().enumerate() {
            let age = time.map_or(Duration::MAX, |time| now.since(to_wall(time)));
            if rank >= MAX_IDLE_SERVICES || age > self.retention.max_age {
                drop(fs::remove_dir_all(dir));
            }
        }
        for stack in children(&self.stacks) {
            children(&stack)
                .filter(|link| !link.exists())
                .for_each(|link| drop(fs::remove_file(link)));
            // This fails while it has a link.
            drop(fs::remove_dir(stack));
        }
    }

    fn create_dir(&self, service: &ServiceId) -> io::Result<PathBuf> {
        let dir = self.services.join(service.as_str());
        fs::create_dir_all(&dir).map(|()| dir)
    }
}

impl Link {
    /// Returns up to which time lines are missing. Of a log that a user has pruned, only the start is known.
    fn deleted_until(&self) -> Option<SystemTime> {
        if self.path.exists() {
            modified(&self.path.join(log_files::DELETED_MARKER))
        } else {
            modified(&self.path)
        }
    }

    /// Describes the log, unless it is empty or one of the `current` containers'.
    fn kept(&self, current: &BTreeSet<ContainerId>) -> Option<v1::KeptLog> {
        if current.contains(&self.container) {
            return None;
        }
        let (task, _) = task_of(&self.container)?;
        let (.., last_write) = generations(&self.path, &self.container).next()?;
        let is_replaced = || {
            current
                .iter()
                .any(|other| task_of(other).is_some_and(|(id, _)| id == task))
        };
        let is_only_run = container_of(&task, 0).as_ref() == Some(&self.container) && !is_replaced();
        Some(v1::KeptLog {
            id: if is_only_run {
                task.to_string()
            } else {
                self.container.to_string()
            },
            slot: Some(self.slot.clone().into()),
            // The clock of files is coarser than that of lines.
            last_write: to_wall(last_write + Duration::from_secs(1)).0,
            service_name: String::new(),
        })
    }
}

/// Returns the links in a service's directory. A container that was renamed has several.
fn links(dir: &Path) -> BTreeMap<ContainerId, Link> {
    let parse = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.to_owned();
        let [container, slot, _] = Vec::from_iter(name.rsplitn(3, '.'))[..] else {
            return None;
        };
        let slot = slot
            .parse()
            .map(Slot::Replica)
            .or_else(|_| slot.parse().map(Slot::Node))
            .ok()?;
        let container: ContainerId = container.parse().ok()?;
        Some((
            container.clone(),
            Link {
                path,
                slot,
                container,
            },
        ))
    };
    children(dir).filter_map(parse).collect()
}

/// Returns a service's entries without repetitions. It skips damaged lines.
fn read_entries(dir: &Path) -> impl Iterator<Item = Entry> {
    let bytes = ENTRY_FILES
        .map(|name| fs::read(dir.join(name)).unwrap_or_default())
        .concat();
    let lines = bytes.split(|byte| *byte == b'\n');
    let entries: Vec<Entry> = lines
        .filter_map(|line| serde_json::from_slice(line).ok())
        .collect();
    let mut seen = BTreeSet::new();
    entries
        .into_iter()
        .filter(move |entry| entry.identity().is_none_or(|identity| seen.insert(identity)))
}

/// Returns the path, size and last write of each file of a log, newest first.
fn generations(dir: &Path, container: &ContainerId) -> impl Iterator<Item = (PathBuf, u64, SystemTime)> {
    let current = log_files::file(Path::new(""), container.as_str(), 0);
    let describe = |path: PathBuf| {
        let suffix = path.file_name()?.to_str()?.strip_prefix(current.to_str()?)?;
        let generation: u32 = suffix.strip_prefix('.').unwrap_or("0").parse().ok()?;
        let file = path.metadata().ok()?;
        Some((generation, (path, file.len(), file.modified().ok()?)))
    };
    // A rotation moves a gap through the numbers.
    BTreeMap::from_iter(children(dir).filter_map(describe)).into_values()
}

fn ensure_link(target: &Path, link: &Path) -> io::Result<()> {
    if link.is_symlink() {
        Ok(())
    } else {
        std::os::unix::fs::symlink(target, link)
    }
}

fn children(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

/// Returns the modification time of a file, or of a link itself.
fn modified(path: &Path) -> Option<SystemTime> {
    path.symlink_metadata().ok()?.modified().ok()
}

fn raise_marker(marker: &Path, time: SystemTime) -> io::Result<()> {
    let time = modified(marker).map_or(time, |known| known.max(time));
    File::create(marker)?.set_modified(time)
}
