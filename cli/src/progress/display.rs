//! Shows the progress of services on standard error.
//!
//! On a terminal each service has one line that is redrawn. Otherwise only important changes are printed.

use super::{change_log::ChangeLog, screen::Screen};
use crate::{
    output::{note_line, one_line},
    terminal::{self, Size},
};
use shoal_core::report::verdict::{Phase, ServiceProgress};
use std::{io::Write, time::Duration};

/// The destination of progress output.
pub(super) enum Display {
    Quiet,
    Pipe(ChangeLog),
    Terminal { screen: Screen, drawn: Vec<String> },
}

impl Display {
    pub(super) fn new(quiet: bool) -> Self {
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

    pub(super) fn refresh(&mut self, services: &[ServiceProgress], now: Duration) {
        match self {
            Self::Quiet => {}
            Self::Pipe(log) => {
                let lines = services.iter().flat_map(|service| log.new_lines(service, now));
                lines.for_each(|line| note_line(&one_line(&line)));
            }
            Self::Terminal { screen, drawn } => {
                let lines = terminal_lines(services, terminal::size());
                if lines != *drawn {
                    draw(screen, &lines);
                    *drawn = lines;
                }
            }
        }
    }

    /// Removes the progress lines from a terminal.
    pub(super) fn clear(&mut self) {
        if let Self::Terminal { screen, .. } = self {
            draw(screen, &[]);
        }
    }

    /// Prints the summary of every service, however small the terminal is.
    pub(super) fn finish(self, services: &[ServiceProgress], has_converged: bool) {
        let mut lines: Vec<_> = services.iter().map(summary).collect();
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

/// Returns the replica count with the phase.
pub(super) fn headline(service: &ServiceProgress) -> String {
    let phase = match service.phase {
        Phase::Converging | Phase::Converged => "",
        Phase::RollingBack => ", rolling back",
        Phase::Monitoring => ", monitoring for failures",
    };
    format!("{}: {}{phase}", service.name, service.count)
}

/// Returns the final line for the service. Scripts match its format.
fn summary(service: &ServiceProgress) -> String {
    let suffix = if service.phase < Phase::Monitoring {
        " …"
    } else {
        ""
    };
    format!("{}: {}{suffix}", service.name, service.count)
}

/// Returns the headline with the most important obstacle.
fn line(service: &ServiceProgress) -> String {
    let wait = service.waits.first();
    let blocked = wait.filter(|wait| wait.needs_user).map(ToString::to_string);
    let obstacle = blocked.or_else(|| service.failures.last().cloned());
    match obstacle.or_else(|| wait.map(ToString::to_string)) {
        Some(obstacle) => format!("{} ({obstacle})", headline(service)),
        None => headline(service),
    }
}

/// Returns one line per service. If they do not all fit, converged services come last, where the screen cuts them off.
fn terminal_lines(services: &[ServiceProgress], size: Size) -> Vec<String> {
    let mut services = Vec::from_iter(services);
    if services.len() > Screen::capacity(size) {
        services.sort_by_key(|service| service.phase.max(Phase::RollingBack));
    }
    services.into_iter().map(line).collect()
}

fn draw(screen: &mut Screen, lines: &[String]) {
    let text = screen.redraw(lines, terminal::size());
    // A failure to print cannot be reported.
    drop(std::io::stderr().write_all(text.as_bytes()));
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use shoal_core::{
        model::{IdGen, ServiceId},
        report::verdict::WaitGroup,
    };

    pub(in crate::progress) fn progress(done: u32, desired: u32, phase: Phase) -> ServiceProgress {
        ServiceProgress {
            service: ServiceId::mint(&mut IdGen::from_number(1)),
            name: "web".to_owned(),
            phase,
            done,
            count: format!("{done} of {desired} running"),
            waits: Vec::new(),
            failures: Vec::new(),
        }
    }

    #[test]
    fn a_line_shows_a_wait_for_the_user_before_a_failure_and_that_before_other_waits() {
        let mut service = progress(0, 1, Phase::Converging);
        assert_eq!(summary(&service), "web: 0 of 1 running …");
        service.waits.push(WaitGroup {
            subject: "web.1".to_owned(),
            reason: "waits".to_owned(),
            needs_user: false,
        });
        assert_eq!(line(&service), "web: 0 of 1 running (web.1: waits)");
        service.failures.push("web.1: failed".to_owned());
        assert_eq!(line(&service), "web: 0 of 1 running (web.1: failed)");
        service.waits[0].needs_user = true;
        assert_eq!(line(&service), "web: 0 of 1 running (web.1: waits)");
    }

    #[test]
    fn a_small_terminal_shows_unfinished_services_first() {
        let services = [
            progress(0, 0, Phase::Converged),
            progress(0, 1, Phase::Converging),
        ];
        let lines = |rows| terminal_lines(&services, Size { rows, columns: 80 });
        assert_eq!(lines(3), ["web: 0 of 0 running", "web: 0 of 1 running"]);
        assert_eq!(lines(2), ["web: 0 of 1 running", "web: 0 of 0 running"]);
    }
}
