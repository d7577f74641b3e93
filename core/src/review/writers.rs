//! Finds the data that a request gives a second writer: another service, another replica, or the overlap of an update.
//!
//! Many programs can share their files, so that is a warning. A database server cannot, so it is a loss once a node has recognised one.

use super::{Finding, FindingCode, Transition, data::is_system, renames};
use crate::{
    data::volumes::{self, anonymous, databases, is_node_local, replicas, writers::writable_mounts},
    model::{DataName, Mode, Mount, MountSource, Service, StartCondition, UpdateOrder},
    request,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// A service's writable mount of some data.
#[derive(Clone, Copy)]
struct Writer<'a> {
    service: &'a Service,
    mount: &'a Mount,
}

impl Writer<'_> {
    fn is_run(&self) -> bool {
        self.service.spec.lifecycle.run_of.is_some()
    }
}

type WritersByData<'a> = BTreeMap<&'a str, Vec<Writer<'a>>>;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let mut findings = Vec::from_iter(change.written().filter_map(|service| untied(change, service)));
    let touched = change
        .written()
        .flat_map(|service| writers_in(change.after, service).map(|(data, _)| data));
    let touched = BTreeSet::from_iter(touched);
    if !touched.is_empty() {
        let [before, after] = [change.before, change.after].map(|view| writers_of(view, &touched));
        for (data, writers) in &after {
            let old = before.get(data).map_or(&[][..], Vec::as_slice);
            findings.extend(of_data(change, data, old, writers));
        }
    }
    // A likely rename has more specific advice, but must not lower the level.
    for rename in renames::findings(change) {
        match findings
            .iter_mut()
            .find(|finding| finding.subject == rename.subject)
        {
            Some(finding) => finding.message = rename.message,
            None => findings.push(rename),
        }
    }
    findings
}

fn of_data(change: &Transition<'_>, data: &str, old: &[Writer<'_>], new: &[Writer<'_>]) -> Option<Finding> {
    let subject = format!("{} {data}", volumes::noun(data));
    let folder = databases::folder(change.before, data);
    let reaches_database =
        |writer: &&Writer<'_>| folder.is_some_and(|folder| databases::reaches(writer.mount, folder));
    let [old_servers, new_servers] =
        [old, new].map(|all| Vec::from_iter(all.iter().filter(reaches_database).copied()));
    if let Some(cause) = describe_growth(change, data, (&old_servers, &new_servers), true) {
        let message = format!(
            "{subject} holds the files of a database server, which two writers can corrupt, and {cause}"
        );
        return Some(FindingCode::DatabaseShared.about(data, message));
    }
    // A folder with code or settings is commonly mounted writable by several services.
    if DataName::parse(data).is_folder() {
        return None;
    }
    let [old, new] =
        [old, new].map(|all| Vec::from_iter(all.iter().copied().filter(|writer| !writer.is_run())));
    let cause = describe_growth(change, data, (&old, &new), false)?;
    Some(FindingCode::SecondWriter.about(
        data,
        format!("{subject} gets a second writer, which suits plain files but no database: {cause}"),
    ))
}

/// Describes how the data gets a second writer, or any further one if it holds a database.
fn describe_growth(
    change: &Transition<'_>,
    data: &str,
    (old, new): (&[Writer<'_>], &[Writer<'_>]),
    is_database: bool,
) -> Option<String> {
    let before = concurrency(change.before, old);
    let has_grown = concurrency(change.after, new) > before.max(1) && (is_database || before < 2);
    let previous = |writer: &Writer<'_>| old.iter().find(|other| other.service.id == writer.service.id);
    if has_grown {
        let multiplied = new.iter().find(|writer| {
            replicas_on_copy(change.after, writer)
                > previous(writer).map_or(1, |old| replicas_on_copy(change.before, old))
        });
        if let Some(writer) = multiplied {
            return Some(format!(
                "the replicas of {} share it; for separate copies, put {{{{.Task.Slot}}}} in its name",
                writer.service.spec.name
            ));
        }
        // A file that creates a volume for two of its services says what it wants.
        let exists = DataName::parse(data).exists(change.before);
        let added = new
            .iter()
            .find(|writer| previous(writer).is_none())
            .or(new.first())?;
        let other = new.iter().find(|other| can_meet(change.after, added, other));
        if let (true, Some(other)) = (exists, other) {
            let [run, server] = if added.is_run() {
                [added, other]
            } else {
                [other, added]
            };
            if run.is_run() {
                return Some(describe_run(run, server, previous(run).is_none()));
            }
            let name = &added.service.spec.name;
            return Some(format!(
                "{name} and {} both write to it; mount it read-only where that is enough",
                other.service.spec.name
            ));
        }
    }
    let overlapping = new.iter().find(|writer| {
        let is_updated = previous(writer).is_some_and(|old| old.service.revision != writer.service.revision);
        let is_new = previous(writer).is_none_or(|old| !overlaps_in_updates(old.service));
        overlaps_in_updates(writer.service)
            && if is_database {
                is_new || is_updated
            } else {
                is_new && before < 2
            }
    })?;
    Some(format!(
        "an update of {} starts a new task while the old one still writes to it; use `order: stop-first` and no canary",
        overlapping.service.spec.name
    ))
}

