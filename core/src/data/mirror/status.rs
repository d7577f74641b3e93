//! Describes a mirror's state, and what keeps it from failing over.

use super::{PORT, placement::Group, steering::has_failed};
use crate::{
    data::volumes::holds::is_lost,
    model::{CopyState, Handover, Mirror, MirrorCopy, MirrorPhase, NodeId, calendar::format_utc},
    store::StoreView,
};

pub fn host<'a>(view: &'a StoreView, node: &'a NodeId) -> &'a str {
    view.node(node).map_or(node.as_str(), |it| it.name())
}

pub fn describe(view: &StoreView, mirror: &Mirror) -> String {
    trouble(view, mirror)
        .or_else(|| activity(view, mirror))
        .unwrap_or_else(|| "in sync".to_owned())
}

/// Describes a state that lasts until a node returns or a user acts.
pub fn trouble(view: &StoreView, mirror: &Mirror) -> Option<String> {
    let name = |copy: &MirrorCopy| host(view, &copy.node).to_owned();
    let failure = |copy: &MirrorCopy| match (is_lost(view, &copy.node), copy.report.fault.as_str()) {
        (true, _) => Some(format!("node {} is down", name(copy))),
        // Deposing detaches a healthy disk too.
        (_, "") if mirror.is_deposed && copy.node != mirror.primary.node => {
            has_failed(view, copy).then(|| format!("node {} is stepping down", name(copy)))
        }
        (_, "") => has_failed(view, copy).then(|| format!("the disk on node {} has failed", name(copy))),
        (_, fault) => Some(format!("on node {}, {fault}", name(copy))),
    };
    let remedy = |copy: &MirrorCopy| format!("bring it back, or see `shoal volume recover {}`", name(copy));
    if let Some(absent) = mirror
        .copies()
        .find(|it| !mirror.is_confirmed(view.epoch()) && !mirror.attested.contains(&it.node))
    {
        return Some(format!(
            "the cluster was restored, and node {} may have newer data; {}",
            name(absent),
            remedy(absent)
        ));
    }
    if !mirror.error.is_empty() {
        return Some(format!("the conversion has failed: {}", mirror.error));
    }
    // The copy for a move makes progress even if the primary's file system has failed.
    let is_leaving = match mirror.handover {
        Handover::None => {
            mirror.target.is_some() && mirror.primary.report.is_serving && !has_failed(view, &mirror.primary)
        }
        Handover::Stopping => false,
        Handover::Promoting => true,
    };
    if let Some(cause) = failure(&mirror.primary)
        && !is_leaving
    {
        return Some(if has_failed(view, &mirror.primary) {
            format!(
                "{cause}, and the standby cannot take over; {}",
                remedy(&mirror.primary)
            )
        } else {
            cause
        });
    }
    let standby = match &mirror.standby {
        _ if mirror.successor.is_some() || mirror.handover != Handover::None => return None,
        None => return Some("looking for a node that can be its standby".to_owned()),
        Some(it) => it,
    };
    match failure(standby) {
        Some(cause) if mirror.primary.report.state == CopyState::Intact => Some(format!(
            "{cause}, and only that node can confirm that the restarted primary has all writes; {}",
            remedy(standby)
        )),
        // A new standby cannot connect before it has created its files, which is slow on some disks.
        None if standby.report.size == 0 && !mirror.in_sync => None,
        None if !mirror.primary.report.is_connected => Some(format!(
            "connecting {} and {}, whose firewalls must accept UDP port {PORT} and the interface shoal-mirror",
            name(&mirror.primary),
            name(standby)
        )),
        cause => cause,
    }
}

/// Describes work in progress.
pub fn activity(view: &StoreView, mirror: &Mirror) -> Option<String> {
    let report = &mirror.primary.report;
    let standby = host(
        view,
        mirror
            .successor
            .as_ref()
            .or(mirror.standby.as_ref().map(|it| &it.node))?,
    );
    let text = match mirror.phase {
        MirrorPhase::Preparing | MirrorPhase::Emptying => "copying the files".to_owned(),
        MirrorPhase::Filling | MirrorPhase::Leaving | MirrorPhase::Released => {
            "stopping the tasks to copy the last changes".to_owned()
        }
        _ if !report.is_serving && mirror.handover == Handover::None => {
            format!("starting on {}", host(view, &mirror.primary.node))
        }
        _ if !mirror.in_sync || mirror.successor.is_some() => format!("copying to {standby}"),
        _ if mirror.handover != Handover::None || mirror.target.is_some() => {
            format!("handing over to {standby}")
        }
        _ if report.size < mirror.size => "growing".to_owned(),
        MirrorPhase::Active | MirrorPhase::Ended => return None,
    };
    Some(report.progress.map(|it| format!("{text}, {it}%")).unwrap_or(text))
}

/// Describes why the service would not survive the loss of either node, even with both copies in sync.
pub fn failover_obstacle(view: &StoreView, name: &str, mirror: &Mirror) -> Option<String> {
    let managers = Vec::from_iter(view.nodes().filter(|it| it.manager.is_some()));
    let vital = managers
        .iter()
        .find(|it| managers.len() < 3 && mirror.copy_on(&it.id).is_some());
    let vital = vital.map(|it| {
        format!(
            "the managers have no quorum without node {}, so writes would wait for it; use three managers",
            it.name()
        )
    });
    Group::of(view, name)
        .obstacle(&mirror.standby.as_ref()?.node)
        .or(vital)
}

/// Describes the writes that a copy may lack.
pub fn loss(view: &StoreView, mirror: &Mirror, copy: &MirrorCopy) -> String {
    match mirror.synced_until {
        _ if !mirror.is_confirmed(view.epoch()) => {
            "may lack any writes that the other node made alone".to_owned()
        }
        _ if copy.node == mirror.primary.node => {
            "has all writes, unless its disk failed before its restart".to_owned()
        }
        _ if mirror.in_sync => "has all writes".to_owned(),
        Some(time) => format!("lacks the writes since {}", format_utc(time)),
        None => "lacks the latest writes".to_owned(),
    }
}
