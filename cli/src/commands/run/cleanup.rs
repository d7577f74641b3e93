//! Removes the container of a `run --rm`.
//!
//! The managers remove the container when its program exits. The client removes it too, so that it is gone
//! when the command returns, and also if the program never ran. A failed removal is reported in addition to
//! the result of the run.

use crate::{
    commands::request_id,
    connect::Connection,
    failure::{Exit, hinted, report},
    output::note,
    response::rpc_error,
    signals::wait_for_signal,
};
use anyhow::Result;
use shoal_api::v1;
use std::time::Duration;
use tonic::Code;

/// Timeout for the removal after an interrupt.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The container to clean up after a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cleanup<'a> {
    pub(super) connection: &'a Connection,
    /// The container's ID.
    pub(super) container: &'a str,
    pub(super) name: &'a str,
    /// Whether `--rm` was given. Nothing is removed otherwise.
    pub(super) rm: bool,
}

impl Cleanup<'_> {
    /// Force-removes the container if `--rm` was given.
    pub(super) async fn remove(&self) -> Result<()> {
        if !self.rm {
            return Ok(());
        }
        let result = tokio::select! {
            result = remove(self.connection, self.container) => result,
            exit = wait_for_signal() => Err(exit?.into()),
        };
        result.map_err(|error| removal_error(self.name, error))
    }

    /// Handles an interrupt: tries the removal if `--rm` was given, and prints whether the container was
    /// removed or keeps running.
    pub(super) async fn on_interrupt(&self) {
        let removal = async {
            let removed =
                tokio::time::timeout(REMOVAL_TIMEOUT, remove(self.connection, self.container)).await;
            matches!(removed, Ok(Ok(())))
        };
        let name = self.name;
        note(&if self.rm && removal.await {
            format!("shoal: detached; {name} is removed.")
        } else {
            format!("shoal: detached; the container keeps running. Stop it with `shoal stop {name}`.")
        });
    }
}

fn removal_error(name: &str, error: anyhow::Error) -> anyhow::Error {
    let hint = format!("`shoal rm --force {name}` removes it.");
    if error.is::<Exit>() {
        note(&format!("shoal: {name} was not removed. {hint}"));
        return error;
    }
    hinted(format!("{name} was not removed, despite --rm: {error}"), hint)
}

/// Combines the results of the run and of the removal. The run's exit code takes precedence; both errors are
/// printed.
pub(super) fn combine_results(run_result: Result<()>, removal_result: Result<()>) -> Result<()> {
    match (run_result, removal_result) {
        (run_result, Ok(())) => run_result,
        (Ok(()), removal_result) => removal_result,
        (Err(run_result), Err(removal_failure)) => {
            let (message, code) = report(&run_result);
            let texts = [message, report(&removal_failure).0];
            texts.iter().flatten().for_each(|text| note(text));
            Err(Exit(code).into())
        }
    }
}

async fn remove(connection: &Connection, container: &str) -> Result<()> {
    let request = v1::RemoveContainerRequest {
        container: Some(v1::ContainerReference {
            node: String::new(),
            container: container.to_owned(),
        }),
        request_id: request_id(),
        force: true,
    };
    match connection.containers().remove_container(request).await {
        // `NotFound` means that the managers already removed it.
        Err(status) if status.code() != Code::NotFound => Err(rpc_error(status)),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::usage;

    #[test]
    fn run_result_takes_precedence_over_removal_error() {
        let code = |run_result: Result<()>, removal_result: Result<()>| match combine_results(
            run_result,
            removal_result,
        ) {
            Ok(()) => 0,
            Err(error) => report(&error).1,
        };
        let exit = |code: u8| Err(Exit(code).into());
        for (run_result, removal_result, expect) in [
            (Ok(()), Ok(()), 0),
            (exit(7), Ok(()), 7),
            (Ok(()), exit(130), 130),
            (Ok(()), Err(hinted("gone", "")), 1),
            (exit(7), Err(hinted("gone", "")), 7),
            (Err(usage("flags")), exit(130), 2),
        ] {
            let case = format!("{run_result:?} {removal_result:?}");
            assert_eq!(code(run_result, removal_result), expect, "{case}");
        }
    }

    #[test]
    fn removal_error_names_the_container() {
        let message = removal_error("box", hinted("the daemon went", "Try again.")).to_string();
        for part in ["box was not removed", "the daemon went", "`shoal rm --force box`"] {
            assert!(message.contains(part), "{message}");
        }
        assert!(removal_error("box", Exit(130).into()).is::<Exit>());
    }
}
