//! Runs health checks and hooks in a container, and returns their output without the container's secrets.

use crate::clock;
use crate::tasks::health::{HealthPlan, OUTPUT_LIMIT, ProbeResult};
use crate::tasks::hooks::HookResult;
use crate::tasks::masking;
use futures::StreamExt;
use shoal_agent_runtime::{ContainerId, ExecError, ExecOutput, ExecSpec, Runtime};
use shoal_core::error_chain;
use shoal_core::model::Hook;
use std::time::{Duration, Instant};
use zeroize::Zeroizing;

/// How long to keep reading after a probe or hook exits. Output may arrive late, but child processes could
/// hold the pipe open forever.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a health check in a container.
pub(super) async fn run_probe(runtime: &Runtime, id: &ContainerId, plan: &HealthPlan) -> ProbeResult {
    let began = Instant::now();
    let mut output = Captured::new(runtime, id).await;
    let spec = ExecSpec {
        args: plan.command.clone(),
        env: Vec::new(),
        workdir: None,
        user: None,
        privileged: false,
        tty: None,
        stdin: false,
    };
    let run = tokio::time::timeout(plan.timeout, exec_capturing(runtime, id, spec, &mut output.bytes)).await;
    let (exit_code, note) = match run {
        Ok(Ok(code)) => (Some(code), None),
        Ok(Err(ExecError::Command { message, exit_code })) => (Some(exit_code), Some(message)),
        Ok(Err(error)) => (None, Some(error_chain(&error))),
        Err(_) => (
            None,
            Some(format!("Health check exceeded timeout ({:?})", plan.timeout)),
        ),
    };
    let mut text = output.text();
    if let Some(note) = note {
        text = if text.is_empty() {
            note
        } else {
            format!("{note}: {text}")
        };
    }
    ProbeResult {
        started_at: began,
        exit_code,
        output: text,
    }
}

/// Runs a hook in a container.
pub(crate) async fn run_hook(runtime: &Runtime, id: &ContainerId, hook: &Hook) -> HookResult {
    let spec = ExecSpec {
        args: hook.command.clone(),
        env: hook.env.clone().into_iter().collect(),
        workdir: hook.workdir.clone(),
        user: hook.user.clone(),
        privileged: hook.privileged,
        tty: None,
        stdin: false,
    };
    let mut output = Captured::new(runtime, id).await;
    match exec_capturing(runtime, id, spec, &mut output.bytes).await {
        Ok(code) => HookResult {
            exit_code: Some(code),
            output: output.text(),
        },
        Err(ExecError::Command { message, exit_code }) => HookResult {
            exit_code: Some(exit_code),
            output: message,
        },
        Err(error) => HookResult {
            exit_code: None,
            output: error_chain(&error),
        },
    }
}

/// The output of a probe or hook. It can be read only without the container's secrets.
struct Captured {
    bytes: Vec<u8>,
    secrets: Vec<Zeroizing<Vec<u8>>>,
}

impl Captured {
    /// Reads the secrets first, because the container may end with the command.
    async fn new(runtime: &Runtime, id: &ContainerId) -> Self {
        Self {
            bytes: Vec::new(),
            secrets: runtime.secret_values(id).await,
        }
    }

    fn text(&self) -> String {
        let masked = masking::mask(&self.bytes, &self.secrets, self.bytes.len() >= OUTPUT_LIMIT);
        String::from_utf8_lossy(&masked).into_owned()
    }
}

/// Runs a probe or hook. Output beyond the limit is read and discarded, so that the process never blocks.
async fn exec_capturing(
    runtime: &Runtime,
    id: &ContainerId,
    spec: ExecSpec,
    output: &mut Vec<u8>,
) -> Result<i32, ExecError> {
    let mut session = runtime.exec(id, spec).await?;
    let mut open = true;
    let mut ended = None;
    let mut drain_deadline = None;
    loop {
        tokio::select! {
            biased;
            next = session.output.next(), if open => match next {
                Some(Ok(ExecOutput::Stdout(bytes) | ExecOutput::Stderr(bytes))) => {
                    let room = OUTPUT_LIMIT.saturating_sub(output.len());
                    output.extend(bytes.iter().take(room));
                }
                Some(Err(_)) | None => open = false,
            },
            code = session.exit.wait(), if ended.is_none() => {
                ended = Some(code);
                drain_deadline = Some(Instant::now() + OUTPUT_DRAIN_TIMEOUT);
            }
            () = clock::sleep_until(drain_deadline) => open = false,
        }
        if !open && let Some(code) = ended.take() {
            return code;
        }
    }
}