fn describe_run(run: &Writer<'_>, server: &Writer<'_>, is_new: bool) -> String {
    let [run, server] = [run, server].map(|writer| &writer.service.spec.name);
    if is_new {
        format!(
            "the run starts a second server beside {server}; give it another command, or stop {server} first"
        )
    } else {
        format!("{server} starts beside the run {run}; end that with `shoal service rm {run}`")
    }
}

/// Returns the highest number of tasks that write to the same files at once, apart from updates.
fn concurrency(view: &StoreView, writers: &[Writer<'_>]) -> u32 {
    let with_others = |writer: &Writer<'_>| {
        let others = writers.iter().filter(|other| can_meet(view, writer, other));
        others
            .chain([writer])
            .map(|writer| replicas_on_copy(view, writer))
            .fold(0, u32::saturating_add)
    };
    writers.iter().map(with_others).max().unwrap_or(0)
}

/// Returns the number of the service's replicas that write to one copy.
fn replicas_on_copy(view: &StoreView, writer: &Writer<'_>) -> u32 {
    let service = writer.service;
    let tasks = match service.spec.mode {
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => completions.min(concurrent),
        _ => replicas::max_tasks(service),
    };
    let is_private = matches!(&writer.mount.source, MountSource::Volume { subpath: Some(path), .. } if path.contains("{{"));
    if is_private || replicas::forbids_meeting(service) {
        return tasks.min(1);
    }
    if replicas::shared_volume(view, service, &service.spec.task).is_some() {
        return tasks;
    }
    let nodes = u32::try_from(view.node_count()).unwrap_or(u32::MAX);
    tasks.div_ceil(nodes.max(1))
}

/// Returns whether the tasks of two services can write to the same files at the same time.
fn can_meet(view: &StoreView, one: &Writer<'_>, other: &Writer<'_>) -> bool {
    let follows = |later: &Service, earlier: &Service| {
        let mut awaited = later.spec.depends_on.iter();
        awaited.any(|it| it.service == earlier.spec.name && it.condition == StartCondition::Completed)
    };
    let [first, second] = [one, other].map(|writer| databases::subpath(writer.mount));
    // A run is brief, so it meets only the services that are started. Their start is reviewed too.
    let takes_turns =
        (one.is_run() && other.service.is_stopped()) || (other.is_run() && one.service.is_stopped());
    one.service.id != other.service.id
        && !takes_turns
        && !follows(one.service, other.service)
        && !follows(other.service, one.service)
        && (first.starts_with(second) || second.starts_with(first))
        && view.nodes().any(|node| {
            [one, other]
                .iter()
                .all(|writer| volumes::is_allowed(node, &writer.service.spec.task))
        })
}

fn overlaps_in_updates(service: &Service) -> bool {
    let spec = &service.spec;
    !spec.mode.is_job() && (spec.update.order == UpdateOrder::StartFirst || spec.routing.canary.is_some())
}

fn writers_of<'a>(view: &'a StoreView, wanted: &BTreeSet<&str>) -> WritersByData<'a> {
    let mut by_data = WritersByData::new();
    let mut all = Vec::from_iter(
        view.services()
            .flat_map(|service| writers_in(view, service))
            .filter(|(data, _)| wanted.contains(data)),
    );
    all.sort_by_key(|(_, writer)| &writer.service.spec.name);
    for (data, writer) in all {
        by_data.entry(data).or_default().push(writer);
    }
    by_data
}

/// Returns the service's writable mounts of data on a node's disk. A user starts a container or a one-off tool on purpose.
fn writers_in<'a>(
    view: &StoreView,
    service: &'a Service,
) -> impl Iterator<Item = (&'a str, Writer<'a>)> + use<'a> {
    let spec = &service.spec;
    let is_server = || request::is_active_run(view, service) && databases::starts_server(view, service);
    let counts = spec.own.is_none()
        && (spec.lifecycle.run_of.is_none() || is_server())
        && spec.lifecycle.hook_of.is_none()
        && service.removal.is_none();
    writable_mounts(&spec.task.container).filter_map(move |(data, mount)| {
        let (name, is_local) = match &mount.source {
            MountSource::Volume {
                name: Some(name),
                driver,
                ..
            } => (name.as_str(), is_node_local(driver)),
            _ => (data, !is_system(data)),
        };
        (counts && is_local && !name.contains("{{") && replicas::max_tasks(service) > 0)
            .then_some((name, Writer { service, mount }))
    })
}

/// Warns if a second replica ends the protection of the first one's anonymous volume.
fn untied(change: &Transition<'_>, service: &Service) -> Option<Finding> {
    let old = change.before.service(&service.id)?;
    if !anonymous::is_single(old)
        || anonymous::is_single(service)
        || service.spec.task.container.keeps_files()
    {
        return None;
    }
    let volume = anonymous::of_service(change.after, service).pop_first()?;
    let message = format!(
        "with several replicas, {} no longer waits for its anonymous volume {volume}, which is not backed up either; mount a \
         named volume there if its files matter",
        service.spec.name
    );
    Some(FindingCode::NotBackedUp.about(volume, message))
}
