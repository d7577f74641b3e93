//! Watches services until they converge, and displays the progress on standard error.
//!
//! On a terminal each service has one line that is redrawn. Otherwise only important changes are printed.
//! Ctrl-C stops the waiting but not the rollout.

use super::{
    Omissions, Outcome, Progress, Watch,
    change_log::ChangeLog,
    last_output, omissions,
    screen::Screen,
    status::{Phase, Status},
};
use crate::{
    connect::Connection,
    failure::{Exit, hinted},
    output::note_line,
    terminal::{self, Size},
};
use anyhow::{Context, Result};
use futures::StreamExt;
use shoal_api::v1;
use std::{
    collections::BTreeMap,
    io::Write,
    pin::pin,
    time::{Duration, Instant},
};

/// Interval between updates of the output.
const REFRESH_INTERVAL: Duration = Duration::from_millis(100);

/// The services to wait for.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowOptions {
    /// Service IDs.
    pub(crate) services: Vec<String>,
    /// The revisions that the command has created, by service ID. 0 stands for an unknown one.
    pub(crate) revisions: BTreeMap<String, u64>,
    /// Earlier warnings, which the progress output may push out of sight.
    pub(crate) warnings: Vec<String>,
    pub(crate) quiet: bool,
    /// Whether omissions are errors.
    pub(crate) strict: bool,
}

/// Waits until the services converge, or returns the reason why they do not. `check` runs at the end, and learns
/// whether they have failed.
pub(crate) async fn follow(
    connection: &Connection,
    follow: FollowOptions,
    check: impl AsyncFnOnce(bool) -> Omissions,
) -> Result<()> {
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Service.into(), v1::Kind::Task.into()],
        services: follow.services.clone(),
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let watch = Watch::open(connection, request).await?;
    // Wrap the watch in a stream, so that a reconnect in progress is not cancelled when another branch of the
    // `select!` below wins.
    let mut batches = pin!(futures::stream::unfold(watch, |mut watch| async move {
        Some((watch.next().await, watch))
    }));
    let mut interrupt = pin!(tokio::signal::ctrl_c());
    let mut progress = Progress::new(&follow.services);
    progress.expect_revisions(&follow.revisions);
    let mut display = Display::new(follow.quiet);
    let start = Instant::now();
    let mut refresh_at = Duration::ZERO;
    let outcome = loop {
        let now = start.elapsed();
        if let Some(outcome) = progress.outcome(now) {
            break outcome;
        }
        if now >= refresh_at {
            display.refresh(&progress, now);
            refresh_at = now + REFRESH_INTERVAL;
        }
        let wake_at = progress
            .next_deadline()
            .map_or(refresh_at, |at| at.min(refresh_at));
        tokio::select! {
            Some(batch) = batches.next() => {
                for event in batch.context("the change is stored, but its progress could not be followed")? {
                    display.report(progress.handle(event, start.elapsed()));
                }
            }
            () = tokio::time::sleep_until((start + wake_at).into()) => {}
            _ = &mut interrupt => {
                note_line("Interrupted: the operation continues in the background. See `shoal service ps` for \
                     its progress.");
                return Err(Exit(130).into());
            }
        }
    };
    let now = start.elapsed();
    display.clear();
    if !follow.quiet {
        Omissions(follow.warnings).report(false, "")?;
    }
    if let Outcome::Failed(reason) = outcome {
        display.finish(&progress.statuses(now), false);
        if let Some((name, task)) = progress.failed_task(now) {
            last_output::print(connection, &name, &task).await;
        }
        check(true).await.report(false, "")?;
        return Err(hinted(reason, progress.failure_hint()));
    }
    let mut omissions = omissions::of_services(connection, &progress).await;
    omissions.0.extend(check(false).await.0);
    let result = omissions.report(follow.strict, "The rest of the deploy has been applied.");
    display.finish(&progress.statuses(now), result.is_ok());
    result
}

/// Returns one line per service. If they do not all fit, converged services come last, where the screen
/// cuts them off.
pub(super) fn terminal_lines(mut statuses: Vec<Status>, size: Size) -> Vec<String> {
    if statuses.len() > Screen::capacity(size) {
        statuses.sort_by_key(|status| {
            (
                status.phase >= Phase::Monitoring,
                status.phase == Phase::Converged,
            )
        });
    }
    statuses.iter().map(Status::line).collect()
}

/// The destination of progress output.
enum Display {
    Quiet,
    Pipe(ChangeLog),
    Terminal { screen: Screen, drawn: Vec<String> },
}

impl Display {
    fn new(quiet: bool) -> Self {
        if quiet {
            Self::Quiet
        } else if terminal::stderr_is_terminal() && terminal::stdout_is_terminal() {
            Self::Terminal {
                screen: Screen::default(),
                drawn: Vec::new(),
            }
        } else {
            Self::Pipe(ChangeLog::default())
        }
    }

    /// Prints a message about a task failure or a rollback if the output is not a terminal. A terminal shows
    /// these in the service's status line instead.
    fn report(&self, message: Option<String>) {
        if let (Self::Pipe(_), Some(message)) = (self, message) {
            note_line(&message);
        }
    }

    fn refresh(&mut self, progress: &Progress, now: Duration) {
        // Print nothing until the watch's initial snapshot is complete: the counts would be wrong.
        if !progress.live {
            return;
        }
        match self {
            Self::Quiet => {}
            Self::Pipe(log) => {
                let statuses = progress.statuses(now);
                let lines = statuses.iter().flat_map(|status| log.new_lines(status, now));
                lines.for_each(|line| note_line(&line));
            }
            Self::Terminal { screen, drawn } => {
                let lines = terminal_lines(progress.statuses(now), terminal::size());
                if lines != *drawn {
                    draw(screen, &lines);
                    *drawn = lines;
                }
            }
        }
    }

    /// Removes the progress lines from a terminal.
    fn clear(&mut self) {
        if let Self::Terminal { screen, .. } = self {
            draw(screen, &[]);
        }
    }

    /// Prints the summary of every service, however small the terminal is.
    fn finish(self, statuses: &[Status], has_converged: bool) {
        let mut lines: Vec<_> = statuses.iter().map(Status::summary).collect();
        let converged = has_converged.then(|| "Converged.".to_owned());
        match self {
            Self::Quiet => return,
            // Scripts expect the summary last.
            Self::Pipe(_) => lines = converged.into_iter().chain(lines).collect(),
            Self::Terminal { .. } => lines.extend(converged),
        }
        lines.iter().for_each(|line| note_line(line));
    }
}

fn draw(screen: &mut Screen, lines: &[String]) {
    let text = screen.redraw(lines, terminal::size());
    // A failure to print cannot be reported.
    drop(std::io::stderr().write_all(text.as_bytes()));
}
