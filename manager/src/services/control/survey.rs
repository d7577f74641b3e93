//! Collects the facts about nodes and images that `shoal_core::review::data` needs.
//!
//! A survey never fails a write. Nodes and registries that do not respond in time are left out.

use super::ControlService;
use futures::{StreamExt as _, stream};
use shoal_api::v1;
use shoal_core::{
    model::{HostPath, MAX_HOST_PATHS, NodeId, NodeState, Role, ServiceId, VolumeDriver},
    review::{
        Finding,
        data::{DataReview, NodeSurvey, Survey, SurveyQueries, SurveyedPath},
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::ready,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Maximum number of nodes queried, managers first. Each query requires the node to open a connection.
const MAX_NODES_QUERIED: usize = 64;

/// Maximum number of concurrent queries of one kind.
const CONCURRENCY: usize = 16;

/// The timeout for one node, which may have failed without being marked down yet.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a whole survey, since a user is waiting.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The parts of a deploy request that affect a survey.
#[derive(Debug, Default)]
pub(super) struct SurveyOptions {
    pub(super) project_paths: Vec<String>,
    pub(super) may_query_registries: bool,
}

impl ControlService {
    /// Returns the warnings about the data of services that were written after `before`.
    pub(super) async fn review_services(&self, before: &StoreView, ids: &[ServiceId]) -> Vec<String> {
        let after = &self.handle.view();
        let reviews = stream::iter(ids.to_vec()).map(|id| async move {
            self.review(
                DataReview::of_service(before, after, &id),
                SurveyOptions::default(),
            )
            .await
        });
        let warnings = Finding::messages(reviews.buffered(CONCURRENCY).concat().await);
        BTreeSet::from_iter(warnings).into_iter().collect()
    }

    async fn review(&self, review: Option<DataReview<'_>>, options: SurveyOptions) -> Vec<Finding> {
        let Some(review) = review else {
            return Vec::new();
        };
        review.findings(&self.survey(&review, options).await)
    }

    pub(super) async fn survey(&self, review: &DataReview<'_>, options: SurveyOptions) -> Survey {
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
        let project_paths = options.project_paths.into_iter().collect();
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
