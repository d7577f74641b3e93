//! Metrics of the routes' certificates, from ACME or from secrets.

use super::page::{Page, number};
use shoal_core::{model::WallTime, store::StoreView};

pub(super) fn add(page: &mut Page, view: &StoreView) {
    let certificates = shoal_manager::route_certificates(view);
    let labelled = || {
        certificates
            .iter()
            .map(|(host, it)| (vec![("host", (*host).to_owned())], it))
    };
    let expiries = labelled().filter_map(|(labels, it)| {
        Some((
            labels,
            number(it.issued.as_ref()?.not_after.since(WallTime(0)).as_secs()),
        ))
    });
    page.gauges(
        "shoal_certificate_expiry_timestamp_seconds",
        "When the host's certificate expires",
        expiries,
    );
    let failures = labelled().map(|(labels, it)| (labels, it.failures.into()));
    page.gauges(
        "shoal_certificate_failures",
        "Failed orders since the last success, or 1 for an unusable secret",
        failures,
    );
}
