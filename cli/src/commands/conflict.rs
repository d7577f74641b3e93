//! Read-modify-write with retries on version conflicts.
//!
//! Each retry reads the object again and reapplies the change, so that concurrent changes are not lost.
//! Conflicts come not only from other users but also from the cluster itself, for example when it scales a
//! service.

use crate::response::{is_stale, rpc_error};
use anyhow::Result;
use tonic::{Response, Status};

/// Maximum number of attempts. More consecutive conflicts are unlikely to be chance.
const MAX_ATTEMPTS: usize = 10;

/// Calls `attempt`, which reads, modifies and writes an object, until the write has no version conflict or
/// `MAX_ATTEMPTS` is reached. `attempt` returns the result of its write as the inner `Result`.
pub(super) async fn retry_on_conflict<T>(
    mut attempt: impl AsyncFnMut() -> Result<Result<Response<T>, Status>>,
) -> Result<T> {
    let mut attempts = 1;
    loop {
        match attempt().await? {
            Ok(response) => return Ok(response.into_inner()),
            Err(status) if is_stale(&status) && attempts < MAX_ATTEMPTS => attempts += 1,
            Err(status) => return Err(rpc_error(status)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_api::{
        convert::{Details, status},
        v1::ErrorCode,
    };

    /// Rejects the first `rejections` writes with `code`. Returns the outcome and the number of writes.
    async fn check(code: ErrorCode, rejections: usize) -> (Result<&'static str>, usize) {
        let mut writes = 0;
        let outcome = retry_on_conflict(async || {
            writes += 1;
            let rejection = || status(Details::new(code, "refused"));
            Ok(if writes <= rejections {
                Err(rejection())
            } else {
                Ok(Response::new("done"))
            })
        });
        (outcome.await, writes)
    }

    #[tokio::test]
    async fn retries_only_version_conflicts() {
        for (code, rejections, done, writes) in [
            (ErrorCode::Stale, 0, true, 1),
            (ErrorCode::Stale, 3, true, 4),
            (ErrorCode::Stale, usize::MAX, false, MAX_ATTEMPTS),
            (ErrorCode::Invalid, 1, false, 1),
            (ErrorCode::OutcomeUnknown, 1, false, 1),
        ] {
            let (outcome, attempts) = check(code, rejections).await;
            assert_eq!(
                (outcome.is_ok(), attempts),
                (done, writes),
                "{code:?} {rejections}"
            );
        }
    }
}
