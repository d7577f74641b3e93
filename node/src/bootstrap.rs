//! The node's own membership on the local socket: how it begins and ends, and how far the node is.
//!
//! Called by the client, before there is a cluster too; never by another node.

use crate::config::PORT;
use crate::gate::HINT_UNLOCK;
use crate::identity::IdentityError;
use crate::interfaces::{AddressError, Interfaces};
use crate::joining::{JoinError, JoinSpec};
use crate::key_file::{MalformedKey, UnlockKey};
use crate::roles::{InitSpec, Reconnect, Roles, RolesError};
use shoal_api::convert::{self, Details, Malformed, details_of, status};
use shoal_api::v1::{self, ErrorCode, bootstrap_server::Bootstrap};
use shoal_core::model::{Availability, ClusterSpec, host_of};
use shoal_core::validate;
use shoal_manager::{FoundError, PoolsAsked};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::lookup_host;
use tonic::{Request, Response, Status};

/// The service.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapService {
    roles: Arc<Roles>,
}

impl BootstrapService {
    pub(crate) fn new(roles: Arc<Roles>) -> Self {
        Self { roles }
    }

    /// Reads the addresses of a request, in which an empty one is not given.
    async fn addresses(&self, listen: &str, advertise: &str, data_path: &str) -> Result<Addresses, Status> {
        let config = self.roles.config();
        let interfaces = Interfaces::of_host().map_err(|error| refuse(&error.into()))?;
        let mut addresses = Addresses::default();
        if !listen.is_empty() {
            let listen = interfaces.listen(listen, PORT);
            addresses.listen = Some(listen.map_err(|error| invalid("listen_address", &error))?);
        }
        let advertise = Some(advertise).filter(|text| !text.is_empty());
        if let Some(text) = advertise.or(config.advertise.as_deref()) {
            let refused = |error| invalid("advertise_address", &error);
            let advertise = interfaces.advertise(text).map_err(refused)?;
            refuse_unknown_name(&interfaces, &advertise)
                .await
                .map_err(refused)?;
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
            managers: request.managers,
            listen: addresses.listen,
            // The daemon's setting was applied at its start.
            advertise: addresses
                .advertise
                .filter(|_| !request.advertise_address.is_empty()),
            data_path: addresses.data_path,
        };
        let state = self
            .roles
            .reconnect(token, reconnect)
            .await
            .map_err(|error| refuse(&error))?;
        let membership = state.membership.ok_or_else(|| refuse(&RolesError::NoMember))?;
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
            .addresses(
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
            pools: PoolsAsked::parse(
                &request.default_addr_pools,
                request.default_addr_pool_mask_length,
                &request.default_addr_pool_v6,
            )?,
        };
        let made = self.roles.init(spec).await.map_err(|error| refuse(&error))?;
        self.roles.wait_until_listed().await;
        Ok(Response::new(v1::InitResponse {
            cluster_id: made.cluster.to_string(),
            node_id: made.node.to_string(),
            worker_join_token: made.worker_token,
            manager_join_token: made.manager_token,
            pools: Some(made.pools.into()),
        }))
    }

