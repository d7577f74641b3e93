//! Named points of a write's way at which a test build ends `shoald`.
//!
//! As the worker's points for tasks: [`POINTS`] is the closed table that a test goes through. Who strikes
//! is set once by the node, which knows where a test names its point; in other builds nobody is set.

/// Every point, in the order in which a write meets them.
pub const POINTS: &[&str] = &[
    "manager.write.1-asked",
    "manager.write.2-on-its-way",
    "manager.write.3-synced",
    "manager.write.4-applied",
    "manager.write.5-published",
    "manager.write.6-answered",
    "manager.assign.1-made",
    "manager.report.1-durable",
];

/// Ends the process, if a test has named this point.
pub type Strike = fn(&str);

static STRIKE: std::sync::OnceLock<Strike> = std::sync::OnceLock::new();

/// Sets who strikes. The first call counts.
pub fn install(strike: Strike) {
    STRIKE.get_or_init(|| strike);
}

/// Ends this process if a test has named this point.
pub(crate) fn reached(point: &str) {
    if let Some(strike) = STRIKE.get() {
        assert!(POINTS.contains(&point), "{point} is not in the table");
        strike(point);
    }
}
