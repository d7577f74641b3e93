//! Limits an operator's calls to a node. The node trusts the manager that forwards them, so they are checked here.

use super::CallScope;
use shoal_api::{
    audit::decode,
    convert::{Details, status},
    forward::FORWARD_PORT_PATH,
    v1::{self, ErrorCode, image_build_request::Request as Build, image_import_request::Request as Import},
};
use shoal_core::{
    model::{built_stack, is_project_image, project_stack},
    request::confinement,
    store::{StoreView, user_scope},
};
use tonic::Status;

/// Checks the first message of a call, which names its task, image or volume.
pub(super) fn check(scope: &CallScope, view: &StoreView, path: &str, message: &[u8]) -> Result<(), Status> {
    let is_own = |image: &str| {
        scope
            .rights()
            .zip(project_stack(image))
            .is_some_and(|(rights, stack)| rights.has_stack(stack))
    };
    let is_allowed = match path {
        FORWARD_PORT_PATH => {
            match decode::<v1::ForwardedData>(message).and_then(|it| view.task(&it.task.parse().ok()?)) {
                Some(task) => return scope.check_task_access(view, task),
                None => false,
            }
        }
        "/shoal.v1.Local/ImageImport" => decode::<v1::ImageImportRequest>(message).is_some_and(
            |it| matches!(it.request, Some(Import::Options(options)) if is_own(&options.reference)),
        ),
        "/shoal.v1.Local/ImageBuild" => {
            match decode::<v1::ImageBuildRequest>(message).and_then(|it| it.request) {
                Some(Build::Options(it))
                    if !it.stack.is_empty()
                        && scope.rights().is_some_and(|rights| rights.has_stack(&it.stack)) =>
                {
                    it.references
                        .iter()
                        .all(|name| built_stack(name) == Some(&it.stack))
                }
                _ => false,
            }
        }
        "/shoal.v1.Local/ImageResolve" => decode::<v1::ImageResolveRequest>(message)
            .zip(scope.rights())
            .is_some_and(|(it, rights)| {
                is_own(&it.reference)
                    || (!is_project_image(&it.reference)
                        && confinement::check_image(view, rights, &it.reference).is_ok())
            }),
        "/shoal.v1.Local/ProjectFilesFetch" => {
            decode::<v1::ProjectFilesFetchRequest>(message).is_some_and(|it| is_project_image(&it.image))
        }
        "/shoal.v1.Local/ProjectVolumeInspect" => decode::<v1::ProjectVolumeInspectRequest>(message)
            .zip(scope.rights())
            .is_some_and(|(it, rights)| user_scope::volume_filter(view, rights)(&it.name)),
        _ => false,
    };
    let stacks = scope
        .rights()
        .map(|rights| rights.stacks.join(", "))
        .unwrap_or_default();
    let message =
        format!("on a node, you can use only the tasks, builds and project files of your stacks ({stacks})");
    is_allowed
        .then_some(())
        .ok_or_else(|| status(Details::new(ErrorCode::Forbidden, message)))
}
