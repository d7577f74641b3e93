//! The `Mirrors` service, and the part of moves and recoveries that concerns mirrors.

use super::{RpcResult, VolumesService, record};
use crate::services::author::Author;
use crate::{access::caller_node, leader::mirrors::lists};
use shoal_api::batch::BatchItem as _;
use shoal_api::{
    convert::{Malformed, error_details},
    v1::{self, ErrorCode, change_mirror_request::Change, mirrors_server::Mirrors},
};
use shoal_core::{
    data::{
        mirror::{
            self,
            placement::{self, Probes},
            status, steering,
        },
        volumes::holds::is_lost,
    },
    model::{Handover, NodeId},
    request::{MirrorChange, MirrorSync, Request as Write},
};
use std::collections::BTreeSet;
use tonic::{Request, Response, Status};

/// A node's message is replicated. This fits a record and three long errors.
const MAX_SYNC_BYTES: usize = 32 << 10;

#[tonic::async_trait]
impl Mirrors for VolumesService {
    async fn change_mirror(
        &self,
        request: Request<v1::ChangeMirrorRequest>,
    ) -> RpcResult<v1::ChangeMirrorResponse> {
        let author = &Author::of(&request)?;
        let v1::ChangeMirrorRequest {
            name,
            request_id,
            change,
        } = request.into_inner();
        let change = match change {
            Some(Change::Size(size)) => MirrorChange::Size(size),
            Some(Change::Unmirror(true)) => MirrorChange::Unmirror,
            Some(Change::UnmirrorUnused(true)) => MirrorChange::UnmirrorUnused,
            Some(Change::Delete(true)) => MirrorChange::Delete,
            Some(Change::Standby(node)) => MirrorChange::Standby(node),
            _ => return Err(Malformed::new("change", "is missing").into()),
        };
        let is_deletion = change == MirrorChange::Delete;
        let probes = if is_deletion {
            Probes::new()
        } else {
            self.mirrors.probe(vec![name.clone()]).await
        };
        let is_sized = matches!(change, MirrorChange::Size(_));
        self.write_mirror(author, &name, change, probes, &request_id)
            .await?;
        let view = self.handle.view();
        let obstacle = if is_sized {
            mirror::of(&view, &name).and_then(|it| status::failover_obstacle(&view, &name, it))
        } else {
            None
        };
        let ended = if is_deletion {
            view.cluster_volume(&name).and_then(|it| it.mirror.as_ref())
        } else {
            None
        };
        let absent = ended
            .into_iter()
            .flat_map(|it| &it.retired)
            .filter(|it| is_lost(&view, it));
        let mut warnings = Vec::from_iter(absent.map(|it| {
            format!(
                "node {} is down, and still has a copy of {name}",
                status::host(&view, it)
            )
        }));
        warnings.extend(obstacle.map(|it| format!("volume {name} cannot fail over: {it}")));
        Ok(Response::new(v1::ChangeMirrorResponse { warnings }))
    }

    async fn sync_mirror(
        &self,
        request: Request<v1::SyncMirrorRequest>,
    ) -> RpcResult<v1::SyncMirrorResponse> {
        let author = &Author::of(&request)?;
        let node =
            caller_node(request.extensions()).ok_or_else(|| Status::permission_denied("expected a node"))?;
        let name = request.get_ref().name.clone();
        let view = self.handle.view();
        if view.is_on_hold() || view.cluster().is_none_or(|it| it.spec.is_implicit) {
            return Ok(Response::new(v1::SyncMirrorResponse::default()));
        }
        let change = MirrorChange::Sync(Box::new(parse_sync(node.clone(), request.into_inner())?));
        let is_accepted = match self.write_mirror(author, &name, change, Probes::new(), "").await {
            Err(error) if error_details(&error).code() == ErrorCode::Stale => false,
            result => result.map(|()| true)?,
        };
        // A former leader could return an outdated record.
        let view = self
            .handle
            .read_index()
            .await
            .map_err(|it| Status::unavailable(it.to_string()))?;
        let record = view.cluster_volume(&name).and_then(|it| it.mirror.as_ref());
        let own = record.filter(|it| lists(it, &node));
        let peer = own.and_then(|it| {
            view.node(&it.copies().find(|it| it.node != node)?.node)?
                .description
                .as_ref()
        });
        Ok(Response::new(v1::SyncMirrorResponse {
            mirror: own.cloned().map(Into::into),
            is_confirmed: record.is_none_or(|it| it.is_confirmed(view.epoch())),
            is_accepted,
            // The node may be needed as the next standby, so it does not wait for a lost one.
            may_delete: own.is_some_and(|it| {
                !it.has_data()
                    || it.in_sync
                    || (!steering::has_failed(&view, &it.primary)
                        && it
                            .standby
                            .as_ref()
                            .is_none_or(|it| steering::has_failed(&view, it)))
            }),
            peer: peer.map(|it| it.address.clone()).unwrap_or_default(),
            images: placement::standby_images(&view, &node),
        }))
    }
}

