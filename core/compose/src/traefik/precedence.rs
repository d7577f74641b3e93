//! Reconciles Traefik's priorities with the rule of routes, that the most specific path wins.
//!
//! The requests whose most specific pattern is P match exactly the patterns that cover P. So P becomes a route if its router
//! outranks theirs. Otherwise it is left out, and its requests reach the route that Traefik would have chosen.

use super::{router::RouteKeys, rule::Pattern};
use shoal_core::model::ANY_HOST;
use std::collections::BTreeMap;

/// The patterns of one host are compared in pairs.
const MAX_PER_HOST: usize = 256;

/// One pattern of a router.
#[derive(Clone)]
pub(super) struct Candidate {
    /// The index of the compose service.
    pub(super) service: usize,
    pub(super) router: String,
    pub(super) pattern: Pattern,
    pub(super) scheme: Scheme,
    pub(super) priority: i64,
    /// `None` if Traefik answers itself: with a redirect to HTTPS, or an internal service.
    pub(super) keys: Option<RouteKeys>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scheme {
    Http,
    /// Traefik's own configuration decides.
    Unknown,
    Https,
}

pub(super) enum Verdict {
    Route,
    Unneeded,
    Shadowed(String),
    Conflict(String),
}

/// Returns the candidates by host. Those without a host compete on every host.
pub(super) fn by_host(all: &[Candidate]) -> Result<BTreeMap<&str, Vec<&Candidate>>, String> {
    let mut hosts: BTreeMap<&str, Vec<&Candidate>> = BTreeMap::new();
    all.iter()
        .for_each(|it| hosts.entry(&it.pattern.host).or_default().push(it));
    let everywhere = hosts.get(ANY_HOST).cloned().unwrap_or_default();
    for (host, candidates) in &mut hosts {
        if *host != ANY_HOST {
            candidates.extend(&everywhere);
        }
        if candidates.len() > MAX_PER_HOST {
            return Err(format!("expected at most {MAX_PER_HOST} rules for {host}"));
        }
    }
    Ok(hosts)
}

/// Decides about a candidate, given all those of its host.
pub(super) fn judge(own: &Candidate, all: &[&Candidate]) -> Verdict {
    let rivals = || {
        all.iter().filter(|it| {
            it.pattern.covers(&own.pattern) && (it.service, &it.keys) != (own.service, &own.keys)
        })
    };
    let best = all
        .iter()
        .filter(|it| it.pattern.covers(&own.pattern))
        .max_by_key(|it| it.rank());
    if let Some(best) = best.filter(|it| it.rank() > own.rank()) {
        let is_same = (best.service, &best.keys) == (own.service, &own.keys);
        return match (own.scheme, best.scheme) {
            _ if is_same || own.keys.is_none() => Verdict::Unneeded,
            (Scheme::Https, Scheme::Unknown) => Verdict::Conflict(format!(
                "router {} may take precedence; give it entrypoints",
                best.router
            )),
            _ => Verdict::Shadowed(format!(
                "router {} takes precedence, so this one gets no route",
                best.router
            )),
        };
    }
    let is_undecided = |it: &&&Candidate| {
        it.keys.is_some()
            && (own.keys.is_none()
                || it.rank() == own.rank()
                || ((own.scheme, it.scheme) == (Scheme::Unknown, Scheme::Https) && is_less_private(own, it)))
    };
    match (rivals().find(is_undecided), &own.keys) {
        (Some(other), _) => Verdict::Conflict(format!(
            "router {} serves {} with other settings",
            other.router, own.pattern.path
        )),
        (None, Some(_)) => Verdict::Route,
        (None, None) => Verdict::Unneeded,
    }
}

impl Candidate {
    /// A host with a router for HTTPS redirects to it, so routers for HTTP come last.
    fn rank(&self) -> (bool, i64) {
        (self.scheme != Scheme::Http, self.priority)
    }
}

fn is_less_private(one: &Candidate, other: &Candidate) -> bool {
    let value = |it: &Candidate, key: &str| it.keys.as_ref()?.get(key).cloned();
    ["allow", "basic_auth_users", "forward_auth"]
        .iter()
        .any(|key| value(other, key).is_some() && value(one, key) != value(other, key))
}
