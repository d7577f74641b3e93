//! The CA service. It serves the root certificate to anyone and issues certificates to authorized callers.
//!
//! `CertificateAuthority` signs. This module only determines a certificate's identity, from the join token or
//! the store.

mod claims;
mod client;
mod rotation;
mod tickets;

use super::{members::manager_addresses, read_error_status, write_error_status};
use crate::services::author::Author;
use crate::{
    access::{caller_node, is_removed},
    authority::{AuthorityError, CertificateAuthority},
    bootstrap::pools::network_overlap,
    driver::{DriverHandle, wall_now},
};
use claims::{JoinClaim, JoinClaims};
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
use shoal_core::request::{Request as Write, TrustChange};
use shoal_core::store::StoreView;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tonic::{Request, Response, Status};

/// Fits the longest name and tag of an image, and its digest.
const MAX_APPROVAL_BYTES: usize = 600;

#[derive(Debug)]
pub struct CaService {
    handle: DriverHandle,
    authority: CertificateAuthority,
    /// The node on which this manager runs.
    own_node: NodeId,
    /// Generates the ids of joining nodes.
    ids: Mutex<IdGen>,
    /// The host names and addresses of machines that are joining, so that concurrent joins cannot take the same
    /// ones.
    claims: Mutex<JoinClaims>,
}

impl CaService {
    pub fn new(
        handle: DriverHandle,
        authority: CertificateAuthority,
        local_view: NodeId,
        ids: IdGen,
    ) -> Self {
        Self {
            handle,
            authority,
            own_node: local_view,
            ids: Mutex::new(ids),
            claims: Mutex::default(),
        }
    }

    fn new_node_id(&self) -> NodeId {
        NodeId::mint(&mut self.ids.lock().unwrap_or_else(PoisonError::into_inner))
    }

    async fn issue(&self, csr: &str, identity: &Identity) -> Result<String, Status> {
        self.authority
            .issue(csr, identity, wall_now())
            .await
            .map_err(authority_error_status)
    }

    async fn change_trust(
        &self,
        author: &Author,
        change: TrustChange,
        id: Option<RequestId>,
    ) -> Result<(), Status> {
        author
            .propose(&self.handle, Write::ChangeTrust(change), id)
            .await
            .map(drop)
    }

    async fn add_node(
        &self,
        node: Node,
        claim: JoinClaim,
        request: Option<RequestId>,
        ticket: Option<[u8; 32]>,
    ) -> Result<NodeId, Status> {
        let minted = node.id.clone();
        self.claim(&minted, &claim)?;
        let write = Write::AddNode {
            node: Box::new(node),
            hostname: claim.hostname.clone(),
            address: claim.address.clone(),
        };
        let write = match ticket {
            Some(ticket) => Write::ChangeTrust(TrustChange::Join {
                ticket,
                key: claim.key,
                request: Box::new(write),
            }),
            None => write,
        };
        let added = self.handle.propose_unattended(write, request).await;
        let mut claims = self.claims();
        claims.release(&minted);
        match added.map_err(write_error_status)? {
            // A retry gets the node that the first attempt created.
            shoal_core::request::Response::Node { id } => {
                claims.hold(id.clone(), claim);
                Ok(id)
            }
            other => Err(Status::internal(format!("unexpected response {other:?}"))),
        }
    }

    /// Reserves a host name and address before the node is written, so that concurrent joins can share a write.
    fn claim(&self, node: &NodeId, claim: &JoinClaim) -> Result<(), Status> {
        let mut claims = self.claims();
        let view = self.handle.view();
        claims.check(claim, |id| match view.node(id) {
            Some(node) => node.description.is_none(),
            None => !is_removed(&view, id),
        })?;
        claims.hold(node.clone(), claim.clone());
        Ok(())
    }

