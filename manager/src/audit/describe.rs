//! Describes a call's caller, objects and changes.
//!
//! Only the fields that are named here or in an RPC's `audit` option are recorded. Environment values, contents and the
//! arguments of commands may be secret and are left out.

use crate::access::Peer;
use shoal_api::{
    audit::{decode, object_names},
    identity::{Principal, client_name, key_digest},
    v1::{self, AuditRecord, StackAction, exec_request},
};
use shoal_core::{
    differences,
    model::{NodeId, NodeSpec, ServiceSpec, Slot, UserRights, is_project_image},
    resolve,
    store::StoreView,
};

/// The calls whose response `add_response` reads.
pub(super) const DESCRIBED_RESPONSES: [&str; 4] = [
    "Control/DeployStack",
    "Control/RollbackStack",
    "Users/CreateToken",
    "Users/Login",
];

/// Maximum length of a text, which lets a full page of records fit one message.
const MAX_TEXT_BYTES: usize = 1000;

pub(super) fn caller(view: &StoreView, peer: &Peer) -> String {
    match peer {
        Peer::Anonymous => "-".to_owned(),
        Peer::Socket { uid } => format!("socket:{}", uid.map(|uid| uid.to_string()).unwrap_or_default()),
        Peer::Certified { identity, .. } => match &identity.party {
            Principal::Admin { name, .. } => name.clone(),
            Principal::Node { id, .. } => format!("node:{}", node_name(view, id)),
        },
    }
}

pub(super) fn node_name(view: &StoreView, id: &NodeId) -> String {
    view.node(id).map_or(id.as_str(), |node| node.name()).to_owned()
}

pub(super) fn objects(view: &StoreView, path: &str, message: &[u8]) -> String {
    let names = object_names(path, message)
        .into_iter()
        .map(|text| name_of_id(view, text).unwrap_or_else(|| text.to_owned()));
    sanitize(&Vec::from_iter(names).join(" "))
}

/// Summarises the change that a request asks for.
pub(super) fn request(view: &StoreView, call: &str, message: &[u8]) -> Option<String> {
    let word = |is_set: bool, word: &str| is_set.then(|| word.to_owned());
    match call {
        "Control/CreateService" => Some(format!(
            "image: {}",
            decode::<v1::CreateServiceRequest>(message)?
                .spec?
                .task?
                .container?
                .image
        )),
        "Control/UpdateService" => service_changes(view, decode(message)?),
        "Control/ScaleServices" => {
            let counts = decode::<v1::ScaleServicesRequest>(message)?
                .scales
                .into_iter()
                .map(|it| it.replicas.to_string());
            Some(format!("replicas: {}", Vec::from_iter(counts).join(", ")))
        }
        "Control/DeployStack" => word(decode::<v1::DeployStackRequest>(message)?.plan, "plan only"),
        "Control/RollbackStack" => word(decode::<v1::RollbackStackRequest>(message)?.plan, "plan only"),
        "Automation/Rebalance" => word(decode::<v1::RebalanceRequest>(message)?.plan, "plan only"),
        "Control/PauseUpdate" => word(decode::<v1::PauseUpdateRequest>(message)?.resume, "resume"),
        "Automation/ChangeJob" => {
            Some(format!("{:?}", decode::<v1::ChangeJobRequest>(message)?.action()).to_lowercase())
        }
        "Control/UpdateNode" => {
            let spec = NodeSpec::try_from(decode::<v1::UpdateNodeRequest>(message)?.spec?).ok()?;
            Some(format!("{:?}, {:?}", spec.role, spec.availability).to_lowercase())
        }
        "Users/SetUser" => Some(
            UserRights::try_from(decode::<v1::SetUserRequest>(message)?.rights?)
                .ok()?
                .to_string(),
        ),
        "Ca/IssueAdmin" => certificate(view, &decode(message)?),
        "Users/RevokeCertificate" => {
            revoked(view, &decode::<v1::RevokeCertificateRequest>(message)?.reference)
        }
        "Local/ForwardPort" => Some(format!("port {}", decode::<v1::ForwardedData>(message)?.port)),
        "Exec/Run" | "Local/ContainerExec" => match decode::<v1::ExecRequest>(message)?.request? {
            // A mistyped command line may have its arguments or a variable in the first word.
            exec_request::Request::Start(start) => start
                .options?
                .command
                .first()?
                .split([' ', '='])
                .next()
                .map(str::to_owned),
            _ => None,
        },
        _ => None,
    }
}

