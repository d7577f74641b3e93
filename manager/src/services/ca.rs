//! The CA service: the root certificate for anyone, certificates for who proves a right to one.
//!
//! The authority signs; this file decides nothing but who a certificate names, by token or by the store.

mod claims;
mod client;

use super::{members::managers, read_failed, write_failed};
use crate::{
    access::caller_node,
    authority::{Authority, AuthorityError},
    driver::{Handle, wall_now},
    found::pools::route_into,
};
use claims::{Claim, Claims};
use ipnet::IpNet;
use shoal_api::{
    convert::{Details, Malformed, status},
    identity::{Identity, IdentityError, JoinToken, key_digest},
    v1::{self, ErrorCode, ca_server::Ca},
};
use shoal_core::model::{
    Availability, IdGen, Labels, Meta, Node, NodeId, NodeSpec, NodeState, NodeStatus, RequestId, Role,
    Timestamp,
};
use shoal_core::request::Request as Write;
use shoal_core::store::StoreView;
use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;
use tonic::{Request, Response, Status};

#[derive(Debug)]
pub struct CaService {
    handle: Handle,
    authority: Authority,
    /// The node that this manager runs on.
    own: NodeId,
    /// Mints the ids of nodes that join.
    ids: Mutex<IdGen>,
    /// Locked until a join is in the store, so that the next one sees its claim.
    claims: tokio::sync::Mutex<Claims>,
}

impl CaService {
    pub fn new(handle: Handle, authority: Authority, own: NodeId, ids: IdGen) -> Self {
        Self {
            handle,
            authority,
            own,
            ids: Mutex::new(ids),
            claims: tokio::sync::Mutex::default(),
        }
    }

