//! Records the progress of certificates, and starts, promotes or fails canaries.

use super::{
    Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        AcmeAccount, CanaryStatus, Cluster, HostCertificate, Revision, Service, ServiceId, Timestamp,
        UpdateState, WallTime,
    },
    plan::canary,
    request::rejection::{Rejection, RejectionCode},
    routing::{
        certificates::{self, OrderReport},
        routes::{self, MAX_ROUTES},
    },
    store::{ObjectKey, resolve},
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RoutingChange {
    /// Stores the ACME account.
    SetAccount(Option<AcmeAccount>),
    Order {
        host: String,
        directory: String,
        report: OrderReport,
    },
    /// Makes the failed order of this host, or of all hosts, due now.
    Retry {
        host: Option<String>,
    },
    RemoveObsoleteCertificates,
    /// Orders a new certificate for this host, even if it has a valid one.
    Renew {
        host: String,
    },
    Address {
        address: std::net::IpAddr,
        change: super::AddressChange,
    },
    RunHook(super::HookRun),
    /// Removes a hook's run by its name.
    EndHook(String),
    /// Starts, changes or ends the maintenance of a stack.
    Maintain {
        reference: String,
        maintenance: Option<crate::model::Maintenance>,
    },
    /// Lets the update of a service continue beyond its canaries.
    Promote {
        reference: String,
    },
    /// Fails the canaries of the update that began or was resumed at `since`.
    FailCanary {
        service: ServiceId,
        since: Timestamp,
        reason: String,
    },
}

pub(super) fn change(tx: &mut Transaction<'_>, change: &RoutingChange) -> PlanResult<Response> {
    let view = tx.base();
    match change {
        RoutingChange::SetAccount(account) => {
            if let Some(mut cluster) = view.cluster().map(|it| Cluster::clone(it)) {
                cluster.status.acme_account.clone_from(account);
                tx.put(cluster);
            }
        }
        // The server has changed during the order.
        RoutingChange::Order { directory, .. }
            if certificates::directory(view).is_some_and(|it| it != directory) => {}
        RoutingChange::Order {
            host,
            directory,
            report,
        } => {
            let mut certificate = view
                .certificate(host)
                .map(|it| HostCertificate::clone(it))
                .unwrap_or_default();
            certificate.host.clone_from(host);
            certificate.record(directory, report, tx.wall);
            tx.put(certificate);
        }
        RoutingChange::Retry { host } => retry(tx, host.as_deref())?,
        RoutingChange::RemoveObsoleteCertificates => {
            for host in certificates::obsolete(view, tx.wall).take(MAX_ROUTES) {
                tx.delete(ObjectKey::HostCertificate(host.to_owned()));
            }
        }
        RoutingChange::Renew { host } => renew(tx, host)?,
        RoutingChange::Address { address, change } => super::floating::change(tx, *address, change)?,
        RoutingChange::RunHook(run) => super::hook::run(tx, run)?,
        RoutingChange::EndHook(name) => super::hook::end(tx, name),
        RoutingChange::Maintain {
            reference,
            maintenance,
        } => super::maintenance::set(tx, reference, maintenance.as_ref())?,
        RoutingChange::Promote { reference } => promote(tx, reference)?,
        RoutingChange::FailCanary {
            service,
            since,
            reason,
        } => {
            if let Some(service) = view.service(service)
                && service
                    .update
                    .as_ref()
                    .is_some_and(|it| it.since == *since && it.state == UpdateState::Updating)
                && let Some((_, status)) = service.unpromoted_canary()
            {
                let failure = Some(reason.clone());
                tx.put(canary::with_status(
                    service,
                    CanaryStatus {
                        failure,
                        ..status.clone()
                    },
                ));
            }
        }
    }
    Ok(Response::Done)
}

