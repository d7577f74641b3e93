//! Describes a call's caller, objects and changes.
//!
//! Only the fields that are named here or in an RPC's `audit` option are recorded. Environment values, contents and the
//! arguments of commands may be secret and are left out.

mod settings;

use crate::access::Peer;
use shoal_api::{
    audit::{decode, object_names, recorded_fields},
    identity::{Principal, client_name, key_digest},
    v1::{self, AuditRecord, StackAction, exec_request},
};
use shoal_core::{
    model::{NodeId, Slot, UserRights, is_project_image},
    report::differences,
    store::{StoreView, resolve},
};
use std::{collections::BTreeMap, time::Duration};

/// The calls whose response `add_response` reads.
pub(super) const DESCRIBED_RESPONSES: [&str; 4] = [
    "Control/DeployStack",
    "Control/RollbackStack",
    "Users/CreateToken",
    "Users/Login",
];

/// Maximum length of a text, which lets a full page of records fit one message.
const MAX_TEXT_BYTES: usize = 1000;

/// Maximum number of records for one deploy, so that a few large deploys cannot rotate the log away.
const MAX_DEPLOY_RECORDS: usize = 32;

/// Maximum number of services whose new size a record has.
const MAX_SCALED_SERVICES: usize = 32;

/// A part of the description of a deploy.
#[derive(Debug, Default)]
pub(super) struct Passage {
    pub(super) text: String,
    /// The changes of each service whose description begins in the text.
    pub(super) services: BTreeMap<String, String>,
}

/// Returns whether the call's record needs its first message.
pub(crate) fn reads_request(path: &str) -> bool {
    ["/UpdateCluster", "/GetCluster", "JoinToken", "/RotateRoot"]
        .iter()
        .any(|it| path.ends_with(it))
        || recorded_fields(path).is_some_and(|fields| !fields.is_empty())
}

/// Returns whether a call that can read a secret leaves it out.
pub(super) fn is_plain_read(call: &str, message: &[u8]) -> bool {
    call == "Control/GetCluster" && decode(message).is_some_and(|it: v1::GetClusterRequest| it.omit_tokens)
}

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

/// Returns the Git commit of a deploy.
pub(super) fn commit(call: &str, message: &[u8]) -> Option<String> {
    if call != "Control/DeployStack" {
        return None;
    }
    let request: v1::DeployStackRequest = decode(message)?;
    Some(sanitize(&format!("{:.80}", request.commit)))
}

/// Returns whether the request is a dry run.
pub(super) fn is_plan(call: &str, message: &[u8]) -> bool {
    match call {
        "Control/DeployStack" => decode(message).is_some_and(|request: v1::DeployStackRequest| request.plan),
        "Control/RollbackStack" => {
            decode(message).is_some_and(|request: v1::RollbackStackRequest| request.plan)
        }
        "Control/UpdateService" => {
            decode(message).is_some_and(|request: v1::UpdateServiceRequest| request.plan)
        }
        "Automation/Rebalance" => decode(message).is_some_and(|request: v1::RebalanceRequest| request.plan),
        _ => false,
    }
}

