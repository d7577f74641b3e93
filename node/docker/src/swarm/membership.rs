//! Rejects Swarm requests on a node that is not a manager, with Docker's status and phrases.
//!
//! An implicit cluster has a manager, but is not a swarm to Docker's clients.

use crate::{calls::App, error::ApiError};
use http::StatusCode;
use shoal_api::v1;

const NO_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to \
    connect this node to swarm and try again.";
const WORKER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster \
    state. Please run this command on a manager node or promote the current node to a manager.";
const LOCKED: &str = "Swarm is encrypted and needs to be unlocked before it can be used. Please use \"docker \
    swarm unlock\" to unlock it.";

/// Returns whether only a manager serves the call with this path pattern.
pub(crate) fn needs_manager(path: &str) -> bool {
    let mut segments = path.split('/').skip(1);
    match (segments.next(), segments.next()) {
        (Some("swarm"), Some("init" | "join" | "leave" | "unlock")) => false,
        (Some("swarm" | "nodes" | "services" | "tasks" | "secrets" | "configs"), _) => true,
        _ => false,
    }
}

/// Fails unless this node is a manager of a swarm.
pub(crate) async fn require_manager(app: &App) -> Result<(), ApiError> {
    match obstacle(&app.shoald.status().await?) {
        Some(message) => Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message)),
        None => Ok(()),
    }
}

/// Returns whether Docker's clients see the node as part of a swarm.
pub(super) fn is_in_swarm(status: &v1::StatusResponse) -> bool {
    !status.cluster_id.is_empty() && !status.implicit
}

fn obstacle(status: &v1::StatusResponse) -> Option<&'static str> {
    if status.locked {
        Some(LOCKED)
    } else if !is_in_swarm(status) {
        Some(NO_SWARM)
    } else {
        (status.role() == v1::Role::Worker).then_some(WORKER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cluster_endpoints_need_a_manager() {
        for path in [
            "/swarm",
            "/swarm/unlockkey",
            "/services/{id}/logs",
            "/tasks",
            "/configs/create",
        ] {
            assert!(needs_manager(path), "{path}");
        }
        for path in [
            "/swarm/init",
            "/swarm/leave",
            "/swarm/unlock",
            "/networks",
            "/containers/json",
        ] {
            assert!(!needs_manager(path), "{path}");
        }
    }

    #[test]
    fn names_the_reason_why_the_node_is_no_manager() {
        let manager = v1::StatusResponse {
            cluster_id: "c".to_owned(),
            role: v1::Role::Manager.into(),
            ..v1::StatusResponse::default()
        };
        let with = |change: fn(&mut v1::StatusResponse)| {
            let mut status = manager.clone();
            change(&mut status);
            obstacle(&status)
        };
        assert_eq!(with(|_| {}), None);
        assert_eq!(with(|status| status.cluster_id.clear()), Some(NO_SWARM));
        assert_eq!(with(|status| status.implicit = true), Some(NO_SWARM));
        assert_eq!(with(|status| status.set_role(v1::Role::Worker)), Some(WORKER));
        assert_eq!(with(|status| status.locked = true), Some(LOCKED));
    }
}
