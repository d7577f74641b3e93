//! Formats the output of `POST /build` as JSON lines: the classic builder's text, or with `version=2`
//! BuildKit's encoded status updates.

use crate::{buildkit::progress::Steps, error::ApiError, images::progress::failure, time};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_api::{
    buildkit::control::StatusResponse,
    v1::{self, image_build_progress::Progress},
};
use tonic::Status;

/// The state of one build's output.
pub(super) struct Output {
    /// Whether to print only the image id.
    quiet: bool,
    names: Vec<String>,
    /// Set for BuildKit's format.
    steps: Option<Steps>,
}

impl Output {
    pub(super) fn classic(quiet: bool, names: Vec<String>) -> Self {
        Self {
            quiet,
            names,
            steps: None,
        }
    }

    pub(super) fn buildkit(quiet: bool) -> Self {
        Self {
            quiet,
            names: Vec::new(),
            steps: Some(Steps::new(&time::now().to_string())),
        }
    }

    pub(super) fn lines(&mut self, message: Result<v1::ImageBuildProgress, Status>) -> Vec<Value> {
        let message = match message {
            Ok(message) => message,
            Err(status) => {
                let error = ApiError::from(status);
                let ended = self.steps.as_mut().map(|steps| trace(&steps.end(&error.message)));
                return ended.into_iter().chain([error_line(&error)]).collect();
            }
        };
        let Some(progress) = &message.progress else {
            return Vec::new();
        };
        match (progress, &mut self.steps) {
            (Progress::Done(image), _) if self.quiet => {
                vec![json!({"aux": {"ID": image.id}}), text(&format!("{}\n", image.id))]
            }
            _ if self.quiet => Vec::new(),
            (_, None) => classic_lines(progress, &message, &self.names),
            (_, Some(steps)) => {
                let mut lines: Vec<Value> = steps
                    .translate(progress, message.stderr)
                    .iter()
                    .map(trace)
                    .collect();
                if let Progress::Done(image) = progress {
                    lines.push(json!({"id": "moby.image.id", "aux": {"ID": image.id}}));
                }
                lines
            }
        }
    }
}

fn classic_lines(progress: &Progress, message: &v1::ImageBuildProgress, names: &[String]) -> Vec<Value> {
    let stage_end = |id: &str| {
        vec![
            text(&format!(" ---> {}\n", short(id))),
            json!({"aux": {"ID": id}}),
        ]
    };
    match (progress, &message.step) {
        (Progress::Status(_), Some(step)) => {
            let heading = format!("Step {}/{} : {}", step.number, step.total, step.instruction);
            let cached = step.cached.then(|| text(" ---> Using cache\n"));
            [text(&heading), text("\n")].into_iter().chain(cached).collect()
        }
        (Progress::Status(status), None) => vec![text(&format!("{status}\n"))],
        (Progress::Output(output), _) if message.stderr => {
            vec![text(&format!(
                "\x1b[91m{}\x1b[0m",
                String::from_utf8_lossy(output)
            ))]
        }
        (Progress::Output(output), _) => vec![text(&String::from_utf8_lossy(output))],
        (Progress::StageImage(id), _) => stage_end(id),
        (Progress::Done(image), _) => {
            let mut lines = stage_end(&image.id);
            lines.push(text(&format!("Successfully built {}\n", short(&image.id))));
            for name in names {
                let has_tag = name.rsplit('/').next().is_some_and(|last| last.contains(':'));
                let tag = if has_tag { "" } else { ":latest" };
                lines.push(text(&format!("Successfully tagged {name}{tag}\n")));
            }
            lines
        }
        (Progress::FilesWanted(_) | Progress::Exported(_), _) => Vec::new(),
    }
}

fn text(text: &str) -> Value {
    json!({ "stream": text })
}

fn trace(update: &StatusResponse) -> Value {
    json!({"id": "moby.buildkit.trace", "aux": STANDARD.encode(update.to_bytes())})
}

fn short(id: &str) -> &str {
    let digits = id.trim_start_matches("sha256:");
    digits.get(..12).unwrap_or(digits)
}

/// Returns the error line of a failed build, with the exit code in `errorDetail.code`.
fn error_line(error: &ApiError) -> Value {
    let mut line = failure(error);
    let code = error.message.rsplit_once("returned a non-zero code: ");
    if let Some(code) = code.and_then(|(_, code)| code.parse::<i32>().ok()) {
        line["errorDetail"]["code"] = code.into();
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(mut output: Output) -> Vec<Value> {
        let step = v1::ImageBuildStep {
            number: 2,
            total: 3,
            instruction: "RUN a".to_owned(),
            cached: true,
        };
        let image = v1::ImageDone {
            id: format!("sha256:{}", "ab".repeat(32)),
            ..v1::ImageDone::default()
        };
        let messages = [
            (
                Progress::Status("[x] RUN a (cached)".to_owned()),
                false,
                Some(step),
            ),
            (Progress::Output(b"why\n".to_vec()), true, None),
            (Progress::Done(image), false, None),
        ];
        let messages = messages.map(|(progress, stderr, step)| v1::ImageBuildProgress {
            progress: Some(progress),
            stderr,
            step,
        });
        messages
            .into_iter()
            .flat_map(|message| output.lines(Ok(message)))
            .collect()
    }

    fn streamed(lines: &[Value]) -> String {
        lines.iter().filter_map(|line| line["stream"].as_str()).collect()
    }

    #[test]
    fn lines_match_docker() {
        let id = format!("sha256:{}", "ab".repeat(32));
        let classic = lines(Output::classic(false, vec!["host:5000/app".to_owned()]));
        assert_eq!(
            streamed(&classic),
            "Step 2/3 : RUN a\n ---> Using cache\n\u{1b}[91mwhy\n\u{1b}[0m ---> abababababab\n\
             Successfully built abababababab\nSuccessfully tagged host:5000/app:latest\n"
        );
        assert!(classic.contains(&json!({"aux": {"ID": id}})));
        assert_eq!(
            streamed(&lines(Output::classic(true, Vec::new()))),
            format!("{id}\n")
        );
        let buildkit = lines(Output::buildkit(false));
        assert_eq!(buildkit[0]["id"], "moby.buildkit.trace");
        assert_eq!(
            buildkit.last(),
            Some(&json!({"id": "moby.image.id", "aux": {"ID": id}}))
        );
    }

    #[test]
    fn failure_has_exit_code() {
        let error = ApiError::bad_request("Dockerfile:2: The command 'false' returned a non-zero code: 7");
        assert_eq!(error_line(&error)["errorDetail"]["code"], 7);
        assert_eq!(
            error_line(&ApiError::bad_request("no"))["errorDetail"],
            json!({"message": "no"})
        );
    }
}
