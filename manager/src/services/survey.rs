//! Completes the review of a write with the facts about nodes and images that `shoal_core::review::data` needs.
//!
//! A survey never fails a write. Nodes and registries that do not respond in time are left out.

use super::{
    author::{Author, Written, dry_run_of_client},
    control::{Resolver, write::parse_request_id},
    host_paths::HostPathsService,
    refusal_status,
};
use crate::{driver::DriverHandle, routing::NodeRouter};
use futures::{StreamExt as _, stream};
use shoal_api::v1;
use shoal_core::{
    data::host_paths,
    model::{HostPath, MAX_HOST_PATHS, NodeId, NodeState, Role, VolumeDriver},
    request::{Request, Response},
    review::{
        Finding, Transition,
        data::{DataReview, NodeSurvey, Survey, SurveyQueries, SurveyedPath},
    },
    store::{Change, StoreView},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};
use tonic::Status;

/// Maximum number of nodes queried, managers first. Each query requires the node to open a connection.
const MAX_NODES_QUERIED: usize = 64;

/// Maximum number of concurrent queries of one kind.
const CONCURRENCY: usize = 16;

/// The timeout for one node, which may have failed without being marked down yet.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a whole survey, since a user is waiting.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Carries out the writes that can affect data. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Surveyor {
    pub(crate) handle: DriverHandle,
    pub(crate) images: Arc<Resolver>,
    pub(crate) nodes: NodeRouter,
}

/// The parts of a deploy's request that affect its review.
#[derive(Debug, Default)]
pub(super) struct SurveyOptions {
    pub(super) is_plan: bool,
    pub(super) project_paths: Vec<String>,
    pub(super) may_query_registries: bool,
    /// The volumes that must exist. The store does not keep them until an upgrade is finalised.
    pub(super) external_volumes: BTreeSet<String>,
}

impl Surveyor {
    /// Carries out a request within the caller's limits. `id` is the request's id, or empty.
    pub(super) async fn write(&self, author: &Author, request: Request, id: &str) -> Result<Written, Status> {
        Box::pin(self.write_with(author, author.scope.write(request), id, &SurveyOptions::default())).await
    }

    /// Reviews a request and checks it against the caller's gate, but changes nothing.
    pub(super) async fn plan(&self, author: &Author, request: Request) -> Result<Written, Status> {
        let options = SurveyOptions {
            is_plan: true,
            ..SurveyOptions::default()
        };
        let written = Box::pin(self.write_with(author, author.scope.write(request), "", &options)).await?;
        author.check(&written.findings)?;
        Ok(written)
    }

    /// Reviews a request that has the caller's limits and, unless it is a plan or its gate refuses it, carries it out.
    pub(super) async fn write_with(
        &self,
        author: &Author,
        request: Request,
        id: &str,
        options: &SurveyOptions,
    ) -> Result<Written, Status> {
        let current = author.view_for_shortcut(&self.handle).await;
        let before = current.clone().unwrap_or_else(|| self.handle.view());
        let id = parse_request_id(id)?;
        let is_applied = id.as_ref().is_some_and(|id| before.request_outcome(id).is_some());
        let mut plan = match dry_run_of_client(&before, request.clone(), author.gate.client_format) {
            Ok(plan) if options.is_plan || !is_applied => plan,
            Err(rejection) if options.is_plan => return Err(refusal_status(rejection)),
            // The proposal has the outcome: it also sees the entries in flight, and the requests that have taken effect.
            Ok(_) | Err(_) => return author.commit(&self.handle, request, id, Vec::new()).await,
        };
        let after = with_changes(&before, &plan.changes);
        let surveyed = self
            .findings(
                &Transition::new(&before, &after, &plan.changes, request.intent()),
                options,
            )
            .await?;
        plan.review.findings.extend(surveyed.iter().cloned());
        if options.is_plan {
            return Ok(author.report(plan.response, plan.review, true));
        }
        author.check(&plan.review.findings)?;
        if let Response::Stack { id, .. } = &plan.response {
            let paths = HostPathsService::new(self.handle.clone(), self.nodes.clone());
            paths
                .refresh_everywhere(host_paths::of_followers(&after, id))
                .await;
        }
        if plan.changes.is_empty() && current.is_some() {
            return Ok(author.report(plan.response, plan.review, false));
        }
        author.commit(&self.handle, request, id, surveyed).await
    }