    /// Locks the claims. Ignoring poisoning is safe: each update is a single insertion or removal.
    fn claims(&self) -> MutexGuard<'_, JoinClaims> {
        self.claims.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Issues a certificate for a node with the role that the store has for it, and records its key. The
    /// response also has the manager addresses and, for a manager, the cluster's keys.
    ///
    /// `signed` is an existing certificate for the same CSR. It is reused if its identity still matches the
    /// store.
    async fn certify(
        &self,
        id: &NodeId,
        csr: &str,
        signed: Option<(Identity, String)>,
    ) -> Result<v1::RenewResponse, Status> {
        // Read first, so that the roots and the certificate are at least this new.
        let root_step = shoal_core::plan::trust::root_step(&self.handle.view());
        let (cluster, root_certificate) = self.authority.cluster().map_err(authority_error_status)?;
        let role = self.handle.view().node(id).map(|node| node.spec.role);
        let role = role.ok_or_else(|| unknown_node(id.as_str()))?;
        let identity = Identity::node(cluster, id.clone(), role);
        let certificate = match signed {
            Some((holder, certificate)) if holder == identity => certificate,
            Some(_) | None => self.issue(csr, &identity).await?,
        };
        // An external CA may take seconds, during which the node can be removed or change its role.
        let view = self.handle.view();
        let node = view.node(id).ok_or_else(|| unknown_node(id.as_str()))?;
        if node.spec.role != role {
            let message = format!("the role of node {id} changed while its certificate was signed");
            return Err(status(Details::new(ErrorCode::Unavailable, message)));
        }
        let digest = key_digest(csr).map_err(identity_error_status)?;
        if node.key_digest != Some(digest) {
            rotation::check_new_key(&view, node)?;
            let node = id.clone();
            let record = Write::RecordKey { node, digest };
            self.handle
                .propose_unattended(record, None)
                .await
                .map_err(write_error_status)?;
        }
        Ok(v1::RenewResponse {
            certificate,
            root_certificate,
            role: v1::Role::from(role).into(),
            managers: manager_addresses(&view),
            epoch: view.epoch(),
            root_step,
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

fn parse_request_id(text: &str) -> Result<Option<RequestId>, Malformed> {
    (!text.is_empty())
        .then(|| text.parse())
        .transpose()
        .map_err(|it| Malformed::new("request_id", it))
}

fn identity_error_status(error: IdentityError) -> Status {
    authority_error_status(error.into())
}

fn authority_error_status(error: AuthorityError) -> Status {
    let details = match error {
        AuthorityError::Identity(IdentityError::Unreadable {
            what: description,
            reason,
        }) => Details::new(
            ErrorCode::Invalid,
            format!("the {description} cannot be read: {reason}"),
        )
        .with_field("csr"),
        AuthorityError::NoCluster => Details::new(ErrorCode::Unavailable, error.to_string()),
        // Use `Busy` rather than `Unavailable`, which managers retry. The caller would then time out before
        // it learns the cause.
        AuthorityError::External(_) => Details::new(ErrorCode::Busy, error.to_string()).with_hint(
            "repair the CA and try again, or name another one with `shoal cluster update --external-ca`",
        ),
        AuthorityError::Identity(_) | AuthorityError::Sealed(_) | AuthorityError::NotText => {
            tracing::error!(%error, "cannot issue certificate");
            Details::new(ErrorCode::Internal, error.to_string())
        }
    };
    status(details)
}

fn wrong_token() -> Status {
    let message = "the join token is not, or no longer, one of this cluster";
    status(
        Details::new(ErrorCode::Forbidden, message)
            .with_field("token")
            .with_hint("`shoal cluster join-token` on a manager prints the current one"),
    )
}

/// Rejects a manager's address that lacks a port. A machine that cannot listen sends only its host and can
/// only be a worker.
fn require_port(address: &str) -> Result<(), Status> {
    let port = if address.parse::<IpAddr>().is_ok() {
        None
    } else {
        address.rsplit_once(':')
    };
    if address.is_empty() || port.is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
        return Ok(());
    }
    let message = format!("expected host:port at which the new manager will be reached, found {address:?}");
    Err(status(
        Details::new(ErrorCode::Invalid, message).with_field("address"),
    ))
}

/// Rejects a machine whose routes overlap a cluster network, which would cut off the host or its containers.
///
/// The routes include the host's addresses. Unused parts of a pool may overlap them, since new networks avoid
/// the routes of nodes.
fn check_routes(view: &StoreView, routes: &[String]) -> Result<(), Status> {
    let routes: Result<Vec<IpNet>, _> = routes.iter().map(|route| route.parse()).collect();
    let routes = routes.map_err(|error| Malformed::new("routes", error))?;
    let Some(message) = network_overlap(view, &routes) else {
        return Ok(());
    };
    Err(status(
        Details::new(ErrorCode::Conflict, message)
            .with_field("routes")
            .with_hint(
                "create that network again with another `--subnet` (`shoal network create --ingress` replaces ingress), or remove the route; a cluster's pools are chosen by `shoal cluster init --default-addr-pool`",
            ),
    ))
}

fn unknown_node(node: &str) -> Status {
    let message = format!("node {node} does not belong to this cluster (any more)");
    status(Details::new(ErrorCode::Forbidden, message).with_hint("join it again with a token"))
}

/// Returns the node that an earlier join with this key has created, if its machine never received the response.
fn unfinished_join(view: &StoreView, role: Role, key: [u8; 32]) -> Option<NodeId> {
    let mut unseen = view
        .nodes()
        .filter(|node| node.description.is_none() && node.spec.role == role);
    unseen
        .find(|node| node.key_digest == Some(key))
        .map(|node| node.id.clone())
}

fn new_node(id: NodeId, role: Role, availability: Availability, key_digest: [u8; 32]) -> Node {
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
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: Some(key_digest),
        root_step: 0,
    }
}

#[tonic::async_trait]
impl Ca for CaService {
    async fn get_root_certificate(
        &self,
        _request: Request<v1::GetRootCertificateRequest>,
    ) -> Result<Response<v1::GetRootCertificateResponse>, Status> {
        let (_, root_certificate) = self.authority.cluster().map_err(authority_error_status)?;
        Ok(Response::new(v1::GetRootCertificateResponse {
            root_certificate,
            wall: wall_now().0,
        }))
    }

    async fn join(&self, request: Request<v1::JoinRequest>) -> Result<Response<v1::JoinResponse>, Status> {
        let message = request.into_inner();
        // Distinguishing a malformed token from a wrong one is safe: neither helps to guess a secret.
        let token: JoinToken = message.token.parse().map_err(|e| Malformed::new("token", e))?;
        let (role, ticket) = self.check_token(&token, &message.csr)?;
        if role == Role::Manager {
            require_port(&message.address)?;
        }
        check_routes(&self.handle.view(), &message.routes)?;
        let availability = match message.availability() {
            v1::Availability::Unspecified | v1::Availability::Active => Availability::Active,
            v1::Availability::Pause => Availability::Pause,
            v1::Availability::Drain => Availability::Drain,
        };
        let (cluster, root_certificate) = self.authority.cluster().map_err(authority_error_status)?;
        let id = parse_request_id(&message.request_id)?;
        let digest = key_digest(&message.csr).map_err(identity_error_status)?;
        let unfinished = unfinished_join(&self.handle.view(), role, digest);
        let node_id = unfinished.clone().unwrap_or_else(|| self.new_node_id());
        let node = new_node(node_id, role, availability, digest);
        // Sign first, so that a request that cannot be signed leaves no node behind.
        let identity = Identity::node(cluster.clone(), node.id.clone(), role);
        let certificate = self.issue(&message.csr, &identity).await?;
        let claim = JoinClaim {
            key: digest,
            hostname: message.hostname,
            address: message.address,
            at: Instant::now(),
        };
        let node_id = match unfinished {
            Some(node_id) => node_id,
            None => self.add_node(node, claim, id, ticket).await?,
        };
        let renewed = self
            .certify(&node_id, &message.csr, Some((identity, certificate)))
            .await?;
        tracing::info!(node = %node_id, ?role, "node joined");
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
            status(Details::new(
                ErrorCode::Forbidden,
                "only a node can renew its certificate",
            ))
        })?;
        // A deposed leader would hand out roots that the node has already given up.
        self.handle
            .read_index()
            .await
            .map_err(|it| read_error_status(&it))?;
        let renewed = self.certify(&id, &request.into_inner().csr, None).await?;
        tracing::info!(node = %id, role = ?renewed.role(), "certificate renewed");
        Ok(Response::new(renewed))
    }