/// Completes the status of an update to a new revision: the routes that it moves, and its canaries.
pub(super) fn begin_update(old: &Service, mut next: Service, needs_test: bool) -> PlanResult<Service> {
    let Some((update, previous)) = next.update.as_mut().zip(next.previous_revision) else {
        return Ok(next);
    };
    update.moved_routes =
        routes::retarget(&mut routes::at_revision(old, previous), &next.spec.routing.routes);
    if !needs_test || next.spec.routing.canary.is_none() || next.spec.mode.replicas() == Some(0) {
        return Ok(next);
    }
    if let Some(route) = update.moved_routes.first() {
        let message =
            format!("route {route} changes its port or protocol, so the canaries would get all requests");
        return Err(
            Rejection::new(RejectionCode::Invalid, message).with_hint("turn canaries off for this update")
        );
    }
    Ok(canary::with_status(&next, CanaryStatus::default()))
}

/// Copies the limits on the service's ports to its current revision.
pub(super) fn record_port_sources(tx: &mut Transaction<'_>, service: &Service) {
    let sources = &service.spec.routing.publish_from;
    if let Some(revision) = tx
        .view
        .revision(&service.revision_key())
        .filter(|it| it.publish_from != *sources)
    {
        tx.put(Revision {
            publish_from: sources.clone(),
            ..Revision::clone(revision)
        });
    }
}

pub(super) fn retry(tx: &mut Transaction<'_>, host: Option<&str>) -> PlanResult<()> {
    let failed = tx.base().certificates().filter(|it| it.failures > 0);
    for certificate in failed.filter(|it| host.is_none_or(|host| host == it.host)) {
        tx.put(HostCertificate {
            next_attempt: tx.wall,
            // The delays start over, so that manual attempts postpone no automatic one.
            failures: 1,
            ..HostCertificate::clone(certificate)
        });
    }
    match host {
        Some(host) if tx.is_empty() => Err(Rejection::new(
            RejectionCode::NotFound,
            format!("no order for {host:?} has failed"),
        )
        .with_hint(
            "`shoal route ls` shows the state of each certificate, and `shoal route renew` replaces one",
        )),
        _ => Ok(()),
    }
}

/// Keeps the certificates that the new ACME server has issued before it was replaced by another.
pub(super) fn return_to_issuer(tx: &mut Transaction<'_>, directory: &str) {
    for stored in tx
        .base()
        .certificates()
        .filter(|it| it.issued_by == directory && !directory.is_empty())
    {
        if let Some(issued) = &stored.issued {
            let mut certificate = HostCertificate::clone(stored);
            certificate.record(directory, &OrderReport::Issued(issued.clone()), WallTime(0));
            tx.put(certificate);
        }
    }
}

fn renew(tx: &mut Transaction<'_>, host: &str) -> PlanResult<()> {
    let view = tx.base();
    if certificates::directory(view).is_none() || !certificates::hosts(view).contains(host) {
        return Err(Rejection::new(
            RejectionCode::NotFound,
            format!("{host:?} gets no certificate from an ACME server"),
        )
        .with_hint("`shoal route ls` shows the source of each certificate"));
    }
    if let Some(stored) = view.certificate(host) {
        tx.put(HostCertificate {
            next_attempt: WallTime(0),
            failures: stored.failures.min(1),
            ..HostCertificate::clone(stored)
        });
    }
    Ok(())
}

/// Removes the certificate of the dashboard's new host. If the host had a route, workers have seen its key.
pub(super) fn discard_certificate(tx: &mut Transaction<'_>, host: &str) {
    if tx.base().certificate(host).is_some() {
        tx.delete(ObjectKey::HostCertificate(host.to_owned()));
    }
}

fn promote(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<()> {
    let service = resolve::service(tx.base(), reference)?;
    let is_paused = service
        .update
        .as_ref()
        .is_some_and(|it| it.state == UpdateState::Paused);
    let problem = match service.unpromoted_canary() {
        None => "has no canaries to promote",
        Some(_) if is_paused => "has a paused update; resume it first, or roll it back",
        Some((_, status)) if status.healthy_since.is_none() => "has canaries that are not healthy",
        Some((_, status)) => {
            tx.put(canary::with_status(
                service,
                CanaryStatus {
                    promoted: true,
                    ..status.clone()
                },
            ));
            return Ok(());
        }
    };
    Err(Rejection::new(
        RejectionCode::Invalid,
        format!("service {:?} {problem}", service.spec.name),
    )
    .with_hint("`shoal service why` shows the state of its update"))
}
