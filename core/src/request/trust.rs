//! Requests that rotate the root CA, issue and use limited join tokens, and approve images.

use super::{
    Request, Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        ApprovedImage, Cluster, ClusterStatus, IdGen, JoinTicket, JoinTokens, Node, NodeId, RequestId,
        RootRotation, RotationPhase, Trust, WallTime,
    },
    plan::trust::{awaited_nodes, image_name, root_step},
    request::{
        confinement::forbidden,
        rejection::{Rejection, RejectionCode},
    },
};
use std::mem;

/// These lists are part of the cluster object, which each change writes whole.
const MAX_TICKETS: usize = 256;
pub const MAX_APPROVED_IMAGES: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TrustChange {
    /// Starts a rotation to this root. A running one keeps its own root.
    Rotate {
        certificate: String,
        sealed_key: Vec<u8>,
        skips_down: bool,
    },
    /// A node has stored the certificate and the roots of this step.
    Confirm {
        node: NodeId,
        step: u64,
    },
    /// Ends the rotation's phase, unless it waits for a node.
    Advance,
    AddTicket(JoinTicket),
    /// Uses a ticket in the transaction that adds the node with this key.
    Join {
        ticket: [u8; 32],
        key: [u8; 32],
        request: Box<Request>,
    },
    Approve(Vec<ApprovedImage>),
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &TrustChange) -> PlanResult<Response> {
    let view = tx.base();
    let old = view
        .cluster()
        .ok_or_else(|| Rejection::new(RejectionCode::NotFound, "there is no cluster yet"))?;
    let mut cluster = Cluster::clone(old);
    let trust = &mut cluster.status.trust;
    match change {
        TrustChange::Rotate { .. } if !old.spec.external_cas.is_empty() => {
            return Err(Rejection::new(
                RejectionCode::Unsupported,
                "the root belongs to an external CA, which Shoal cannot rotate",
            ));
        }
        TrustChange::Rotate {
            certificate,
            sealed_key,
            skips_down,
        } => {
            trust.root_step += u64::from(trust.rotation.is_none());
            let rotation = trust.rotation.get_or_insert_with(|| RootRotation {
                phase: RotationPhase::Trusting,
                other_root: certificate.clone(),
                sealed_key: sealed_key.clone(),
                skips_down: false,
                started_at: tx.wall,
            });
            rotation.skips_down |= skips_down;
        }
        TrustChange::Confirm { node, step } => confirm(tx, node, *step),
        TrustChange::Advance if awaited_nodes(view).is_some_and(|it| it.is_empty()) => {
            advance(&mut cluster.status, tx.ids);
        }
        TrustChange::Advance => {}
        TrustChange::AddTicket(ticket) => add_ticket(trust, ticket, tx.wall)?,
        TrustChange::Join { ticket, key, .. } => {
            let found = trust
                .tickets
                .iter_mut()
                .find(|it| it.digest == *ticket && it.expires_at > tx.wall && it.used_by.is_none());
            let found = found.ok_or_else(|| forbidden("the join token has expired or was used"))?;
            found.used_by = found.is_single_use.then_some(*key);
        }
        TrustChange::Approve(images) => images.iter().for_each(|it| approve(trust, it)),
    }
    if cluster != **old {
        tx.put(cluster);
    }
    if let TrustChange::Join { request, .. } = change {
        return super::write(tx, request);
    }
    Ok(Response::Done)
}

fn confirm(tx: &mut Transaction<'_>, node: &NodeId, step: u64) {
    let view = tx.base();
    if let Some(node) = view
        .node(node)
        .filter(|it| it.root_step != step && step == root_step(view))
    {
        tx.put(Node {
            root_step: step,
            ..Node::clone(node)
        });
    }
}

fn advance(status: &mut ClusterStatus, ids: &mut IdGen) {
    let Some(mut rotation) = status.trust.rotation.take() else {
        return;
    };
    rotation.phase = match rotation.phase {
        RotationPhase::Trusting => {
            mem::swap(&mut status.root_certificate, &mut rotation.other_root);
            status.sealed_root_key = mem::take(&mut rotation.sealed_key);
            // The join secrets were stored beside the old root's key.
            let [worker, manager] = [(); 2].map(|()| RequestId::mint(ids).to_string());
            status.join_tokens = JoinTokens { worker, manager };
            status.trust.tickets.clear();
            RotationPhase::Reissuing
        }
        RotationPhase::Reissuing => {
            rotation.other_root.clear();
            RotationPhase::Retiring
        }
        RotationPhase::Retiring => return,
    };
    status.trust.rotation = Some(rotation);
    status.trust.root_step += 1;
}

fn add_ticket(trust: &mut Trust, ticket: &JoinTicket, now: WallTime) -> PlanResult<()> {
    let is_full = trust.tickets.len() >= MAX_TICKETS;
    trust
        .tickets
        .retain(|it| it.expires_at > now && !(is_full && it.used_by.is_some()));
    if trust.tickets.len() >= MAX_TICKETS {
        let message = format!("a cluster has at most {MAX_TICKETS} limited join tokens");
        return Err(Rejection::new(RejectionCode::TooLarge, message)
            .with_hint("`shoal cluster join-token --rotate ROLE` revokes those of a role"));
    }
    trust.tickets.push(ticket.clone());
    Ok(())
}

fn approve(trust: &mut Trust, image: &ApprovedImage) {
    let name = image_name(&image.name).to_owned();
    trust.images.retain(|it| it.name != name);
    trust.images.push(ApprovedImage {
        name,
        digest: image.digest.clone(),
    });
    trust
        .images
        .drain(..trust.images.len().saturating_sub(MAX_APPROVED_IMAGES));
}