    async fn readmit(
        &self,
        request: Request<v1::ReadmitRequest>,
    ) -> Result<Response<v1::RenewResponse>, Status> {
        let message = request.into_inner();
        let presented = key_digest(&message.csr).map_err(identity_error_status)?;
        let id: NodeId = message
            .node_id
            .parse()
            .map_err(|e| Malformed::new("node_id", e))?;
        // A manager renews its own certificate from its local state, without a read index: if all managers'
        // certificates have expired, no leader can be elected until they are renewed.
        //
        // Stale state is safe here, because a manager can get any certificate signed and the others check
        // callers against their own state. But if the local state shows this node as a worker, it may predate
        // a promotion, and a worker certificate would stop the manager. So catch up in that case.
        let local_view = self.handle.view();
        let is_manager = local_view
            .node(&id)
            .is_some_and(|node| node.spec.role == Role::Manager);
        let view = if id == self.own_node && is_manager {
            local_view
        } else {
            self.handle
                .read_index()
                .await
                .map_err(|e| read_error_status(&e))?
        };
        let node = view.node(&id).ok_or_else(|| unknown_node(&message.node_id))?;
        if node.key_digest != Some(presented) {
            let message = format!("node {id} joined with another key than the one presented");
            let details = Details::new(ErrorCode::Forbidden, message);
            return Err(status(
                details.with_field("csr").with_hint("join it again with a token"),
            ));
        }
        let renewed = self.certify(&id, &message.csr, None).await?;
        tracing::info!(node = %id, "readmitted node with expired certificate");
        // Omit the unlock key: the caller is authenticated only by its CSR, which could be replayed.
        Ok(Response::new(v1::RenewResponse {
            unlock_key: String::new(),
            ..renewed
        }))
    }

