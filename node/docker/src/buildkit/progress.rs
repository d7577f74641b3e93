//! Translates build progress into BuildKit's vertices and logs.
//!
//! Shoal only reports the start of a step, so a step ends when the next one starts.

use crate::time;
use sha2::{Digest, Sha256};
use shoal_api::{
    buildkit::{
        Timestamp,
        control::{StatusResponse, Vertex, VertexLog},
    },
    v1::image_build_progress::Progress,
};

fn now() -> Option<Timestamp> {
    let now = time::now();
    Some(Timestamp {
        seconds: now.div_euclid(1_000_000_000),
        nanos: i32::try_from(now.rem_euclid(1_000_000_000)).unwrap_or(0),
    })
}

/// Tracks the current step of a build.
#[derive(Debug)]
pub(crate) struct Steps {
    build: String,
    count: usize,
    current: Option<Vertex>,
}

impl Steps {
    pub(crate) fn new(build: &str) -> Self {
        Self {
            build: build.to_owned(),
            count: 0,
            current: None,
        }
    }

    /// Converts a progress message into a status update, or `None` if the client does not display it.
    pub(crate) fn translate(&mut self, progress: &Progress, is_error: bool) -> Option<StatusResponse> {
        match progress {
            Progress::Status(text) => Some(self.next(text)),
            Progress::Output(data) => self.current.as_ref().map(|step| StatusResponse {
                logs: vec![VertexLog {
                    vertex: step.digest.clone(),
                    timestamp: now(),
                    stream: if is_error { 2 } else { 1 },
                    msg: data.clone(),
                }],
                ..StatusResponse::default()
            }),
            Progress::Done(_) => Some(self.end("")),
            Progress::FilesWanted(_) | Progress::Exported(_) | Progress::StageImage(_) => None,
        }
    }

    /// Ends the current step and starts a new one.
    fn next(&mut self, text: &str) -> StatusResponse {
        let mut update = self.end("");
        self.count += 1;
        let digest = Sha256::digest(format!("{} {}", self.build, self.count));
        let digits: Vec<String> = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        let (name, cached) = match text.strip_suffix(" (cached)") {
            Some(name) => (name, true),
            None => (text, false),
        };
        let step = Vertex {
            digest: format!("sha256:{}", digits.concat()),
            name: name.to_owned(),
            cached,
            started: now(),
            completed: if cached { now() } else { None },
            error: String::new(),
        };
        update.vertexes.push(step.clone());
        self.current = (!cached).then_some(step);
        update
    }

    /// Ends the current step. An empty `error` means success.
    pub(crate) fn end(&mut self, error: &str) -> StatusResponse {
        let ended = self.current.take().map(|step| Vertex {
            completed: now(),
            error: error.to_owned(),
            ..step
        });
        StatusResponse {
            vertexes: ended.into_iter().collect(),
            logs: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_end_when_the_next_begins() {
        let mut steps = Steps::new("b");
        let status = |text: &str| Progress::Status(text.to_owned());
        let first = steps.translate(&status("FROM a"), false).unwrap();
        assert_eq!(
            (first.vertexes.len(), first.vertexes[0].name.as_str()),
            (1, "FROM a")
        );
        let log = steps.translate(&Progress::Output(b"x".to_vec()), true).unwrap();
        assert_eq!(
            (log.logs[0].stream, &log.logs[0].vertex),
            (2, &first.vertexes[0].digest)
        );
        let second = steps.translate(&status("RUN b (cached)"), false).unwrap();
        let [ended, cached] = &second.vertexes[..] else {
            panic!("{second:?}");
        };
        assert!(ended.digest == first.vertexes[0].digest && ended.completed.is_some());
        assert!(cached.cached && cached.completed.is_some() && cached.name == "RUN b");
        steps.translate(&status("RUN c"), false);
        assert_eq!(steps.end("it failed").vertexes[0].error, "it failed");
        assert!(steps.end("").vertexes.is_empty());
    }
}