/// Returns the number of replicas that a request gives each service.
pub(super) fn scaled_services(view: &StoreView, call: &str, message: &[u8]) -> BTreeMap<String, String> {
    if call != "Control/ScaleServices" {
        return BTreeMap::new();
    }
    let request: v1::ScaleServicesRequest = decode(message).unwrap_or_default();
    let scales = request.scales.into_iter().take(MAX_SCALED_SERVICES).map(|scale| {
        let name = name_of_id(view, &scale.reference).unwrap_or(scale.reference);
        (sanitize(&format!("{name:.100}")), scale.replicas.to_string())
    });
    scales.collect()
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
        "Control/UpdateService" => service_changes(view, &decode(message)?),
        "Control/ChangeServices" => {
            Some(format!("{:?}", decode::<v1::ChangeServicesRequest>(message)?.action()).to_lowercase())
        }
        "Control/ScaleServices" => Some(replicas(&decode(message)?)),
        _ if is_plan(call, message) => Some("plan only".to_owned()),
        "Routing/SetMaintenance" => Some(maintenance(&decode(message)?)),
        "Control/PauseUpdate" => word(decode::<v1::PauseUpdateRequest>(message)?.resume, "resume"),
        "Automation/ChangeJob" => {
            Some(format!("{:?}", decode::<v1::ChangeJobRequest>(message)?.action()).to_lowercase())
        }
        "Control/SetQuota" => settings::of_quota(&decode(message)?),
        "Control/UpdateNode" => settings::of_node(view, decode(message)?),
        "Control/UpdateCluster" => settings::of_cluster(view, &decode(message)?),
        "Volumes/SetVolumeSettings" => settings::of_volume(view, decode(message)?),
        "Volumes/MoveVolumes" => Some(format!("to {}", decode::<v1::MoveVolumesRequest>(message)?.to?)),
        "Users/SetUser" => Some(
            UserRights::try_from(decode::<v1::SetUserRequest>(message)?.rights?)
                .ok()?
                .to_string(),
        ),
        "Control/GetCluster" => Some("read the join tokens".to_owned()),
        "Ca/CreateJoinToken" => {
            let request = decode::<v1::CreateJoinTokenRequest>(message)?;
            let uses = if request.single_use { ", once" } else { "" };
            let seconds = Duration::from_nanos(request.lifetime_ns).as_secs();
            Some(format!("{:?}, for {seconds} s{uses}", request.role()).to_lowercase())
        }
        "Control/RotateJoinToken" => {
            Some(format!("{:?}", decode::<v1::RotateJoinTokenRequest>(message)?.role()).to_lowercase())
        }
        "Ca/RotateRoot" => word(
            decode::<v1::RotateRootRequest>(message)?.skip_down,
            "without the nodes that are down",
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

/// Adds the result of a call to its record. Returns the details that need further records.
pub(super) fn add_response(record: &mut AuditRecord, message: &[u8]) -> Vec<Passage> {
    if record.call.starts_with("Users/") {
        let issued: v1::IssuedToken = decode(message).unwrap_or_default();
        record.details = format!("issued {:.12}", issued.id);
        if record.call == "Users/Login" {
            record.user = issued.user;
        }
    } else if !record.is_plan {
        let mut passages = paginate(stack_changes(decode(message).unwrap_or_default())).into_iter();
        let first = passages.next().unwrap_or_default();
        record.details = first.text;
        record.services = first.services;
        return passages.collect();
    }
    Vec::new()
}

/// Returns the phrases that describe a deploy when they are joined with commas.
fn stack_changes(response: v1::DeployStackResponse) -> Vec<Passage> {
    let v1::DeployStackResponse {
        settings,
        changes,
        networks,
        id: _,
        position: _,
        warnings: _,
        review: _,
    } = response;
    let settings = settings
        .into_iter()
        .map(|it| (it.action(), it.subject, it.details, false));
    let services = changes
        .into_iter()
        .map(|it| (it.action(), it.service, it.details, true));
    let networks = networks.into_iter().map(|it| {
        // The details of a new network are warnings, which may quote its options.
        let action = it.action();
        let details = if action == StackAction::Update {
            it.details
        } else {
            Vec::new()
        };
        (action, format!("network {}", it.network), details, false)
    });
    let mut phrases = Vec::new();
    for (action, subject, mut details, is_service) in settings.chain(services).chain(networks) {
        match action {
            StackAction::Create => details.insert(0, "created".to_owned()),
            StackAction::Remove => details.insert(0, "removed".to_owned()),
            StackAction::Update => {}
            StackAction::Keep | StackAction::Unspecified => continue,
        }
        let details = details.join(", ");
        let mut services = BTreeMap::new();
        if is_service {
            let mut changes = Vec::from_iter(details.split(", ").map(sanitize)).join(", ");
            changes.truncate(changes.floor_char_boundary(MAX_TEXT_BYTES));
            services.insert(subject.clone(), changes);
        }
        for text in format!("{subject} ({details})").split(", ").map(sanitize) {
            phrases.push(Passage {
                text,
                services: std::mem::take(&mut services),
            });
        }
    }
    phrases
}

/// Joins phrases into passages that each fit a record.
fn paginate(phrases: Vec<Passage>) -> Vec<Passage> {
    let count = phrases.len();
    let mut passages: Vec<Passage> = Vec::new();
    for (index, phrase) in phrases.into_iter().enumerate() {
        let has_room =
            |last: &&mut Passage| last.text.len() + ", ".len() + phrase.text.len() <= MAX_TEXT_BYTES;
        if let Some(last) = passages.last_mut().filter(has_room) {
            last.text.extend([", ", &phrase.text]);
            last.services.extend(phrase.services);
        } else if passages.len() + 1 < MAX_DEPLOY_RECORDS {
            passages.push(phrase);
        } else {
            let text = format!("{} more changes; see `shoal stack history`", count - index);
            passages.push(Passage {
                text,
                ..Passage::default()
            });
            break;
        }
    }
    passages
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

fn maintenance(request: &v1::SetMaintenanceRequest) -> String {
    request.maintenance.as_ref().map_or("off", |_| "on").to_owned()
}

fn replicas(request: &v1::ScaleServicesRequest) -> String {
    let counts = request.scales.iter().map(|scale| scale.replicas.to_string());
    format!("replicas: {}", Vec::from_iter(counts).join(", "))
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

fn service_changes(view: &StoreView, request: &v1::UpdateServiceRequest) -> Option<String> {
    let old = &resolve::service(view, &request.reference).ok()?.spec;
    let mut new = shoal_core::model::ServiceSpec::try_from(request.spec.clone()?).ok()?;
    // The leader has not resolved the image yet.
    new.task
        .container
        .image_digest
        .clone_from(&old.task.container.image_digest);
    let mut lines = differences::between_specs(old, &new);
    lines.extend(request.force.then(|| "forced".to_owned()));
    Some(lines.join(", "))
}

pub(super) fn name_of_id(view: &StoreView, id: &str) -> Option<String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn deploy(services: usize) -> Vec<String> {
        let change = |number| v1::StackChange {
            revision: 1,
            service: format!("shop_{number}"),
            action: StackAction::Update.into(),
            details: vec!["environment: SHOAL-token".to_owned(), "ports".to_owned()],
            service_id: None,
        };
        let passages = paginate(stack_changes(v1::DeployStackResponse {
            changes: (0..services).map(change).collect(),
            settings: vec![v1::StackSettingChange {
                subject: "backup policy of stack shop".to_owned(),
                mirror: None,
                action: StackAction::Remove.into(),
                details: Vec::new(),
            }],
            ..Default::default()
        }));
        assert_eq!(passages[0].services["shop_0"], "environment: SHOAL-…, ports");
        passages.into_iter().map(|passage| passage.text).collect()
    }

    #[test]
    fn a_large_deploy_continues_in_further_records() {
        assert_eq!(
            deploy(1),
            ["backup policy of stack shop (removed), shop_0 (environment: SHOAL-…, ports)"]
        );
        let texts = deploy(100);
        assert!(texts.iter().all(|text| text.len() <= MAX_TEXT_BYTES));
        assert_eq!(texts.concat().matches("ports)").count(), 100);
        let texts = deploy(1000);
        assert_eq!(texts.len(), MAX_DEPLOY_RECORDS);
        assert!(texts.last().unwrap().contains("more changes"));
    }
}