fn parse_sync(node: NodeId, message: v1::SyncMirrorRequest) -> Result<MirrorSync, Malformed> {
    if message.encoded_len() > MAX_SYNC_BYTES {
        return Err(Malformed::new("known", "is too large"));
    }
    let proposal = message
        .proposal
        .map(|_| message.proposal().try_into())
        .transpose()?;
    Ok(MirrorSync {
        node,
        proposal: message
            .generation
            .map(TryInto::try_into)
            .transpose()?
            .zip(proposal),
        known: message
            .known_as
            .parse()
            .ok()
            .zip(message.known.map(TryInto::try_into).transpose()?),
        report: message.report.map(TryInto::try_into).transpose()?,
    })
}

impl VolumesService {
    async fn write_mirror(
        &self,
        author: &Author,
        name: &str,
        change: MirrorChange,
        probes: Probes,
        request_id: &str,
    ) -> Result<(), Status> {
        let name = name.to_owned();
        self.write(author, Write::ChangeMirror { name, change, probes }, request_id)
            .await
    }

    /// Moves the mirrors among `names`, and takes them out of it.
    pub(super) async fn move_mirrors(
        &self,
        author: &Author,
        names: &mut BTreeSet<String>,
        to: Option<&String>,
        response: &mut v1::StartedOperations,
    ) -> Result<(), Status> {
        let view = self.handle.view();
        for (name, it) in Vec::from_iter(mirror::all(&view).filter(|it| names.remove(it.0))) {
            let target = to.cloned().or(it.standby.as_ref().map(|it| it.node.to_string()));
            let id = target
                .as_ref()
                .and_then(|it| shoal_core::store::resolve::node(&view, it).ok());
            response
                .mirrors
                .insert(name.clone(), id.map(|it| it.id.to_string()).unwrap_or_default());
            // It may have moved with an earlier one of its group.
            if mirror::of(&self.handle.view(), name).is_some_and(|now| now.term == it.term) {
                let probes = self.mirrors.probe(Vec::new()).await;
                self.write_mirror(author, name, MirrorChange::Move(target), probes, "")
                    .await?;
            }
        }
        Ok(())
    }

    /// Recovers the mirrors that wait for the lost nodes. Returns those that must not be restored from a backup.
    pub(super) async fn recover_mirrors(
        &self,
        author: &Author,
        request: &v1::RecoverVolumesRequest,
        response: &mut v1::StartedOperations,
    ) -> Result<BTreeSet<String>, Status> {
        let view = self.handle.view();
        let mut kept = BTreeSet::new();
        let is_named = |id: &NodeId| {
            request
                .node
                .as_ref()
                .is_none_or(|it| it == status::host(&view, id) || id.as_str().starts_with(it))
        };
        for (name, it) in Vec::from_iter(mirror::all(&view)) {
            let Some(lost) = it
                .copies()
                .find(|it| steering::has_failed(&view, it) && is_named(&it.node))
                .map(|it| &it.node)
            else {
                continue;
            };
            // A copy whose node is only starting may be much newer than the backup.
            if request.use_copy == Some(false)
                || it
                    .copies()
                    .all(|it| it.node == *lost || view.node(&it.node).is_none())
                    && request.use_copy.is_none()
            {
                response.warnings.push(format!("a backup brings {name} back as a plain volume; the next deploy or `volume update --mirror` mirrors it again"));
                continue;
            }
            kept.insert(name.clone());
            if it.is_confirmed(view.epoch())
                && (it.handover != Handover::None || placement::is_usable(&view, name, it))
            {
                continue;
            }
            let change = MirrorChange::GiveUp {
                node: lost.clone(),
                consents: request.use_copy.is_some(),
            };
            match self.write_mirror(author, name, change, Probes::new(), "").await {
                Ok(()) => {
                    for copy in it.copies().filter(|it| it.node != *lost) {
                        response.mirrors.insert(name.clone(), copy.node.to_string());
                        response.warnings.push(format!(
                            "{name} continues with one copy, which {}",
                            status::loss(&view, it, copy)
                        ));
                    }
                }
                Err(error) => record(
                    response,
                    ([name].into_iter(), status::host(&view, lost)),
                    Err(error),
                )?,
            }
        }
        Ok(kept)
    }
}
