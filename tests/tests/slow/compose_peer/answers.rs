//! Asks Docker Compose what the steps of a seed do. The answers do not depend on Shoal, so they can be recorded.

use super::{
    side::{Outcome, Side},
    steps::{self, Step},
};
use anyhow::{Context, Result};
use sha2::{Digest, Sha256};

/// What Compose has done in one step.
pub(super) struct Answer {
    pub(super) command: String,
    /// The digest of the project's files.
    pub(super) project: String,
    pub(super) outcome: Outcome,
    /// The containers, records and volumes afterwards. `None` ends the seed.
    pub(super) state: Option<String>,
}

impl Answer {
    pub(super) fn is_for(&self, step: &Step) -> bool {
        self.command == step.command && self.project == project_digest(step)
    }
}

pub(super) fn ask(seed: u64, side: &Side<'_>) -> Result<Vec<Answer>> {
    let mut answers = Vec::new();
    for step in steps::generate(seed) {
        let outcome = side.perform(&step)?;
        // Which of the other containers have started when a dependency fails is a matter of timing, in Compose too.
        let is_last = outcome.code != 0 && step.project.has_failing_service();
        let state = if is_last {
            None
        } else {
            Some(side.observe().context(step.command.clone())?)
        };
        answers.push(Answer {
            project: project_digest(&step),
            command: step.command,
            outcome,
            state,
        });
        if is_last {
            break;
        }
    }
    Ok(answers)
}

fn project_digest(step: &Step) -> String {
    hex::encode(&Sha256::digest(step.project.script())[..8])
}