    async fn readmit_user(
        &self,
        request: Request<v1::IssueAdminRequest>,
    ) -> Result<Response<v1::IssueAdminResponse>, Status> {
        self.reissue_client(request.get_ref()).map(Response::new)
    }

    async fn rotate_root(
        &self,
        request: Request<v1::RotateRootRequest>,
    ) -> Result<Response<v1::RootStatus>, Status> {
        let author = &Author::of(&request)?;
        let (certificate, sealed_key) = self
            .authority
            .generate_root(wall_now())
            .map_err(authority_error_status)?;
        let change = TrustChange::Rotate {
            certificate,
            sealed_key,
            skips_down: request.get_ref().skip_down,
        };
        self.change_trust(author, change, parse_request_id(&request.get_ref().request_id)?)
            .await?;
        self.root_status().map(Response::new)
    }

    async fn get_root_status(
        &self,
        _: Request<v1::GetRootStatusRequest>,
    ) -> Result<Response<v1::RootStatus>, Status> {
        self.root_status().map(Response::new)
    }

    async fn confirm_roots(
        &self,
        request: Request<v1::ConfirmRootsRequest>,
    ) -> Result<Response<v1::ConfirmRootsResponse>, Status> {
        let author = &Author::of(&request)?;
        let node =
            caller_node(request.extensions()).ok_or_else(|| Status::permission_denied("expected a node"))?;
        self.change_trust(
            author,
            TrustChange::Confirm {
                node,
                step: request.get_ref().root_step,
            },
            None,
        )
        .await?;
        Ok(Response::new(v1::ConfirmRootsResponse {}))
    }

    async fn create_join_token(
        &self,
        request: Request<v1::CreateJoinTokenRequest>,
    ) -> Result<Response<v1::CreateJoinTokenResponse>, Status> {
        let author = &Author::of(&request)?;
        self.create_ticket(author, request.into_inner())
            .await
            .map(Response::new)
    }

    async fn approve_images(
        &self,
        request: Request<v1::ApproveImagesRequest>,
    ) -> Result<Response<v1::ApproveImagesResponse>, Status> {
        let author = &Author::of(&request)?;
        let images = request.into_inner().images;
        if images.len() > shoal_core::request::MAX_APPROVED_IMAGES
            || images
                .iter()
                .any(|it| it.name.len() + it.digest.len() > MAX_APPROVAL_BYTES)
        {
            return Err(Malformed::new("images", "has too many or too long names").into());
        }
        self.change_trust(
            author,
            TrustChange::Approve(images.into_iter().map(Into::into).collect()),
            None,
        )
        .await?;
        Ok(Response::new(v1::ApproveImagesResponse {}))
    }

    async fn issue_admin(
        &self,
        request: Request<v1::IssueAdminRequest>,
    ) -> Result<Response<v1::IssueAdminResponse>, Status> {
        let author = &Author::of(&request)?;
        let issued_by = client::requester(request.extensions());
        let message = request.into_inner();
        let (cluster, root_certificate) = self.authority.cluster().map_err(authority_error_status)?;
        let certificate = self.issue_client(author, &cluster, &message, issued_by).await?;
        Ok(Response::new(v1::IssueAdminResponse {
            certificate,
            root_certificate,
            cluster_id: cluster.to_string(),
        }))
    }
}
