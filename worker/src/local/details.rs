//! The details of one container for `inspect`: its health log and the paths of its network files.

use super::LocalService;
use crate::tasks::translate;
use shoal_api::v1;

impl LocalService {
    /// Returns the details of a task's container, or `None` if this node does not know the task.
    pub(super) fn describe_container(&self, task: &str) -> Option<v1::ContainerDetailsResponse> {
        let board = self.board()?;
        let task = task.parse().ok()?;
        let posted = board.get(&task)?;
        let files = translate::files_id(&posted.container, &posted.task);
        let paths = self.runtime.network_file_paths(&files);
        let [hostname_path, hosts_path, resolv_conf_path] = paths.map(|path| path.display().to_string());
        let mut details = v1::ContainerDetailsResponse {
            failing_streak: 0,
            health_log: Vec::new(),
            hostname_path,
            hosts_path,
            resolv_conf_path,
        };
        if let Some(health) = board.health_log(&task) {
            let probes = health.log.probes.iter().map(|(probe, finished)| v1::HealthProbe {
                started_at: health.wall(probe.started_at).0,
                finished_at: health.wall(*finished).0,
                exit_code: probe.exit_code,
                output: probe.output.clone(),
            });
            details.health_log = probes.collect();
            details.failing_streak = health.log.failing_streak;
        }
        Some(details)
    }
}