    async fn join(
        &self,
        request: Request<v1::JoinClusterRequest>,
    ) -> Result<Response<v1::JoinClusterResponse>, Status> {
        let request = request.into_inner();
        let addresses = self
            .addresses(
                &request.listen_address,
                &request.advertise_address,
                &request.data_path_address,
            )
            .await?;
        if request.reconnect && self.roles.is_member().map_err(|error| refuse(&error))? {
            return self.reconnect(request, addresses).await.map(Response::new);
        }
        if request.token.is_empty() {
            let details = Details::of(
                ErrorCode::Invalid,
                "this node is in no cluster, so it needs a join token",
            );
            let hint = "`shoal cluster join-token worker` on a manager prints the whole command";
            return Err(status(details.with_field("token").with_hint(hint)));
        }
        let spec = JoinSpec {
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
        let joined = self.roles.join(spec).await.map_err(|error| refuse(&error))?;
        Ok(Response::new(v1::JoinClusterResponse {
            cluster_id: joined.cluster.to_string(),
            node_id: joined.node.to_string(),
            role: v1::Role::from(joined.role).into(),
            ..v1::JoinClusterResponse::default()
        }))
    }

    async fn leave(&self, request: Request<v1::LeaveRequest>) -> Result<Response<v1::LeaveResponse>, Status> {
        let left = self.roles.leave(request.into_inner().force).await;
        left.map_err(|error| refuse(&error))?;
        Ok(Response::new(v1::LeaveResponse {}))
    }

    async fn recover(&self, _: Request<v1::RecoverRequest>) -> Result<Response<v1::RecoverResponse>, Status> {
        let recovered = self.roles.recover().await.map_err(|error| refuse(&error))?;
        Ok(Response::new(v1::RecoverResponse {
            cluster_id: recovered.cluster.to_string(),
            epoch: recovered.epoch,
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
                status(Details::of(ErrorCode::Invalid, error.to_string()).with_hint(hint))
            })?;
        let roles = Arc::clone(&self.roles);
        // A client that hangs up must not leave the roles half started.
        match tokio::spawn(async move { roles.unlock(key).await }).await {
            Ok(unlocked) => unlocked.map_err(|error| refuse(&error))?,
            Err(ended) => return Err(Status::internal(ended.to_string())),
        }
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
        let of_containers = state.of_containers.iter();
        let of_containers = of_containers.map(|problem| match problem.remedy.as_str() {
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
            problems: state.problems.into_iter().chain(of_containers).collect(),
            ready: state.ready,
            manager_serves: state.manager_serves,
            locked: state.locked,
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

fn availability(asked: v1::Availability) -> Availability {
    match asked {
        v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
        v1::Availability::Pause => Availability::Pause,
        v1::Availability::Drain => Availability::Drain,
    }
}

/// The settings of a new cluster, checked before anything is made.
fn cluster_spec(request: &v1::InitRequest) -> Result<ClusterSpec, Status> {
    let default = ClusterSpec::default();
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
        // No older release has issued certificates for a new cluster.
        legacy_admins: false,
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

/// A dotless name that this machine cannot look up is taken for a mistyped interface: nobody could reach the node by it.
async fn refuse_unknown_name(interfaces: &Interfaces, advertise: &str) -> Result<(), AddressError> {
    let host = host_of(advertise);
    if host.contains(['.', ':']) || lookup_host((host, 0)).await.is_ok() {
        return Ok(());
    }
    Err(interfaces.unknown("an IP address, a known host name", advertise))
}

fn invalid(field: &str, reason: &impl ToString) -> Status {
    status(Details::of(ErrorCode::Invalid, reason.to_string()).with_field(field))
}

fn refuse(error: &RolesError) -> Status {
    if let RolesError::Join(JoinError::Refused(status)) | RolesError::Refused(status) = error {
        // The manager's own words, with its hint.
        return convert::status(details_of(status));
    }
    let (code, hint) = match error {
        RolesError::Member { .. } => (
            ErrorCode::Conflict,
            "`shoal cluster leave` ends its membership; then it can join or make another",
        ),
        RolesError::Found(
            FoundError::Pools(_)
            | FoundError::NoExternalRoot
            | FoundError::Identity(shoal_api::identity::IdentityError::UnfitRoot { .. }),
        ) => (ErrorCode::Invalid, ""),
        RolesError::Found(FoundError::ExternalCa(_)) => (
            ErrorCode::Unavailable,
            "nothing has changed; repair the CA or correct --external-ca, and try again",
        ),
        RolesError::Join(error) => (ErrorCode::Unavailable, error.hint()),
        RolesError::Listen { .. } => (
            ErrorCode::Unavailable,
            "end what listens there, or name another address with --listen-addr",
        ),
        RolesError::Kept(_) => (
            ErrorCode::InUse,
            "make another node a manager first (`shoal node promote`); --force leaves all the same, and a cluster \
             without managers is lost",
        ),
        RolesError::NoMember => (
            ErrorCode::Conflict,
            "`shoal cluster init` makes one, `shoal cluster join` joins one",
        ),
        RolesError::NotLocked => (ErrorCode::Conflict, ""),
        RolesError::Disk(IdentityError::Locked) => (ErrorCode::Unavailable, HINT_UNLOCK),
        RolesError::Disk(IdentityError::WrongKey) => (
            ErrorCode::Invalid,
            "if the key was rotated while this manager was down, enter the previous one",
        ),
        RolesError::LeavingLocked => (
            ErrorCode::Unavailable,
            "run `shoal cluster unlock` first; with --force this node leaves without telling the cluster",
        ),
        RolesError::NoManager => (
            ErrorCode::Conflict,
            "`shoal node ls` on a manager shows the managers",
        ),
        RolesError::NoLeader => (
            ErrorCode::Unavailable,
            "with --force this node leaves all the same, and the others have one manager less",
        ),
        RolesError::Slow { .. } => (
            ErrorCode::Unavailable,
            "it goes on trying; `shoal cluster info` says how it stands",
        ),
        _ => (ErrorCode::Unavailable, ""),
    };
    status(Details::of(code, crate::chain(error)).with_hint(hint))
}