pub(super) fn add_response(record: &mut AuditRecord, message: &[u8]) {
    if record.call.starts_with("Users/") {
        let issued: v1::IssuedToken = decode(message).unwrap_or_default();
        record.details = format!("issued {:.12}", issued.id);
        if record.call == "Users/Login" {
            record.user = issued.user;
        }
    } else if record.details.is_empty() {
        let changes = decode::<v1::DeployStackResponse>(message)
            .unwrap_or_default()
            .changes;
        let lines = changes.iter().filter_map(|change| match change.action() {
            StackAction::Create => Some(format!("{} (created)", change.service)),
            StackAction::Remove => Some(format!("{} (removed)", change.service)),
            StackAction::Update => Some(format!("{} ({})", change.service, change.details.join(", "))),
            StackAction::Keep | StackAction::Unspecified => None,
        });
        record.details = sanitize(&Vec::from_iter(lines).join(", "));
    }
}

/// Shortens a text, and cuts it at a token that was passed in place of a name.
pub(super) fn sanitize(text: &str) -> String {
    let end = text
        .find("SHOAL-")
        .map_or(usize::MAX, |start| start + "SHOAL-".len());
    match text.split_at(text.floor_char_boundary(end.min(MAX_TEXT_BYTES))) {
        (all, "") => all.to_owned(),
        (start, _) => format!("{start}…"),
    }
}

fn certificate(view: &StoreView, request: &v1::IssueAdminRequest) -> Option<String> {
    let role = view
        .user(&client_name(&request.name))
        .map_or("new admin", |user| user.rights.role.name());
    Some(format!(
        "{role}, certificate {:.12}",
        hex::encode(key_digest(&request.csr).ok()?)
    ))
}

fn revoked(view: &StoreView, prefix: &str) -> Option<String> {
    view.users().find_map(|user| {
        let credential = user.credentials.iter().find(|it| it.id().starts_with(prefix))?;
        Some(format!("{} of {}", credential.kind.name(), user.name))
    })
}

fn service_changes(view: &StoreView, request: v1::UpdateServiceRequest) -> Option<String> {
    let old = &resolve::service(view, &request.reference).ok()?.spec;
    let mut new = ServiceSpec::try_from(request.spec?).ok()?;
    // The leader has not resolved the image yet.
    new.task
        .container
        .image_digest
        .clone_from(&old.task.container.image_digest);
    let mut lines = differences::between_specs(old, &new);
    lines.extend(request.force.then(|| "forced".to_owned()));
    Some(lines.join(", "))
}

fn name_of_id(view: &StoreView, id: &str) -> Option<String> {
    if is_project_image(id) {
        return Some("(project files)".to_owned());
    }
    let service = view
        .service(&id.parse().ok()?)
        .map(|service| service.spec.name.clone());
    let task = || {
        let task = view.task(&id.parse().ok()?)?;
        let slot = match &task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(node) => node_name(view, node),
        };
        Some(format!("{}.{slot}", view.service(&task.service)?.spec.name))
    };
    service
        .or_else(task)
        .or_else(|| Some(view.stack(&id.parse().ok()?)?.spec.name.clone()))
        .or_else(|| Some(view.network(&id.parse().ok()?)?.spec.name.clone()))
        .or_else(|| Some(view.payload(&id.parse().ok()?)?.spec.name.clone()))
        .or_else(|| Some(view.node(&id.parse().ok()?)?.name().to_owned()))
}
