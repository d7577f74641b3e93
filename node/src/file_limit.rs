//! Raises the soft limit on open files towards the hard limit.
//!
//! Shells and service managers set 1,024 for the sake of programs that use `select`, but a node needs several
//! descriptors per container and connection. Containers inherit the raised limit, as Docker's do.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The limit that Docker's containers have. A higher one slows down programs that close every possible
/// descriptor.
const MAX_OPEN_FILES: u64 = 1 << 20;

/// Raises the soft limit. A failure is only logged.
pub fn raise() {
    let limit = getrlimit(Resource::Nofile);
    let raised = raised(limit);
    if raised != limit
        && let Err(error) = setrlimit(Resource::Nofile, raised)
    {
        tracing::warn!(%error, limit = limit.current, "cannot raise the limit on open files");
    }
}

/// Returns the limits to set. In an `Rlimit`, `None` means unlimited.
fn raised(limit: Rlimit) -> Rlimit {
    let target = limit.maximum.unwrap_or(MAX_OPEN_FILES).min(MAX_OPEN_FILES);
    Rlimit {
        current: limit.current.map(|current| current.max(target)),
        maximum: limit.maximum,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn never_lowered_and_never_above_the_hard_limit() {
        for (current, maximum, expect) in [
            (Some(1024), Some(524_288), Some(524_288)),
            (Some(1024), Some(4096), Some(4096)),
            (Some(1024), None, Some(MAX_OPEN_FILES)),
            (
                Some(MAX_OPEN_FILES * 2),
                Some(MAX_OPEN_FILES * 4),
                Some(MAX_OPEN_FILES * 2),
            ),
            (None, None, None),
        ] {
            let found = raised(Rlimit { current, maximum });
            assert_eq!((found.current, found.maximum), (expect, maximum));
        }
    }
}
