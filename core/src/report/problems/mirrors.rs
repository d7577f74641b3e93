//! Mirrors that are not in sync, could not fail over, or are nearly full.

use super::{Problem, Subject};
use crate::{
    data::{
        mirror::{self, status},
        volumes::holds::is_lost,
    },
    store::StoreView,
};

const FULL_PERCENT: u32 = 80;

pub(super) fn all(view: &StoreView) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, it) in mirror::all(view) {
        let subject = Subject::Volume(name.clone());
        let used = it.primary.report.used_percent;
        if status::trouble(view, it).is_some() || (it.has_data() && !it.in_sync) {
            let origin = it
                .copies()
                .find(|it| is_lost(view, &it.node))
                .map(|it| Subject::Node(status::host(view, &it.node).to_owned()));
            problems.push(Problem {
                origin,
                ..subject.has(
                    "mirror-degraded",
                    status::describe(view, it),
                    "see `shoal volume ls --cluster`",
                )
            });
        }
        problems.extend(status::failover_obstacle(view, name, it).map(|cause| {
            subject.has(
                "mirror-no-failover",
                cause,
                format!("change that, or run `shoal volume update {name} --standby NODE`"),
            )
        }));
        if used >= FULL_PERCENT {
            problems.push(subject.has(
                "mirror-full",
                format!("it is {used}% full, in bytes or in the number of files"),
                format!("raise `x-shoal.mirror`, or run `shoal volume update {name} --mirror SIZE`"),
            ));
        }
    }
    problems
}
