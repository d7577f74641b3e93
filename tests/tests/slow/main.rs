//! The host tests that take minutes each. `make test-all` runs them, except for `release`.
//! `make test` runs the short tests of `soak` and `compose_peer`, and the tests of promises.

mod applications;
mod backup_faults;
mod churn;
mod clients;
mod collector;
mod compose_peer;
mod crash;
mod import;
mod outages;
mod plugin_faults;
mod release;
mod setup;
mod soak;
