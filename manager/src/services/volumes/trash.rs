//! Lists the deleted volumes of all nodes, and starts their return.

use super::{VolumesService, refusal_status};
use crate::access::CallScope;
use crate::services::author::Author;
use futures::{StreamExt as _, stream};
use shoal_api::{
    convert::{Malformed, error_details},
    v1,
};
use shoal_core::{
    data::trash::{self, TrashEntry},
    model::{DeletedVolume, Node, NodeId, NodeState},
    request::{OperationRequest, Request as Write, VolumeChange, removed_secret_names},
    store::{resolve, user_scope::volume_filter},
};
use std::{sync::Arc, time::Duration};
use tokio::time::timeout;
use tonic::{Code, Status};

/// How long a node may take to list its trash. It first measures the volumes that were deleted just now.
const LIST_TIMEOUT: Duration = Duration::from_secs(15);

/// Maximum number of nodes that are asked at once. Each has to open a connection.
const CONCURRENCY: usize = 32;

/// Maximum number of volumes that one request names.
const MAX_REFERENCES: usize = 100;

impl VolumesService {
    /// Returns the deleted volumes that the caller may see, on all nodes or on `only` one.
    pub(super) async fn list_trash(
        &self,
        scope: &CallScope,
        only: Option<&NodeId>,
    ) -> v1::ListDeletedVolumesResponse {
        let mut nodes = Vec::from_iter(self.handle.view().nodes().cloned());
        nodes.retain(|node| only.is_none_or(|only| node.id == *only));
        nodes.sort_by(|one, other| one.name().cmp(other.name()));
        let mut lists = stream::iter(nodes)
            .map(|node| self.trash_of(node))
            .buffered(CONCURRENCY);
        let is_visible = |volume: &v1::DeletedVolume| {
            let volume = DeletedVolume::try_from(volume.clone());
            volume.is_ok_and(|volume| scope.rights().is_none_or(|rights| volume.is_visible_to(rights)))
        };
        let mut response = v1::ListDeletedVolumesResponse::default();
        while let Some(listed) = lists.next().await {
            match listed {
                Ok(mut trash) => {
                    trash.volumes.retain(is_visible);
                    response
                        .nodes
                        .extend((!trash.volumes.is_empty()).then_some(trash));
                }
                Err(warning) => response.warnings.push(warning),
            }
        }
        response
    }

    pub(super) async fn undelete(
        &self,
        author: &Author,
        scope: &CallScope,
        request: &v1::UndeleteVolumesRequest,
    ) -> Result<v1::UndeleteVolumesResponse, Status> {
        if !(1..=MAX_REFERENCES).contains(&request.references.len()) {
            return Err(
                Malformed::new("references", format!("expected 1 to {MAX_REFERENCES} volumes")).into(),
            );
        }
        let find_node =
            |reference: &str| resolve::node(&self.handle.view(), reference).map(|node| node.id.clone());
        let only = request
            .node
            .as_deref()
            .map(find_node)
            .transpose()
            .map_err(refusal_status)?;
        let listed = self.list_trash(scope, only.as_ref()).await;
        let entries = entries_of(listed.nodes)?;
        let mut chosen = Vec::new();
        let mut with_secrets = Vec::new();
        for reference in &request.references {
            let secrets = self.removed_secrets(scope, reference);
            // The present data needs its password, and an older volume of that name must not take its place.
            if !secrets.is_empty() {
                with_secrets.push((reference, secrets));
                continue;
            }
            chosen.push(trash::find(&entries, reference).map_err(|mut rejection| {
                rejection.message =
                    Vec::from_iter([rejection.message].into_iter().chain(listed.warnings.clone())).join("; ");
                refusal_status(rejection)
            })?);
        }
        let mut results = Vec::new();
        for (name, secrets) in with_secrets {
            let change = VolumeChange::UndeleteSecrets { name: name.clone() };
            self.write(author, scope.write(Write::ChangeVolumes(change)), "")
                .await?;
            results.push(format!(
                "{name}: the volume is unchanged, and has its secret {} again",
                secrets.join(" and ")
            ));
        }
        let mut started = v1::StartedOperations {
            warnings: listed.warnings,
            ..v1::StartedOperations::default()
        };
        for group in trash::groups(&entries, &chosen) {
            let (plain, managed): (Vec<_>, Vec<_>) = group.into_iter().partition(|entry| {
                scope.rights().is_none() && entry.returns_without_operation(&self.handle.view())
            });
            if let Some(first) = managed.first() {
                let operation = OperationRequest::Undelete {
                    node: first.node.clone(),
                    volumes: managed.iter().map(|entry| entry.volume.clone()).collect(),
                };
                started.ids.push(
                    self.start_as(author, scope, operation, &request.request_id, &first.volume.id)
                        .await?,
                );
            }
            for entry in plain {
                let id = entry.volume.id.clone();
                self.mirrors
                    .nodes
                    .client(&entry.node)
                    .trash_restore(v1::TrashRestoreRequest { id })
                    .await?;
                results.push(format!(
                    "{}: undeleted on node {}",
                    entry.volume.name, entry.hostname
                ));
            }
        }
        Ok(v1::UndeleteVolumesResponse {
            started: Some(started),
            results,
        })
    }

    fn removed_secrets(&self, scope: &CallScope, name: &str) -> Vec<String> {
        let view = self.handle.view();
        if scope
            .rights()
            .is_some_and(|rights| !volume_filter(&view, rights)(name))
        {
            return Vec::new();
        }
        removed_secret_names(&view, name)
    }

    /// Fails with a warning for the user.
    async fn trash_of(&self, node: Arc<Node>) -> Result<v1::NodeTrash, String> {
        let unlisted = |reason: &str| format!("the trash of node {} is not included: {reason}", node.name());
        if node.status.state != NodeState::Ready {
            return Err(unlisted("the node is down"));
        }
        let mut client = self.mirrors.nodes.client(&node.id);
        let listed = match timeout(LIST_TIMEOUT, client.trash_list(v1::TrashListRequest {})).await {
            Ok(Ok(response)) => response.into_inner(),
            // The previous release has no trash.
            Ok(Err(status)) if status.code() == Code::Unimplemented => v1::TrashListResponse::default(),
            Ok(Err(status)) => return Err(unlisted(&error_details(&status).message)),
            Err(_elapsed) => return Err(unlisted("the node does not respond")),
        };
        Ok(v1::NodeTrash {
            node: node.id.to_string(),
            hostname: node.name().to_owned(),
            volumes: listed.volumes,
            period_ns: listed.period_ns,
        })
    }
}

fn entries_of(nodes: Vec<v1::NodeTrash>) -> Result<Vec<TrashEntry>, Malformed> {
    let mut entries = Vec::new();
    for trash in nodes {
        let node: NodeId = trash
            .node
            .parse()
            .map_err(|error| Malformed::new("node", error))?;
        for volume in trash.volumes {
            entries.push(TrashEntry {
                node: node.clone(),
                hostname: trash.hostname.clone(),
                volume: volume.try_into()?,
            });
        }
    }
    Ok(entries)
}
