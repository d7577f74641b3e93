//! Certificates that cannot be obtained, and certificates and tokens that are about to expire.

use super::{Observations, Problem, Subject};
use crate::{
    model::{CredentialKind, NodeState, User, WallTime, calendar::format_utc},
    store::StoreView,
};
use std::time::Duration;

/// The longest notice of an expiry. Something short-lived gets the last sixth of its life, well after an ACME renewal.
const NOTICE: Duration = Duration::from_secs(14 * 24 * 3600);
const NOTICE_FRACTION: u32 = 6;

/// A rotation of the root CA takes seconds unless a node holds it up.
const ROTATION_TIME: Duration = Duration::from_secs(60);

pub(super) fn all(view: &StoreView, seen: &Observations<'_>) -> Vec<Problem> {
    let mut problems = Vec::from_iter(view.users().flat_map(|user| of_user(user, seen.wall)));
    problems.extend(stalled_rotation(view, seen.wall));
    problems.extend(left_behind(view));
    if let Some(cluster) = view.cluster()
        && !crate::routing::certificates::hosts(view).is_empty()
        && let (Some(account), settings) = (&cluster.status.acme_account, &cluster.spec.routing)
        && account.directory == settings.acme
        && account.email != settings.acme_email
    {
        let cause = format!(
            "the ACME server has not accepted the contact {:?}",
            settings.acme_email
        );
        problems.push(Subject::Cluster.has(
            "acme-contact",
            cause,
            "run `shoal cluster update --acme-email ADDRESS`",
        ));
    }
    for (host, certificate) in &seen.certificates {
        let subject = Subject::Route((*host).to_owned());
        let step = "see `shoal route ls`, and then run `shoal route retry` or update the route's secret";
        if !certificate.error.is_empty() {
            problems.push(subject.has("certificate-failed", &certificate.error, step));
        }
        if let Some(issued) = certificate
            .issued
            .as_ref()
            .filter(|it| is_expiring(it.not_before, it.not_after, seen.wall))
        {
            let cause = format!("its certificate is valid until {}", format_utc(issued.not_after));
            problems.push(subject.has("certificate-expiring", cause, step));
        }
    }
    problems
}

fn stalled_rotation(view: &StoreView, now: WallTime) -> Option<Problem> {
    let rotation = view.cluster()?.status.trust.rotation.as_ref()?;
    let node = *crate::plan::trust::awaited_nodes(view)?.first()?;
    (now.since(rotation.started_at) > ROTATION_TIME).then(|| {
        let cause = format!("the rotation of the root CA waits for node {}", node.name());
        Subject::Cluster.has(
            "root-rotation",
            cause,
            "repair or remove the node, or run `shoal cluster ca --rotate --skip-down`",
        )
    })
}

/// Reports the nodes that have no certificate from the current root.
fn left_behind(view: &StoreView) -> impl Iterator<Item = Problem> {
    let step = crate::plan::trust::root_step(view);
    view.nodes()
        .filter(move |it| {
            it.status.state != NodeState::Ready && it.description.is_some() && it.root_step + 1 < step
        })
        .map(|node| {
            Subject::Node(node.name().to_owned()).has(
                "old-root",
                "it has missed a rotation of the root CA",
                "run the command that `shoal cluster join-token worker` prints on it",
            )
        })
}

/// Reports a user's last certificate and last token from shortly before they expire, unless they were issued for a short time.
fn of_user(user: &User, now: WallTime) -> impl Iterator<Item = Problem> {
    let kinds = [
        (CredentialKind::Certificate, "cluster client-cert"),
        (CredentialKind::Token, "token create"),
    ];
    kinds.into_iter().filter_map(move |(kind, command)| {
        let last = user
            .credentials
            .iter()
            .filter(|it| it.kind == kind)
            .max_by_key(|it| it.expires_at)?;
        let start = last.issued_at;
        let end = last.expires_at;
        (end.since(start) > NOTICE && is_expiring(start, end, now)).then(|| {
            let state = if now < end {
                "is valid until"
            } else {
                "has expired at"
            };
            let cause = format!("the newest {} {state} {}", kind.name(), format_utc(end));
            Subject::User(user.name.clone()).has(
                "credential-expiring",
                cause,
                format!("issue another with `shoal {command}`, or remove it or its user"),
            )
        })
    })
}

pub(in crate::report) fn is_expiring(start: WallTime, end: WallTime, now: WallTime) -> bool {
    end.since(now) <= NOTICE.min(end.since(start) / NOTICE_FRACTION)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Credential;

    #[test]
    fn only_the_last_long_lived_token_is_reported_until_it_is_replaced() {
        let day = |number: i64| WallTime(number * 24 * 3_600_000_000_000);
        let count = |ends: &[i64], now| {
            let credentials = ends.iter().map(|end| Credential {
                key_digest: [0; 32],
                issued_at: day(0),
                expires_at: day(*end),
                issued_by: String::new(),
                kind: CredentialKind::Token,
                parent: None,
            });
            let user = User {
                name: "ci".to_owned(),
                meta: Default::default(),
                credentials: credentials.collect(),
                rights: Default::default(),
            };
            of_user(&user, day(now)).count()
        };
        assert_eq!([75, 77, 91].map(|now| count(&[90], now)), [0, 1, 1]);
        assert_eq!((count(&[90, 180], 89), count(&[12], 11)), (0, 0));
    }
}
