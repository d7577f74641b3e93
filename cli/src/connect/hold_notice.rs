//! Notifies the user, once per command, that a listing describes a restored cluster which is on hold.

use crate::output::note;
use shoal_api::access::ON_HOLD;
use std::sync::atomic::{AtomicBool, Ordering};
use tonic::codegen::http::Response;

static IS_SILENT: AtomicBool = AtomicBool::new(false);

/// Suppresses the notice.
pub(crate) fn silence() {
    IS_SILENT.store(true, Ordering::Relaxed);
}

/// Prints the notice if the response is marked, and returns the response.
pub(super) fn check<B>(response: Response<B>) -> Response<B> {
    if response.headers().contains_key(ON_HOLD) && !IS_SILENT.swap(true, Ordering::Relaxed) {
        note("The cluster is on hold after a restore: no task starts or ends until `shoal cluster resume`.");
    }
    response
}
