//! The replicas of each service, and the leader's list of problems.

use super::page::Page;
use shoal_core::report::explain;
use shoal_manager::{driver::DriverHandle, leader::problems};
use std::collections::BTreeSet;

pub(super) async fn add(page: &mut Page, handle: &DriverHandle) {
    let view = handle.view();
    let mut running = Vec::new();
    let mut desired = Vec::new();
    for service in view
        .services()
        .filter(|it| it.spec.own.is_none() && !it.spec.mode.is_job())
    {
        let labels = vec![("service", service.spec.name.clone())];
        let counts = explain::counts(&view, service);
        running.push((labels.clone(), f64::from(counts.0)));
        desired.push((
            labels,
            f64::from(counts.1.saturating_sub(explain::completed(&view, service))),
        ));
    }
    page.gauges("shoal_service_running_replicas", "Replicas that run", running);
    page.gauges(
        "shoal_service_desired_replicas",
        "Replicas that should run",
        desired,
    );
    if !handle.leader().borrow().established {
        return;
    }
    let series = BTreeSet::from_iter(problems::list(handle).await.iter().map(|problem| {
        let (object, name) = problem.subject.parts();
        [("kind", problem.kind), ("object", object), ("name", name)]
            .map(|(key, value)| (key, value.to_owned()))
    }));
    let help = "A problem that shoal status lists, always 1";
    page.gauges(
        "shoal_problem",
        help,
        series.into_iter().map(|labels| (labels.to_vec(), 1.0)),
    );
}
