//! Creates, converts and grows mirrors, after checking everything that could make that fail.

use super::{check_idle, refusal, store, update};
use crate::{
    data::{
        mirror::{
            self, MAX_MIRRORS, SIZES,
            placement::{Group, Probes, check_room},
            status,
        },
        volumes::{self, identity, owners::has_options},
    },
    model::{Bytes, DataId, DataName, Mirror, MirrorPhase, MountSource, NodeId, PROJECT_FOLDER_LABEL},
    request::{
        Request, Response, StackAction, StackSettingChange,
        transaction::{PlanResult, Transaction},
        volume_record::check_capacity,
    },
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// The file system takes up to a tenth of a mirror, and this much for a small one's journal.
const JOURNAL_BYTES: u64 = 16 << 20;

pub(in crate::request) fn deploy(
    tx: &mut Transaction<'_>,
    request: &Request,
    sizes: &BTreeMap<String, u64>,
    probes: &Probes,
    is_development: bool,
) -> PlanResult<Response> {
    let mut response = crate::request::write(tx, request)?;
    let mut probes = probes.clone();
    let Response::Stack { settings, .. } = &mut response else {
        return Ok(response);
    };
    for (name, size) in sizes {
        let (action, detail) = if is_development {
            (
                StackAction::Keep,
                Some("a development cluster uses a plain volume instead".to_owned()),
            )
        } else if !matches!(request, Request::AsUser { .. }) {
            set(tx, name, *size, &mut probes)?
        } else if mirror::of(&tx.view, name)
            .is_some_and(|it| Some(it.size) == size.checked_next_multiple_of(1 << 20))
        {
            (StackAction::Keep, None)
        } else {
            return Err(crate::request::confinement::forbidden(format!(
                "only administrators may create or grow the mirror of volume {name}"
            )));
        };
        settings.push(StackSettingChange {
            subject: format!("{}{name}", crate::request::MIRROR_SUBJECT),
            mirror: Some(name.clone()),
            action,
            details: Vec::from_iter(detail),
        });
    }
    for name in sizes.keys() {
        let obstacle =
            mirror::of(&tx.view, name).and_then(|it| status::failover_obstacle(&tx.view, name, it));
        tx.findings.extend(obstacle.map(|cause| {
            crate::review::FindingCode::Placement
                .about(name, format!("volume {name} cannot fail over: {cause}"))
        }));
    }
    Ok(response)
}

/// Returns what happens, and takes the room that it needs from `probes`.
pub(super) fn set(
    tx: &mut Transaction<'_>,
    name: &str,
    size: u64,
    probes: &mut Probes,
) -> PlanResult<(StackAction, Option<String>)> {
    if !SIZES.contains(&size) {
        return Err(refusal(
            name,
            &format!(
                "expected a size from {} to {}, found {}",
                Bytes(*SIZES.start()),
                Bytes(*SIZES.end()),
                Bytes(size)
            ),
        ));
    }
    let view = tx.view.clone();
    let size = size.next_multiple_of(1 << 20);
    if let Some(old) = mirror::of(&view, name) {
        update(tx, name, |it| grow(&view, it, size, probes))?;
        let detail =
            (old.size != size).then(|| format!("{} -> {}, without a restart", Bytes(old.size), Bytes(size)));
        return Ok((
            if mirror::of(&tx.view, name) == Some(old) {
                StackAction::Keep
            } else {
                StackAction::Update
            },
            detail,
        ));
    }
    check_capacity(&view, name)?;
    let new = create(tx, name, size, probes).map_err(|it| refusal(name, &it))?;
    let hosts =
        Vec::from_iter(new.copies().map(|it| status::host(&view, &it.node))).join(", with a standby on ");
    let restart = if view.nodes().any(|it| volumes::has(&view, it, name)) {
        "; its tasks restart once the files are copied"
    } else {
        ""
    };
    store(tx, name, new);
    Ok((
        StackAction::Create,
        Some(format!("{} on {hosts}{restart}", Bytes(size))),
    ))
}

fn grow(view: &StoreView, mirror: &mut Mirror, size: u64, probes: &mut Probes) -> Result<(), String> {
    if size < mirror.size {
        return Err(format!(
            "it has {} and cannot shrink; use that size, or first convert it back with `shoal volume update --mirror-rm`",
            Bytes(mirror.size)
        ));
    }
    match mirror.phase {
        MirrorPhase::Leaving | MirrorPhase::Released => {
            return Err("it is being converted back; wait for that".to_owned());
        }
        MirrorPhase::Emptying => mirror.phase = MirrorPhase::Active,
        MirrorPhase::Preparing | MirrorPhase::Filling | MirrorPhase::Active | MirrorPhase::Ended => {}
    }
    if size > mirror.size {
        for copy in mirror.copies() {
            reserve(view, &copy.node, size - mirror.size, probes)?;
        }
    }
    (mirror.size, mirror.error) = (size, String::new());
    Ok(())
}

fn reserve(view: &StoreView, node: &NodeId, bytes: u64, probes: &mut Probes) -> Result<(), String> {
    check_room(
        view.node(node).ok_or("one of its nodes was removed")?,
        bytes,
        probes,
    )?;
    probes.entry(node.clone()).and_modify(|it| it.free -= bytes);
    Ok(())
}

fn create(tx: &mut Transaction<'_>, name: &str, size: u64, probes: &mut Probes) -> Result<Mirror, String> {
    let view = &tx.view;
    let group = Group::of(&tx.view, name);
    check_mounts(view, name)?;
    let holders = Vec::from_iter(
        view.nodes()
            .filter(|node| group.names.iter().any(|it| volumes::has(view, node, it))),
    );
    let primary = match (holders.as_slice(), group.mirrors().next()) {
        ([node], _) if identity::is_missing(node, name) => {
            return Err(format!("its data is missing on node {}", node.name()));
        }
        ([node], _) => node.id.clone(),
        ([], Some(other)) => other.primary.node.clone(),
        ([], None) => group.choose((name, size), &[], probes, tx.now)?,
        ([one, two, ..], _) => {
            return Err(format!(
                "a mirror is one volume, but nodes {} and {} each have data of its tasks; remove the other copies",
                one.name(),
                two.name()
            ));
        }
    };
    let record = view.cluster_volume(name);
    record
        .and_then(|it| volumes::holds::describe_loss(view, it))
        .map_or(Ok(()), Err)?;
    check_idle(view, name, &primary)?;
    if let Some(used) = probes
        .get(&primary)
        .and_then(|it| it.used.get(name))
        .filter(|it| **it > size - size / 10 - JOURNAL_BYTES)
    {
        return Err(format!(
            "its files on node {} take {} MiB, which {} cannot hold; choose a larger size",
            status::host(view, &primary),
            used >> 20,
            Bytes(size)
        ));
    }
    reserve(view, &primary, size, probes)?;
    let standby = group
        .choose((name, size), &[&primary], probes, tx.now)
        .map_err(|it| format!("no node can be its standby: {it}"))?;
    reserve(view, &standby, size, probes)?;
    let all = view.cluster_volumes().filter_map(|it| it.mirror.as_ref());
    let taken = BTreeSet::from_iter(
        all.filter(|it| {
            it.phase != MirrorPhase::Ended || it.retired.iter().any(|it| view.node(it).is_some())
        })
        .map(|it| it.number),
    );
    let number = (0..MAX_MIRRORS)
        .find(|it| !taken.contains(it))
        .ok_or(format!("a cluster has at most {MAX_MIRRORS} mirrors"))?;
    let data = view
        .node(&primary)
        .and_then(|it| identity::of(it, name))
        .cloned()
        .unwrap_or_else(|| DataId::mint(tx.ids));
    let mut new = Mirror::new(
        [DataId::mint(tx.ids), data],
        [primary, standby],
        number,
        size,
        view.epoch(),
    );
    // No late proposal for an earlier mirror may match.
    new.generation.number += record
        .and_then(|it| it.mirror.as_ref())
        .map_or(0, |it| it.generation.number);
    Ok(new)
}

fn check_mounts(view: &StoreView, name: &str) -> Result<(), String> {
    let plain = "only a named volume without a driver, options or a template can be mirrored";
    if DataName::parse(name).is_folder()
        || volumes::usage::users(view).any(|it| {
            it.volumes.contains(name)
                && !volumes::raw_names(&it.service.spec.task.container).any(|it| it == name)
        })
    {
        return Err(plain.to_owned());
    }
    for service in view.services() {
        for mount in &service.spec.task.container.mounts {
            let MountSource::Volume {
                name: Some(own),
                driver,
                labels,
                ..
            } = &mount.source
            else {
                continue;
            };
            if own == name && (has_options(driver) || labels.contains_key(PROJECT_FOLDER_LABEL)) {
                return Err(plain.to_owned());
            } else if own == name && service.spec.mode.is_global() {
                return Err(format!(
                    "only one node can mount it, but service {} is global",
                    service.spec.name
                ));
            }
        }
    }
    Ok(())
}