    async fn findings(
        &self,
        change: &Transition<'_>,
        options: &SurveyOptions,
    ) -> Result<Vec<Finding>, Status> {
        let reviews = DataReview::of(change);
        let surveys = Vec::from_iter(reviews.iter().map(|review| self.survey(review, options)));
        let surveys: Vec<Survey> = stream::iter(surveys).buffered(CONCURRENCY).collect().await;
        let mut findings = Vec::new();
        let mut known = BTreeSet::new();
        for (review, survey) in reviews.iter().zip(&surveys) {
            review
                .check_external(&options.external_volumes, survey)
                .map_err(refusal_status)?;
            findings.extend(
                review
                    .findings(survey)
                    .into_iter()
                    .filter(|finding| known.insert(finding.clone())),
            );
        }
        Ok(findings)
    }

    async fn survey(&self, review: &DataReview<'_>, options: &SurveyOptions) -> Survey {
        let queries = review.queries();
        let may_query = options.may_query_registries;
        let images = stream::iter(queries.images.clone())
            .map(|(image, digest)| async move {
                let paths = self
                    .images
                    .volumes(&self.nodes, &image, digest.as_deref(), may_query)
                    .await?;
                Some((image, paths))
            })
            .buffer_unordered(CONCURRENCY)
            .filter_map(ready)
            .take_until(sleep(TOTAL_TIMEOUT));
        let (nodes, images) = tokio::join!(self.survey_nodes(&queries), images.collect());
        let project_paths = options.project_paths.iter().cloned().collect();
        Survey {
            nodes,
            images,
            project_paths,
        }
    }

    async fn survey_nodes(&self, queries: &SurveyQueries) -> BTreeMap<NodeId, NodeSurvey> {
        let asks_all = !queries.paths.is_empty() || !queries.volumes.is_empty();
        let nodes: BTreeSet<_> = (self.handle.view().nodes())
            .filter(|node| {
                node.status.state == NodeState::Ready
                    && (asks_all || queries.containers.contains_key(&node.id))
            })
            .map(|node| (node.spec.role != Role::Manager, node.id.clone()))
            .collect();
        stream::iter(nodes.into_iter().take(MAX_NODES_QUERIED))
            .map(|(_, node)| async move {
                let (found, drivers) = tokio::join!(
                    self.survey_paths(&node, queries),
                    self.survey_drivers(&node, queries)
                );
                (
                    node,
                    NodeSurvey {
                        drivers: drivers.unwrap_or_default(),
                        ..found.unwrap_or_default()
                    },
                )
            })
            .buffer_unordered(CONCURRENCY)
            .take_until(sleep(TOTAL_TIMEOUT))
            .collect()
            .await
    }

    async fn survey_paths(&self, node: &NodeId, queries: &SurveyQueries) -> Option<NodeSurvey> {
        let request = v1::HostPathsInspectRequest {
            paths: queries.paths.iter().take(MAX_HOST_PATHS).cloned().collect(),
            docker_volumes: queries.volumes.iter().cloned().collect(),
            containers: queries
                .containers
                .get(node)
                .into_iter()
                .flatten()
                .cloned()
                .collect(),
            ..Default::default()
        };
        let response = timeout(NODE_TIMEOUT, self.nodes.client(node).host_paths_inspect(request)).await;
        let response = response.ok()?.ok()?.into_inner();
        let paths = response.paths.iter().map(|it| SurveyedPath {
            state: match it.state() {
                v1::HostPath::Present => HostPath::Present,
                v1::HostPath::Held => HostPath::Held,
                v1::HostPath::Project => HostPath::Project,
                _ => HostPath::Missing,
            },
            on_network: it.on_network,
            is_file: it.is_file,
            in_memory: it.in_memory,
        });
        Some(NodeSurvey {
            paths: queries.paths.iter().cloned().zip(paths).collect(),
            docker_volumes: response.docker_volumes,
            anonymous_files: response.anonymous_files,
            drivers: BTreeMap::new(),
        })
    }

    async fn survey_drivers(
        &self,
        node: &NodeId,
        queries: &SurveyQueries,
    ) -> Option<BTreeMap<String, VolumeDriver>> {
        queries.volumes.first()?;
        let request = v1::VolumeListRequest::default();
        let response = timeout(NODE_TIMEOUT, self.nodes.client(node).volume_list(request)).await;
        let volumes = response.ok()?.ok()?.into_inner().volumes.into_iter();
        let volumes = volumes.filter(|it| queries.volumes.contains(&it.name));
        Some(
            volumes
                .map(|it| {
                    (
                        it.name,
                        VolumeDriver {
                            name: it.driver,
                            options: it.options,
                        },
                    )
                })
                .collect(),
        )
    }
}

fn with_changes(view: &StoreView, changes: &[Change]) -> StoreView {
    let mut view = view.clone();
    for change in changes {
        match change {
            Change::Put(object) => view.put(object.clone()),
            Change::Delete(key) => drop(view.delete(key)),
        }
    }
    view
}
