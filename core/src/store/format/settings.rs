//! The settings that a program may not know, each with the format that shows that it does.
//!
//! A test of `shoal-api` fails until a field that is added to a spec has a row here. A client that states no format is older
//! than the previous release, so the rows of that release's format protect their settings from such a client.

use super::{KEPT_DATA, PREVIOUS_RELEASE};
use crate::{
    model::{AutomationSpec, ClusterSpec, RouteOptions, ServiceSpec, StaleReason, TaskSpec, UserNamespace},
    store::Object,
};

/// A setting that an object uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Setting {
    /// The name by which users know it.
    pub(super) name: &'static str,
    pub(super) format: u32,
}

pub(super) fn of_object(object: &Object) -> Vec<Setting> {
    match object {
        Object::Cluster(cluster) => of_cluster(&cluster.spec),
        Object::Service(service) => of_service(&service.spec),
        Object::Revision(revision) => of_task(&revision.task),
        Object::Stack(stack) => stack.spec.services.values().flat_map(of_service).collect(),
        Object::VolumeOperation(operation) => {
            used(KEPT_DATA, &[("volume undelete", operation.is_undelete())])
        }
        Object::ClusterVolume(volume) => {
            let is_replaced = volume
                .stale
                .iter()
                .any(|copy| copy.reason == StaleReason::Replaced);
            used(KEPT_DATA, &[("volume undelete", is_replaced)])
        }
        _ => Vec::new(),
    }
}

pub(super) fn of_service(spec: &ServiceSpec) -> Vec<Setting> {
    let routes = &spec.routing.routes;
    let has_options = routes
        .iter()
        .any(|route| route.options != RouteOptions::default());
    let has_error_page = routes.iter().any(|route| route.options.error_page.is_some());
    let mut settings = used(
        PREVIOUS_RELEASE,
        &[
            ("error_page", has_error_page),
            ("routes", !routes.is_empty()),
            ("route options", has_options),
            ("canary", spec.routing.canary.is_some()),
            ("publish_from", !spec.routing.publish_from.is_empty()),
            ("automation", spec.automation != AutomationSpec::default()),
        ],
    );
    settings.extend(of_task(&spec.task));
    settings
}

pub(super) fn of_task(task: &TaskSpec) -> Vec<Setting> {
    let users = task.container.user_namespace;
    used(
        PREVIOUS_RELEASE,
        &[
            ("health", task.container.probe.is_some()),
            ("userns_mode: private", users == Some(UserNamespace::Private)),
            ("userns_mode: host", users == Some(UserNamespace::Host)),
        ],
    )
}

fn of_cluster(spec: &ClusterSpec) -> Vec<Setting> {
    let mut settings = used(
        PREVIOUS_RELEASE,
        &[
            ("--default-pids-limit", spec.default_pids_limit.is_some()),
            ("--operator-userns", spec.operator_userns),
        ],
    );
    settings.extend(used(
        KEPT_DATA,
        &[("--trash-period", spec.trash_period.is_some())],
    ));
    settings
}

/// Returns the settings of one format that are in use. Each row has a name, and whether the object uses that setting.
fn used(format: u32, rows: &[(&'static str, bool)]) -> Vec<Setting> {
    let used = rows.iter().filter(|(_, is_used)| *is_used);
    used.map(|(name, _)| Setting { name, format }).collect()
}
