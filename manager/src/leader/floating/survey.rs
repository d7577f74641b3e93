//! Asks nodes whether they can hold a floating address, and how well they would serve its visitors.

use super::{AddressKeeper, Assignment, node_address};
use futures::{Stream, StreamExt as _, stream};
use shoal_api::v1;
use shoal_core::{
    model::{NodeId, ServiceId},
    routing::floating::{self, GatewayResponse, Reach},
};
use std::{collections::BTreeSet, pin::pin, time::Duration};
use tokio::time::timeout;

/// Covers a node's probes.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of nodes that are asked at a time, and that are compared.
const CONCURRENT_CHECKS: usize = 8;

/// The result of a holder's check.
#[derive(Debug)]
pub(super) enum Verdict {
    Fit(Reach),
    /// It does not respond, so only its earlier reports count. The heartbeats decide whether it is down.
    Silent(Reach),
    /// It cannot hold the address, for this reason, or there is no holder.
    Unfit(Option<String>),
}

/// A candidate's reach, or its obstacle.
type Offer = Result<(NodeId, Reach), String>;

impl Verdict {
    pub(super) fn is_holding(&self) -> bool {
        matches!(self, Self::Fit(_))
    }

    pub(super) fn is_bad(&self) -> bool {
        !matches!(self, Self::Fit(reach) | Self::Silent(reach) if reach.is_flawless())
    }
}

impl AddressKeeper {
    /// Returns the best candidate that can take the address, or why there is none.
    pub(crate) async fn find_holder(&self, it: &Assignment) -> Result<NodeId, String> {
        let mut offers = pin!(self.offers(it, BTreeSet::new(), usize::MAX));
        let mut fit = Vec::new();
        let mut first_obstacle = None;
        while fit.len() < CONCURRENT_CHECKS
            && let Some(offer) = offers.next().await
        {
            match offer {
                Ok((node, reach)) if reach.is_flawless() => return Ok(node),
                Ok(flawed) => fit.push(flawed),
                Err(obstacle) => first_obstacle = first_obstacle.or(Some(obstacle)),
            }
        }
        let best = fit.into_iter().reduce(|best, next| {
            if next.1.is_better_than(&best.1) {
                next
            } else {
                best
            }
        });
        best.map(|(node, _)| node).ok_or_else(|| {
            first_obstacle.unwrap_or_else(|| {
                "no active node matches the constraints of the address and of --route-nodes".to_owned()
            })
        })
    }

    /// Returns a node that would serve visitors better than the holder does.
    pub(super) async fn find_better(&self, it: &Assignment, holder: &Reach) -> Option<NodeId> {
        let mut offers = pin!(self.offers(it, holder.unserved.clone(), CONCURRENT_CHECKS));
        while let Some(offer) = offers.next().await {
            if let Ok((node, reach)) = offer
                && reach.is_better_than(holder)
                && it.state.holder.as_ref() != Some(&node)
            {
                return Some(node);
            }
        }
        None
    }

    pub(super) async fn examine_holder(&self, it: &Assignment, node: &NodeId) -> Verdict {
        let request = self.request(it, true, &self.suspects(node));
        match self.ask(node, request).await {
            Some(response) if response.obstacle.is_empty() => {
                Verdict::Fit(response.reach.map(reach).unwrap_or_default())
            }
            Some(response) => Verdict::Unfit(Some(response.obstacle)),
            None => {
                let view = self.handle.view();
                let unserved = view
                    .node(node)
                    .map(|node| floating::cut_off_services(&view, node));
                Verdict::Silent(Reach {
                    unserved: unserved.unwrap_or_default(),
                    ..Reach::default()
                })
            }
        }
    }

    /// Asks the holder to prepare the address's move, and returns whether it still has open requests.
    pub(super) async fn is_busy(&self, it: &Assignment, node: &NodeId) -> bool {
        let request = v1::CheckAddressRequest {
            prepare_move: true,
            ..self.request(it, true, &BTreeSet::new())
        };
        self.ask(node, request)
            .await
            .is_some_and(|response| response.is_busy)
    }

    /// Asks a node whether another machine has the address.
    pub(crate) async fn probe(&self, it: &Assignment, node: &NodeId) -> Option<v1::CheckAddressResponse> {
        let request = v1::CheckAddressRequest {
            probe: true,
            ..self.request(it, false, &BTreeSet::new())
        };
        self.ask(node, request).await
    }

    /// Asks up to `limit` candidates in the order of preference. Each also tries to reach these services.
    fn offers(
        &self,
        it: &Assignment,
        services: BTreeSet<ServiceId>,
        limit: usize,
    ) -> impl Stream<Item = Offer> {
        let view = self.handle.view();
        let mut candidates = floating::candidates(&view, &it.state.spec);
        if let Some(holder) = &it.state.holder
            && !it.state.spec.hook.is_empty()
        {
            // Take turns, so that each node's hook is tried.
            candidates.sort_by_key(|node| (node.id <= *holder, node.id.clone()));
        }
        let checks = candidates.into_iter().take(limit).map(|node| {
            let id = node.id.clone();
            let name = node.name().to_owned();
            let request = self.request(it, false, &(&services | &self.suspects(&id)));
            async move {
                let obstacle = match self.ask(&id, request).await {
                    Some(response) if response.obstacle.is_empty() => {
                        return Ok((id, response.reach.map(reach).unwrap_or_default()));
                    }
                    Some(response) => response.obstacle,
                    None => "it does not respond".to_owned(),
                };
                Err(format!("no node can take the address; on {name}, {obstacle}"))
            }
        });
        stream::iter(Vec::from_iter(checks)).buffered(CONCURRENT_CHECKS)
    }

    fn suspects(&self, id: &NodeId) -> BTreeSet<ServiceId> {
        let view = self.handle.view();
        let reports = self.handle.proxy_reports.current();
        let report = reports.get(id).map_or(&[][..], |report| &report.problems);
        view.node(id)
            .map(|node| floating::suspect_services(&view, node, report))
            .unwrap_or_default()
    }

    fn request(
        &self,
        it: &Assignment,
        holds: bool,
        services: &BTreeSet<ServiceId>,
    ) -> v1::CheckAddressRequest {
        v1::CheckAddressRequest {
            address: Some(node_address(it.address, &it.state, holds)),
            needs_proxy: floating::needs_proxy(&self.handle.view()),
            services: services.iter().map(ToString::to_string).collect(),
            ..v1::CheckAddressRequest::default()
        }
    }

    async fn ask(&self, node: &NodeId, request: v1::CheckAddressRequest) -> Option<v1::CheckAddressResponse> {
        let response = timeout(CHECK_TIMEOUT, self.nodes.client(node).check_address(request)).await;
        Some(response.ok()?.ok()?.into_inner())
    }
}

fn reach(message: v1::AddressReach) -> Reach {
    Reach {
        gateway: match message.gateway() {
            v1::GatewayResponse::Unspecified => None,
            v1::GatewayResponse::None => Some(GatewayResponse::None),
            v1::GatewayResponse::Neighbour => Some(GatewayResponse::Neighbour),
            v1::GatewayResponse::Echo => Some(GatewayResponse::Echo),
        },
        is_firewalled: message.firewalled,
        unserved: message
            .unserved
            .into_iter()
            .filter_map(|id| id.parse().ok())
            .collect(),
    }
}
