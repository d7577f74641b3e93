//! Watches services until they converge, and displays the progress.
//!
//! On a terminal a block of lines is redrawn; otherwise each change prints a line. Ctrl-C stops the waiting
//! but not the rollout.

use super::{Outcome, Progress, Watch, screen::Screen};
use crate::{
    connect::Connection,
    failure::{Exit, hinted},
    output::note_line,
    terminal,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use std::{
    io::Write,
    time::{Duration, Instant},
};

/// Minimum interval between redraws.
const FRAME_INTERVAL: Duration = Duration::from_millis(40);

/// The services to wait for.
#[derive(Clone, Debug)]
pub(crate) struct FollowOptions {
    /// Service IDs.
    pub(crate) services: Vec<String>,
    pub(crate) quiet: bool,
}

/// Waits until the services converge, or returns the reason why they do not.
pub(crate) async fn follow(connection: &Connection, follow: FollowOptions) -> Result<()> {
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Service.into(), v1::Kind::Task.into()],
        services: follow.services.clone(),
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut watch = Watch::open(connection, request).await?;
    let start = Instant::now();
    let mut progress = Progress::new(&follow.services);
    let mut display = Display::new(follow.quiet);
    loop {
        let now = start.elapsed();
        display.draw_frame(&progress, now);
        if let Some(outcome) = progress.outcome(now) {
            return display.finish(&progress, outcome);
        }
        let wake = [progress.next_deadline(), display.due()]
            .into_iter()
            .flatten()
            .min();
        let sleep = async {
            match wake {
                Some(wake) => tokio::time::sleep(wake.saturating_sub(start.elapsed())).await,
                None => std::future::pending().await,
            }
        };
        let seen = tokio::select! {
            seen = watch.next() => seen,
            () = sleep => continue,
            _ = tokio::signal::ctrl_c() => {
                display.draw_final(&progress);
                note_line("Interrupted: the operation continues in the background. See `shoal service ps` for \
                     its progress.");
                return Err(Exit(130).into());
            }
        };
        for seen in seen.context("the change is stored, but its progress could not be followed")? {
            let lines = progress.handle(seen, start.elapsed());
            display.print_lines(&lines);
        }
    }
}

/// The progress output: nothing, plain lines, or a block on a terminal.
struct Display {
    quiet: bool,
    screen: Option<Screen>,
    /// The last block drawn, and when.
    drawn: (Vec<String>, Option<Duration>),
    due: Option<Duration>,
}

impl Display {
    fn new(quiet: bool) -> Self {
        Self {
            quiet,
            screen: (!quiet && terminal::stderr_is_terminal() && terminal::stdout_is_terminal())
                .then(Screen::default),
            drawn: (Vec::new(), None),
            due: None,
        }
    }

    fn due(&self) -> Option<Duration> {
        self.due
    }

    fn print_lines(&self, lines: &[String]) {
        if self.screen.is_none() && !self.quiet {
            lines.iter().for_each(|line| note_line(line));
        }
    }

    /// Redraws the block if it changed, at most once per `FRAME_INTERVAL`.
    fn draw_frame(&mut self, progress: &Progress, now: Duration) {
        let Some(screen) = &mut self.screen else {
            return;
        };
        let block = progress.block();
        self.due = None;
        if block == self.drawn.0 {
            return;
        }
        if let Some(next) = self.drawn.1.map(|last| last + FRAME_INTERVAL)
            && now < next
        {
            self.due = Some(next);
            return;
        }
        let text = screen.redraw(&block, terminal::size());
        drop(write!(std::io::stderr().lock(), "{text}"));
        self.drawn = (block, Some(now));
    }

    /// Draws the final state.
    fn draw_final(&mut self, progress: &Progress) {
        if let Some(screen) = &mut self.screen {
            let text = screen.redraw(&progress.block(), terminal::size());
            drop(write!(std::io::stderr().lock(), "{text}"));
        }
    }

    fn finish(mut self, progress: &Progress, outcome: Outcome) -> Result<()> {
        self.draw_final(progress);
        if !self.quiet && self.screen.is_none() {
            progress.summary().iter().for_each(|line| note_line(line));
        }
        match outcome {
            Outcome::Converged => {
                if self.screen.is_some() {
                    note_line("Converged.");
                }
                Ok(())
            }
            Outcome::Failed(reason) => Err(hinted(reason, progress.failure_hint())),
        }
    }
}