    fn mint(&self) -> NodeId {
        NodeId::mint(&mut self.ids.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn issue(&self, csr: &str, identity: &Identity) -> Result<String, Status> {
        self.authority
            .issue(csr, identity, wall_now())
            .await
            .map_err(failed)
    }

    async fn add(&self, node: Node, claim: Claim, request: Option<RequestId>) -> Result<NodeId, Status> {
        let mut claims = self.claims.lock().await;
        let view = self.handle.view();
        claims.check(&claim, |id| {
            view.node(id).is_some_and(|node| node.description.is_none())
        })?;
        let write = Write::AddNode {
            node: Box::new(node),
            hostname: claim.hostname.clone(),
            address: claim.address.clone(),
        };
        match self.handle.propose(write, request).await.map_err(write_failed)? {
            // A retry gets the node that the first try made.
            shoal_core::request::Response::Node { id } => {
                claims.hold(id.clone(), claim);
                Ok(id)
            }
            other => Err(Status::internal(format!("unexpected response {other:?}"))),
        }
    }

    /// A certificate for a node as the store has it, with what else the node must know. Its key is remembered.
    /// `signed` is a certificate for the same request; it is used if it names the node as the store has it.
    async fn certify(
        &self,
        id: &NodeId,
        csr: &str,
        signed: Option<(Identity, String)>,
    ) -> Result<v1::RenewResponse, Status> {
        let (cluster, root_certificate) = self.authority.cluster().map_err(failed)?;
        let role = self.handle.view().node(id).map(|node| node.spec.role);
        let role = role.ok_or_else(|| unknown(id.as_str()))?;
        let identity = Identity::node(cluster, id.clone(), role);
        let certificate = match signed {
            Some((holder, certificate)) if holder == identity => certificate,
            Some(_) | None => self.issue(csr, &identity).await?,
        };
        // An external CA may take seconds, in which the node can be removed or given another role.
        let view = self.handle.view();
        let node = view.node(id).ok_or_else(|| unknown(id.as_str()))?;
        if node.spec.role != role {
            let message = format!("the role of node {id} changed while its certificate was signed");
            return Err(status(Details::of(ErrorCode::Unavailable, message)));
        }
        let digest = key_digest(csr).map_err(unreadable)?;
        if node.key_digest != Some(digest) {
            let node = id.clone();
            let record = Write::RecordKey { node, digest };
            self.handle.propose(record, None).await.map_err(write_failed)?;
        }
        Ok(v1::RenewResponse {
            certificate,
            root_certificate,
            role: v1::Role::from(role).into(),
            managers: managers(&view),
            cluster_key: match role {
                Role::Manager => self.authority.cluster_key(),
                Role::Worker => Vec::new(),
            },
            unlock_key: match (role, view.cluster()) {
                (Role::Manager, Some(cluster)) => cluster.status.unlock_key.clone(),
                (Role::Manager | Role::Worker, _) => String::new(),
            },
        })
    }
}

fn unreadable(error: IdentityError) -> Status {
    failed(error.into())
}

fn failed(error: AuthorityError) -> Status {
    let details = match error {
        AuthorityError::Identity(IdentityError::Unreadable { what, reason }) => {
            Details::of(ErrorCode::Invalid, format!("the {what} cannot be read: {reason}")).with_field("csr")
        }
        AuthorityError::NoCluster => Details::of(ErrorCode::Unavailable, error.to_string()),
        // Not `Unavailable`: managers would repeat the call, and the caller would give up before it learns the cause.
        AuthorityError::External(_) => Details::of(ErrorCode::Busy, error.to_string()).with_hint(
            "repair the CA and try again, or name another one with `shoal cluster update --external-ca`",
        ),
        AuthorityError::Identity(_) | AuthorityError::Sealed(_) | AuthorityError::NotText => {
            tracing::error!(%error, "a certificate could not be issued");
            Details::of(ErrorCode::Internal, error.to_string())
        }
    };
    status(details)
}

fn wrong_token() -> Status {
    let message = "the join token is not, or no longer, one of this cluster";
    status(
        Details::of(ErrorCode::Forbidden, message)
            .with_field("token")
            .with_hint("`shoal cluster join-token` on a manager prints the one in force"),
    )
}

/// A machine that can listen nowhere says its host alone, and can only be a worker.
fn refuse_without_port(address: &str) -> Result<(), Status> {
    let port = address
        .rsplit_once(':')
        .filter(|_| address.parse::<IpAddr>().is_err());
    if address.is_empty() || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Ok(());
    }
    let message = format!("expected host:port at which the new manager will be reached, found {address:?}");
    Err(status(
        Details::of(ErrorCode::Invalid, message).with_field("address"),
    ))
}

/// A network that is in the way of a host's route, or the other way round, would cut the host or its containers off.
/// The host's addresses are among the routes. The rest of a pool may overlap them: new networks avoid the routes of nodes.
fn refuse_routes(view: &StoreView, routes: &[String]) -> Result<(), Status> {
    let routes: Result<Vec<IpNet>, _> = routes.iter().map(|route| route.parse()).collect();
    let routes = routes.map_err(|error| Malformed::new("routes", error))?;
    let carried = view
        .networks()
        .filter(|network| !network.spec.driver.is_on_wire());
    let mut networks = carried.flat_map(|network| {
        let name = |subnet| (subnet, format!("network {} ({subnet})", network.spec.name));
        network.status.ranges().map(name)
    });
    let found = networks.find_map(|(range, what)| Some((what, route_into(&range, &routes)?)));
    let Some((what, route)) = found else {
        return Ok(());
    };
    let message =
        format!("the cluster's {what} overlaps {route}, which is an address or a route of this machine");
    Err(status(
        Details::of(ErrorCode::Conflict, message)
            .with_field("routes")
            .with_hint(
                "create that network again with another `--subnet` (`shoal network create --ingress` replaces ingress), or remove the route; a cluster's pools are chosen by `shoal cluster init --default-addr-pool`",
            ),
    ))
}

fn unknown(node: &str) -> Status {
    let message = format!("node {node} does not belong to this cluster (any more)");
    status(Details::of(ErrorCode::Forbidden, message).with_hint("join it again with a token"))
}

fn joining(id: NodeId, role: Role, availability: Availability, key_digest: [u8; 32]) -> Node {
    Node {
        id,
        meta: Meta::default(),
        spec: NodeSpec {
            labels: Labels::new(),
            role,
            availability,
        },
        description: None,
        status: NodeStatus {
            state: NodeState::Unknown,
            message: "has joined; its session has not opened yet".to_owned(),
            since: wall_now(),
            at: Timestamp::ZERO,
        },
        manager: None,
        key_digest: Some(key_digest),
    }
}

#[tonic::async_trait]
impl Ca for CaService {
    async fn get_root_certificate(
        &self,
        _request: Request<v1::GetRootCertificateRequest>,
    ) -> Result<Response<v1::GetRootCertificateResponse>, Status> {
        let (_, root_certificate) = self.authority.cluster().map_err(failed)?;
        Ok(Response::new(v1::GetRootCertificateResponse {
            root_certificate,
            wall: wall_now().0,
        }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let message = request.into_inner();
        // A malformed token is told from a wrong one: neither helps to guess a secret.
        let token: JoinToken = message.token.parse().map_err(|e| Malformed::new("token", e))?;
        let role = self
            .authority
            .role_of(&token)
            .map_err(failed)?
            .ok_or_else(wrong_token)?;
        if role == Role::Manager {
            refuse_without_port(&message.address)?;
        }
        refuse_routes(&self.handle.view(), &message.routes)?;
        let availability = match message.availability() {
            v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
            v1::Availability::Pause => Availability::Pause,
            v1::Availability::Drain => Availability::Drain,
        };
        let (cluster, root_certificate) = self.authority.cluster().map_err(failed)?;
        let id = match message.request_id.as_str() {
            "" => None,
            text => Some(text.parse().map_err(|e| Malformed::new("request_id", e))?),
        };
        let digest = key_digest(&message.csr).map_err(unreadable)?;
        let node = joining(self.mint(), role, availability, digest);
        // Signing first: a request that cannot be signed leaves no node behind.
        let identity = Identity::node(cluster.clone(), node.id.clone(), role);
        let certificate = self.issue(&message.csr, &identity).await?;
        let claim = Claim {
            key: digest,
            hostname: message.hostname,
            address: message.address,
            at: Instant::now(),
        };
        let node_id = self.add(node, claim, id).await?;
        let renewed = self
            .certify(&node_id, &message.csr, Some((identity, certificate)))
            .await?;
        tracing::info!(node = %node_id, ?role, "a node joined");
        Ok(Response::new(v1::JoinResponse {
            node_id: node_id.to_string(),
            cluster_id: cluster.to_string(),
            role: renewed.role,
            certificate: renewed.certificate,
            root_certificate,
            managers: renewed.managers,
            cluster_key: renewed.cluster_key,
            unlock_key: renewed.unlock_key,
        }))
    }

    async fn renew(&self, request: Request<v1::RenewRequest>) -> Result<Response<v1::RenewResponse>, Status> {
        let id = caller_node(request.extensions()).ok_or_else(|| {
            status(Details::of(
                ErrorCode::Forbidden,
                "only a node renews its certificate",
            ))
        })?;
        let renewed = self.certify(&id, &request.into_inner().csr, None).await?;
        tracing::info!(node = %id, role = ?renewed.role(), "a certificate was renewed");
        Ok(Response::new(renewed))
    }

    async fn readmit(
        &self,
        request: Request<v1::ReadmitRequest>,
    ) -> Result<Response<v1::RenewResponse>, Status> {
        let message = request.into_inner();
        let shown = key_digest(&message.csr).map_err(unreadable)?;
        let id: NodeId = message
            .node_id
            .parse()
            .map_err(|e| Malformed::new("node_id", e))?;
        // Managers whose certificates have all expired find no leader before each has given itself a new one. That is safe with
        // an old state too: a manager can have any certificate signed, and the others look a caller's node up in their own state.
        // But an old state may be from before this node's promotion, and a node that is told that it is a worker ends its manager.
        let own = self.handle.view();
        let is_manager = own.node(&id).is_some_and(|node| node.spec.role == Role::Manager);
        let view = if id == self.own && is_manager {
            own
        } else {
            self.handle.read_index().await.map_err(|e| read_failed(&e))?
        };
        let node = view.node(&id).ok_or_else(|| unknown(&message.node_id))?;
        if node.key_digest != Some(shown) {
            let message = format!("node {id} has joined with another key than the one that was shown");
            let details = Details::of(ErrorCode::Forbidden, message);
            return Err(status(
                details.with_field("csr").with_hint("join it again with a token"),
            ));
        }
        let renewed = self.certify(&id, &message.csr, None).await?;
        tracing::info!(node = %id, "a node whose certificate had expired is back");
        // A certificate request can be replayed, so it does not earn the unlock key.
        Ok(Response::new(v1::RenewResponse {
            unlock_key: String::new(),
            ..renewed
        }))
    }

    async fn issue_admin(
        &self,
        request: Request<v1::IssueAdminRequest>,
    ) -> Result<Response<v1::IssueAdminResponse>, Status> {
        let issued_by = client::requester(request.extensions());
        let message = request.into_inner();
        let (cluster, root_certificate) = self.authority.cluster().map_err(failed)?;
        let certificate = self.issue_client(&cluster, &message, issued_by).await?;
        Ok(Response::new(v1::IssueAdminResponse {
            certificate,
            root_certificate,
            cluster_id: cluster.to_string(),
        }))
    }
}
