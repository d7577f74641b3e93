//! The `Bootstrap` service on the local socket: init, join, leave, recover, restore, rejoin, unlock and node
//! status.
//!
//! Only clients call it, never other nodes. It is available before the node is in a cluster.

mod restore;

use crate::config::PORT;
use crate::identity::IdentityError;
use crate::interfaces::{AddressError, Interfaces};
use crate::joining::{JoinError, JoinSpec};
use crate::key_file::{MalformedKey, UnlockKey};
use crate::roles::{InitSpec, LeaveSpec, LeftContainers, Reconnect, Roles, RolesError};
use crate::router::HINT_UNLOCK;
use shoal_api::convert::{self, Details, Malformed, error_details, status};
use shoal_api::v1::{self, ErrorCode, bootstrap_server::Bootstrap};
use shoal_core::error_chain;
use shoal_core::model::{Availability, ClusterSpec, host_of};
use shoal_core::request::validate;
use shoal_manager::restore::RestoreError;
use shoal_manager::{BootstrapError, RequestedPools};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::lookup_host;
use tonic::{Request, Response, Status, Streaming};

#[derive(Clone, Debug)]
pub(crate) struct BootstrapService {
    roles: Arc<Roles>,
}

impl BootstrapService {
    pub(crate) fn new(roles: Arc<Roles>) -> Self {
        Self { roles }
    }

    /// Parses the addresses of a request. An empty string means that the address was not given.
    async fn parse_addresses(
        &self,
        listen: &str,
        advertise: &str,
        data_path: &str,
    ) -> Result<Addresses, Status> {
        let config = self.roles.config();
        let interfaces = Interfaces::list().map_err(|error| to_status(&error.into()))?;
        let mut addresses = Addresses::default();
        if !listen.is_empty() {
            let listen = interfaces.listen(listen, PORT);
            addresses.listen = Some(listen.map_err(|error| invalid("listen_address", &error))?);
        }
        let advertise = Some(advertise).filter(|text| !text.is_empty());
        if let Some(text) = advertise.or(config.advertise.as_deref()) {
            let to_invalid = |error| invalid("advertise_address", &error);
            let advertise = interfaces.advertise(text).map_err(to_invalid)?;
            reject_unknown_name(&interfaces, &advertise)
                .await
                .map_err(to_invalid)?;
            addresses.advertise = Some(advertise);
        }
        if !data_path.is_empty() {
            let data_path = interfaces.data_path(data_path);
            addresses.data_path = Some(data_path.map_err(|error| invalid("data_path_address", &error))?);
        }
        Ok(addresses)
    }

    async fn reconnect(
        &self,
        request: v1::JoinClusterRequest,
        addresses: Addresses,
    ) -> Result<v1::JoinClusterResponse, Status> {
        let token = Some(&request.token).filter(|token| !token.is_empty());
        let token = token.map(|token| token.parse()).transpose();
        let token = token.map_err(|error| Malformed::new("token", error))?;
        let reconnect = Reconnect {
            renewed: None,
            managers: request.managers,
            listen: addresses.listen,
            // Pass on only an address from the request itself. The daemon's `advertise` setting was already
            // applied at startup.
            advertise: if request.advertise_address.is_empty() {
                None
            } else {
                addresses.advertise
            },
            data_path: addresses.data_path,
            replace: false,
        };
        let state = self
            .roles
            .reconnect(token, reconnect)
            .await
            .map_err(|error| to_status(&error))?;
        let membership = state.membership.ok_or_else(|| to_status(&RolesError::NoMember))?;
        Ok(v1::JoinClusterResponse {
            cluster_id: membership.cluster.to_string(),
            node_id: membership.node.to_string(),
            role: v1::Role::from(membership.role).into(),
            reconnected: true,
            problems: state.problems,
        })
    }
}

#[derive(Default)]
struct Addresses {
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    data_path: Option<IpAddr>,
}

