//! Finds the settings of a service that cannot work as intended in any cluster.

use super::{Finding, FindingCode};
use crate::model::{
    Addresses, ContainerSpec, NetworkUse, PayloadUse, Preference, ServiceSpec, UpdateOrder,
    constraint::{self, Constraint},
};

pub(crate) fn findings(spec: &ServiceSpec) -> Vec<Finding> {
    let container = &spec.task.container;
    let mut findings = Vec::new();
    let mut add = |code: FindingCode, message: String| findings.push(code.about(&spec.name, message));
    if container.image_digest.is_none() {
        add(
            FindingCode::UnpinnedImage,
            format!(
                "image {} is not pinned by its digest: nodes may run different versions of it",
                container.image
            ),
        );
    }
    for text in &spec.task.placement.constraints {
        if let Err(error) = text.parse::<Constraint>() {
            add(
                FindingCode::Placement,
                format!("no node can satisfy the constraint {text:?}: {error}"),
            );
        }
    }
    for Preference::Spread(label) in &spec.task.placement.preferences {
        if !constraint::is_label(label) {
            add(
                FindingCode::IneffectiveSetting,
                format!(
                    "tasks are spread over node.labels.<name> or engine.labels.<name>, and not over {label:?}"
                ),
            );
        }
    }
    if spec.automation.schedule.is_none()
        && let Some(cron) = spec.labels.get("swarm.cronjob.schedule")
    {
        add(
            FindingCode::Remark,
            format!(
                "only swarm-cronjob reads the labels of {}; a job with `x-shoal: {{schedule: {cron:?}}}` needs no such tool",
                spec.name
            ),
        );
    }
    let is_static = |used: &NetworkUse| used.addresses != Addresses::default();
    if spec.update.order == UpdateOrder::StartFirst && spec.task.networks.iter().any(is_static) {
        add(
            FindingCode::Remark,
            "a static address can be held by only one task: updates stop the old one first, whatever \
             their order"
                .to_owned(),
        );
    }
    for file in container
        .payloads
        .iter()
        .filter(|file| is_unreadable(container, file))
    {
        let message = format!(
            "the user of {} cannot read {} {}, which has owner {}:{} and mode {:04o}; set its `uid` or `mode`",
            spec.name,
            file.kind.name(),
            file.source,
            file.uid,
            file.gid,
            file.mode
        );
        add(FindingCode::UnreadableFile, message);
    }
    findings
}

/// Returns whether the spec shows that the container's user cannot read the file. Only the image has the numbers of names.
fn is_unreadable(container: &ContainerSpec, file: &PayloadUse) -> bool {
    let user = container.user.as_deref().unwrap_or_default();
    let (user, group) = user.split_once(':').unwrap_or((user, ""));
    let may_be = |name: &str, id: u32| {
        name.parse()
            .map_or((name == "root") == (id == 0), |number: u32| number == id)
    };
    let may_have_group = match group {
        // A number that the image does not know gets group 0.
        "" => file.gid != 0 || user.parse::<u32>().is_ok(),
        group => may_be(group, file.gid),
    };
    let is_member = may_have_group || container.groups.iter().any(|group| may_be(group, file.gid));
    let classes = [(0o400, may_be(user, file.uid)), (0o040, is_member), (0o004, true)];
    !user.is_empty()
        && !may_be(user, 0)
        && !classes
            .iter()
            .any(|(bit, applies)| *applies && file.mode & bit != 0)
}
