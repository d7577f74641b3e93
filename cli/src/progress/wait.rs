//! The wait of a command for its change. A time limit or Ctrl-C ends the wait, and leaves the change as it is.

use super::{Omissions, display::Display, last_output, verdicts::Verdicts};
use crate::{
    connect::Connection,
    failure::{Exit, hinted},
    output::{note_line, one_line},
};
use anyhow::{Context, Result, anyhow};
use shoal_core::{
    model::{Service, Timestamp},
    report::verdict::{ChangeState, ChangeVerdict, Failure, Goal, Target},
};
use std::time::Duration;
use tokio::time::Instant;

// The `--detach` flag of `service rm` and `stack rm`. Like Docker's `stack rm`, they do not wait by default.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct RemovalArgs {
    /// Exit once the removal is stored; use --detach=false to wait until the containers have stopped (except
    /// on nodes that are down)
    #[arg(short, long, num_args = 0..=1, require_equals = true, default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    pub(crate) detach: bool,
}

/// The results that a command waits for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wait {
    pub(crate) targets: Vec<Target>,
    /// The cluster time from which events count, if that is earlier than the start of the wait.
    pub(crate) since: Option<Timestamp>,
    pub(crate) limit: Option<Duration>,
    /// Earlier warnings, which the progress output may push out of sight.
    pub(crate) warnings: Vec<String>,
    pub(crate) quiet: bool,
    /// Whether warnings are errors.
    pub(crate) strict: bool,
}

impl Wait {
    pub(crate) fn of(services: &[Service], goal: Goal) -> Self {
        Self::of_targets(services.iter().map(|service| Target::of(service, goal)).collect())
    }

    pub(crate) fn of_ids(ids: &[String], goal: Goal) -> Result<Self> {
        let targets = ids.iter().map(|id| Ok(Target::new(id.parse()?, goal)));
        Ok(Self::of_targets(targets.collect::<Result<_>>()?))
    }

    pub(crate) fn of_targets(targets: Vec<Target>) -> Self {
        Self {
            targets,
            ..Self::default()
        }
    }

    /// Returns the cluster's time, for the `since` of a request that is about to be sent.
    pub(crate) async fn now(connection: &Connection) -> Result<Option<Timestamp>> {
        let mut verdicts = Verdicts::new(connection, Vec::new(), None);
        verdicts.next().await?;
        Ok(verdicts.since)
    }

    /// Waits without output, and leaves signals to the caller, as the commands of Compose need.
    pub(crate) async fn silently(self, connection: &Connection) -> Result<()> {
        let verdict = self.decide(connection, &mut Display::Quiet).await?;
        match verdict.state {
            ChangeState::Failed(failure) => Err(hinted(
                one_line(&failure.reason),
                "See `shoal compose ps --all` and `shoal compose logs`.",
            )),
            ChangeState::Done | ChangeState::Pending(_) => Ok(()),
        }
    }

    /// Waits, and shows the progress.
    pub(crate) async fn follow(self, connection: &Connection) -> Result<()> {
        self.follow_and_check(connection, async |_| Omissions::default())
            .await
    }

    /// Like `follow`, and then reports the omissions that `check` finds. It learns whether the change has failed.
    pub(crate) async fn follow_and_check(
        self,
        connection: &Connection,
        check: impl AsyncFnOnce(bool) -> Omissions,
    ) -> Result<()> {
        if self.targets.is_empty() {
            return Ok(());
        }
        let mut display = Display::new(self.quiet);
        let verdict = tokio::select! {
            verdict = Box::pin(self.decide(connection, &mut display)) => verdict?,
            _ = tokio::signal::ctrl_c() => {
                note_line("Interrupted: the operation continues in the background. See `shoal service ps` for its progress.");
                return Err(Exit(130).into());
            }
        };
        display.clear();
        if !self.quiet {
            Omissions(self.warnings).report(false, "")?;
        }
        let mut omissions = Omissions(verdict.warnings);
        let ChangeState::Failed(failure) = verdict.state else {
            omissions.0.extend(check(false).await.0);
            let result = omissions.report(self.strict, "The rest of the deploy has been applied.");
            display.finish(&verdict.services, result.is_ok());
            return result;
        };
        display.finish(&verdict.services, false);
        if let Some(culprit) = &failure.culprit {
            last_output::print(connection, &culprit.name, &culprit.task).await;
        }
        omissions.0.extend(check(true).await.0);
        omissions.report(false, "")?;
        let reason = one_line(&failure.reason);
        Err(if failure.hint.is_empty() {
            anyhow!(reason)
        } else {
            hinted(reason, failure.hint)
        })
    }

    /// Returns the first verdict that is not pending. The end of the time limit counts as a failure.
    async fn decide(&self, connection: &Connection, display: &mut Display) -> Result<ChangeVerdict> {
        if self.targets.is_empty() {
            return Ok(ChangeVerdict::default());
        }
        let start = Instant::now();
        let mut verdicts = Verdicts::new(connection, self.targets.clone(), self.since);
        loop {
            let next = Box::pin(verdicts.next()).await;
            let mut verdict = next.context("the change is stored, but its progress could not be followed")?;
            if verdict.state != ChangeState::Done {
                display.refresh(&verdict.services, start.elapsed());
            }
            let ChangeState::Pending(reason) = &verdict.state else {
                return Ok(verdict);
            };
            if let Some(limit) = self.limit.filter(|limit| start.elapsed() >= *limit) {
                verdict.state = ChangeState::Failed(Failure {
                    reason: format!("the services are not ready after {} s: {reason}", limit.as_secs()),
                    hint: "The change is stored and continues. See `shoal service ps` for its progress."
                        .to_owned(),
                    culprit: None,
                });
                return Ok(verdict);
            }
        }
    }
}

/// Waits until the services with these IDs have no tasks left, except on nodes that are down.
pub(crate) async fn wait_for_removal(connection: &Connection, services: Vec<String>) -> Result<()> {
    let wait = Wait {
        quiet: true,
        ..Wait::of_ids(&services, Goal::Removed)?
    };
    wait.follow(connection).await
}