#[tonic::async_trait]
impl Bootstrap for BootstrapService {
    async fn init(&self, request: Request<v1::InitRequest>) -> Result<Response<v1::InitResponse>, Status> {
        let request = request.into_inner();
        let availability = availability(request.availability());
        let addresses = self
            .parse_addresses(
                &request.listen_address,
                &request.advertise_address,
                &request.data_path_address,
            )
            .await?;
        let spec = InitSpec {
            cluster: cluster_spec(&request)?,
            listen: addresses.listen,
            advertise: addresses.advertise,
            data_path: addresses.data_path,
            availability,
            pools: RequestedPools::parse(
                &request.default_addr_pools,
                request.default_addr_pool_mask_length,
                &request.default_addr_pool_v6,
            )?,
        };
        let spec = if request.implicit {
            InitSpec::implicit()
        } else {
            spec
        };
        let roles = Arc::clone(&self.roles);
        let created = run_to_end(async move { Box::pin(roles.init(spec)).await }).await?;
        self.roles.wait_until_listed().await;
        Ok(Response::new(v1::InitResponse {
            cluster_id: created.cluster.to_string(),
            node_id: created.node.to_string(),
            worker_join_token: created.worker_token,
            manager_join_token: created.manager_token,
            pools: Some(created.pools.into()),
        }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        let request = request.into_inner();
        let addresses = self
            .parse_addresses(
                &request.listen_address,
                &request.advertise_address,
                &request.data_path_address,
            )
            .await?;
        let is_member = self.roles.is_member().map_err(|error| to_status(&error))?;
        if request.reconnect && is_member && !self.roles.status().await.implicit {
            return self.reconnect(request, addresses).await.map(Response::new);
        }
        if request.token.is_empty() {
            let details = Details::new(
                ErrorCode::Invalid,
                "this node is in no cluster, so it needs a join token",
            );
            let hint = "run `shoal cluster join-token worker` on a manager to print the full command";
            return Err(status(details.with_field("token").with_hint(hint)));
        }
        let spec = JoinSpec {
            replaced_ranges: Vec::new(),
            availability: availability(request.availability()),
            token: request
                .token
                .parse()
                .map_err(|error| Malformed::new("token", error))?,
            managers: request.managers,
            listen: addresses.listen,
            advertise: addresses.advertise,
            data_path: addresses.data_path,
        };
        let roles = Arc::clone(&self.roles);
        let joined = run_to_end(async move { roles.join(spec).await }).await?;
        Ok(Response::new(v1::JoinClusterResponse {
            cluster_id: joined.cluster.to_string(),
            node_id: joined.node.to_string(),
            role: v1::Role::from(joined.role).into(),
            ..v1::JoinClusterResponse::default()
        }))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        let v1::LeaveRequest {
            force,
            keep_containers,
        } = request.into_inner();
        let roles = Arc::clone(&self.roles);
        let left = run_to_end(async move {
            roles
                .leave(LeaveSpec {
                    force,
                    keep_containers,
                })
                .await
        });
        let mut response = v1::LeaveResponse::default();
        match left.await? {
            LeftContainers::Kept(names) => response.kept_containers = names,
            LeftContainers::Removed(names) => response.removed_containers = names,
        }
        Ok(Response::new(response))
    }

    async fn recover(&self, _: Request<v1::RecoverRequest>) -> Result<Response<v1::RecoverResponse>, Status> {
        let recovered = self.roles.recover().await.map_err(|error| to_status(&error))?;
        Ok(Response::new(v1::RecoverResponse {
            cluster_id: recovered.cluster.to_string(),
            epoch: recovered.epoch,
        }))
    }

    async fn restore(
        &self,
        request: Request<Streaming<v1::RestoreClusterRequest>>,
    ) -> Result<Response<v1::RestoreClusterResponse>, Status> {
        self.restore_cluster(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn rejoin(
        &self,
        request: Request<v1::RejoinRequest>,
    ) -> Result<Response<v1::RejoinResponse>, Status> {
        let roles = Arc::clone(&self.roles);
        let v1::RejoinRequest { managers, token } = request.into_inner();
        let token = (!token.is_empty()).then(|| token.parse()).transpose();
        let token = token.map_err(|error| Malformed::new("token", error))?;
        if managers.is_empty() {
            return Err(invalid("managers", &"expected a manager's address, found none"));
        }
        let membership = run_to_end(async move { roles.rejoin(managers, token).await }).await?;
        Ok(Response::new(v1::RejoinResponse {
            cluster_id: membership.cluster.to_string(),
            node_id: membership.node.to_string(),
            role: v1::Role::from(membership.role).into(),
        }))
    }

    async fn unlock(
        &self,
        request: Request<v1::UnlockRequest>,
    ) -> Result<Response<v1::UnlockResponse>, Status> {
        let key: UnlockKey = request
            .into_inner()
            .unlock_key
            .parse()
            .map_err(|error: MalformedKey| {
                let hint = "`shoal cluster unlock-key` on a running manager prints the key";
                status(Details::new(ErrorCode::Invalid, error.to_string()).with_hint(hint))
            })?;
        let roles = Arc::clone(&self.roles);
        run_to_end(async move { roles.unlock(key).await }).await?;
        Ok(Response::new(v1::UnlockResponse {}))
    }

    async fn check_certificate(
        &self,
        request: Request<v1::CheckCertificateRequest>,
    ) -> Result<Response<v1::CheckCertificateResponse>, Status> {
        self.roles
            .check_certificate(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn status(&self, _: Request<v1::StatusRequest>) -> Result<Response<v1::StatusResponse>, Status> {
        let state = self.roles.status().await;
        let container_problems = state.container_problems.iter();
        let container_problems = container_problems.map(|problem| match problem.remedy.as_str() {
            "" => problem.what.clone(),
            remedy => format!("{}; {remedy}", problem.what),
        });
        let mut response = v1::StatusResponse {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_directory: self.roles.config().state_dir.display().to_string(),
            listen_address: state
                .listen
                .map(|address| address.to_string())
                .unwrap_or_default(),
            problems: state.problems.into_iter().chain(container_problems).collect(),
            ready: state.ready,
            manager_serves: state.manager_serves,
            locked: state.locked,
            implicit: state.implicit,
            is_development: Some(self.roles.config().dev),
            manager: state.manager.unwrap_or_default(),
            ..v1::StatusResponse::default()
        };
        if let Some(membership) = state.membership {
            response.cluster_id = membership.cluster.to_string();
            response.node_id = membership.node.to_string();
            response.role = v1::Role::from(membership.role).into();
        }
        Ok(Response::new(response))
    }
}

/// Runs a change of the roles in a separate task, so that a client disconnect cannot leave it half done.
async fn run_to_end<T: Send + 'static>(
    change: impl Future<Output = Result<T, RolesError>> + Send + 'static,
) -> Result<T, Status> {
    match tokio::spawn(change).await {
        Ok(result) => result.map_err(|error| to_status(&error)),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

fn availability(requested: v1::Availability) -> Availability {
    match requested {
        v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
        v1::Availability::Pause => Availability::Pause,
        v1::Availability::Drain => Availability::Drain,
    }
}

/// Builds and validates the spec of a new cluster, before anything is created.
fn cluster_spec(request: &v1::InitRequest) -> Result<ClusterSpec, Status> {
    let default = ClusterSpec::initial();
    let name = if request.name.is_empty() {
        &default.name
    } else {
        &request.name
    };
    let port = request
        .data_path_port
        .map_or(Ok(default.data_path_port), u16::try_from);
    let spec = ClusterSpec {
        name: name.clone(),
        data_path_port: port
            .map_err(|_too_large| invalid("data_path_port", &"expected a port from 1024 to 49151"))?,
        snapshot_interval: request.snapshot_interval.unwrap_or(default.snapshot_interval),
        max_snapshots: request.max_snapshots.unwrap_or(default.max_snapshots),
        autolock: request.autolock,
        external_cas: request.external_cas.iter().cloned().map(Into::into).collect(),
        task_history_limit: request.task_history_limit.unwrap_or(default.task_history_limit),
        heartbeat_period: request
            .heartbeat_period_ns
            .map_or(default.heartbeat_period, Duration::from_nanos),
        certificate_life: request
            .certificate_life_ns
            .map_or(default.certificate_life, Duration::from_nanos),
        ..default
    };
    match validate::cluster(&spec).first() {
        None => Ok(spec),
        Some(fault) => Err(invalid(&fault.field, &fault.message)),
    }
}

/// Rejects a dotless name that does not resolve. It is probably a mistyped interface name, and other nodes
/// could not reach this one by it.
async fn reject_unknown_name(interfaces: &Interfaces, advertise: &str) -> Result<(), AddressError> {
    let host = host_of(advertise);
    if host.contains(['.', ':']) || lookup_host((host, 0)).await.is_ok() {
        return Ok(());
    }
    Err(interfaces.unknown("an IP address, a known host name", advertise))
}

fn invalid(field: &str, reason: &impl ToString) -> Status {
    status(Details::new(ErrorCode::Invalid, reason.to_string()).with_field(field))
}

fn to_status(error: &RolesError) -> Status {
    if let RolesError::Join(JoinError::Refused(status)) | RolesError::Refused(status) = error {
        // Pass on the manager's message and hint.
        return convert::status(error_details(status));
    }
    let (code, hint) = match error {
        RolesError::Member { .. } => (
            ErrorCode::Conflict,
            "run `shoal cluster leave` before joining or creating another cluster",
        ),
        RolesError::Bootstrap(
            BootstrapError::Pools(_)
            | BootstrapError::NoExternalRoot
            | BootstrapError::Identity(shoal_api::identity::IdentityError::InvalidRoot { .. }),
        ) => (ErrorCode::Invalid, ""),
        RolesError::Bootstrap(BootstrapError::ExternalCa(_)) => (
            ErrorCode::Unavailable,
            "nothing has changed; repair the CA or correct --external-ca, and try again",
        ),
        RolesError::Join(error) => (ErrorCode::Unavailable, error.hint()),
        RolesError::Listen { .. } => (
            ErrorCode::Unavailable,
            "stop the process that uses this address, or choose another with --listen-addr",
        ),
        RolesError::LeaveRejected(_) => (
            ErrorCode::InUse,
            "promote another node first (`shoal node promote`), or use --force; a cluster without \
             managers is lost",
        ),
        RolesError::NoMember => (
            ErrorCode::Conflict,
            "run `shoal cluster init` to create a cluster, or `shoal cluster join` to join one",
        ),
        RolesError::NotKept { .. } => (
            ErrorCode::InUse,
            "nothing has changed; fix the cause or remove them, or run `shoal cluster leave --force`, which \
             deletes the containers that it cannot keep",
        ),
        RolesError::HasObjects => (
            ErrorCode::InUse,
            "remove them first; `shoal service ls`, `shoal stack ls`, `shoal secret ls` and `shoal config ls` list them",
        ),
        RolesError::NotLocked => (ErrorCode::Conflict, ""),
        RolesError::Disk(IdentityError::Locked) => (ErrorCode::Unavailable, HINT_UNLOCK),
        RolesError::Disk(IdentityError::WrongKey) => (
            ErrorCode::Invalid,
            "if the key was rotated while this manager was down, enter the previous one",
        ),
        RolesError::LeavingLocked => (
            ErrorCode::Unavailable,
            "run `shoal cluster unlock` first, or use --force to leave without notifying the cluster",
        ),
        RolesError::NoManager => (
            ErrorCode::Conflict,
            "run `shoal node ls` on a manager to list the managers",
        ),
        RolesError::NoLeader => (
            ErrorCode::Unavailable,
            "use --force to leave anyway; the cluster then has one manager fewer",
        ),
        RolesError::NotReady { .. } => (
            ErrorCode::Unavailable,
            "the node keeps retrying; run `shoal cluster info` to see its status",
        ),
        _ => restore_hint(error).unwrap_or((ErrorCode::Unavailable, "")),
    };
    status(Details::new(code, error_chain(error)).with_hint(hint))
}

/// Returns the code and hint of an error of `cluster restore` or `cluster rejoin`.
fn restore_hint(error: &RolesError) -> Option<(ErrorCode, &'static str)> {
    Some(match error {
        RolesError::Restore(RestoreError::Bootstrap(BootstrapError::ExternalCa(_))) => (
            ErrorCode::Unavailable,
            "nothing has changed; repair the CA or give its new URL with --external-ca, and try again",
        ),
        RolesError::Restore(_) => (ErrorCode::Invalid, "nothing has changed"),
        RolesError::RestoreImage { .. } => (ErrorCode::Disk, "this node is still in no cluster"),
        RolesError::Implicit => (
            ErrorCode::Conflict,
            "restore on another machine, or remove the containers and run `shoal cluster leave --force`",
        ),
        RolesError::OtherCluster { .. } => (
            ErrorCode::Conflict,
            "check the address. After a rotation of the root CA, add --token with a join token from that manager. \
             No node can rejoin a cluster that was restored with --as-new-cluster",
        ),
        RolesError::NotRestored => (
            ErrorCode::Conflict,
            "nothing has changed; if the other managers have only moved, run `shoal cluster join ADDRESS`",
        ),
        _ => return None,
    })
}
