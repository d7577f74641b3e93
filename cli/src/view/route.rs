//! Renders routes and the state of their certificates.

use crate::{
    output::{Column, Listing, one_line},
    units::{ago, human_duration, rfc3339},
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{HostCertificate, HttpRoute, WallTime};

const COLUMNS: &[Column] = &[
    Column::new("Route", "ROUTE"),
    Column::new("Service", "SERVICE"),
    Column::new("Target", "TARGET"),
    Column::new("Tasks", "TASKS"),
    Column::new("Auth", "AUTH"),
    Column::new("Certificate", "CERTIFICATE"),
    Column::hidden("Expires", "EXPIRES"),
];

pub(crate) fn listing(mut response: v1::ListRoutesResponse, now: WallTime) -> Result<Listing> {
    let has_acme = response
        .settings
        .is_some_and(|settings| !settings.acme.is_empty());
    response.routes.sort_by_cached_key(|it| {
        it.route
            .as_ref()
            .map(|route| (route.host.clone(), route.path.clone()))
    });
    let mut listing = Listing::new(COLUMNS);
    for summary in response.routes.into_iter().chain(response.dashboard) {
        let route = HttpRoute::try_from(summary.route.unwrap_or_default())?;
        let certificate = HostCertificate::try_from(summary.certificate.unwrap_or_default())?;
        let auth = [
            route.has_basic_auth().then_some("basic"),
            route.forward_auth.as_ref().map(|_| "forward"),
            route.options.allow.first().map(|_| "allow list"),
        ];
        let running = format!("{}/{}", summary.running_tasks, summary.desired_tasks);
        let (target, tasks) = if summary.service.is_empty() {
            ("dashboard".to_owned(), String::new())
        } else if summary.in_maintenance {
            ("maintenance".to_owned(), running)
        } else {
            let redirect = route.redirect.clone();
            (redirect.unwrap_or_else(|| format!(":{}", route.port)), running)
        };
        listing.push(vec![
            route.to_string().into(),
            summary.service.into(),
            target.into(),
            tasks.into(),
            Vec::from_iter(auth.into_iter().flatten()).join(", ").into(),
            describe(&route, &certificate, has_acme, now).into(),
            certificate
                .issued
                .map(|it| rfc3339(it.not_after))
                .unwrap_or_default()
                .into(),
        ]);
    }
    Ok(listing)
}

fn describe(route: &HttpRoute, certificate: &HostCertificate, has_acme: bool, now: WallTime) -> String {
    let until = |time: WallTime| human_duration(time.since(now)).to_lowercase();
    let error = one_line(&certificate.error);
    let next = certificate.next_attempt;
    let state = match &certificate.issued {
        Some(issued) if issued.not_after <= now => {
            format!("expired {}", ago(issued.not_after, now).to_lowercase())
        }
        Some(issued) => format!("valid for {}", until(issued.not_after)),
        None => "self-signed".to_owned(),
    };
    match route.tls.secret() {
        Some(name) if error.is_empty() => format!("secret {name}: {state}"),
        Some(name) => format!("secret {name}: {error}"),
        None if !route.requires_https() => "none, plain HTTP".to_owned(),
        None if !route.uses_acme() => state,
        None if !has_acme => format!("{state}; no ACME server is set"),
        None if next <= now => format!("{state}; ordering"),
        None if error.is_empty() => format!("{state}; renews in {}", until(next)),
        None => format!("{state}; order failed, next attempt in {}: {error}", until(next)),
    }
}
