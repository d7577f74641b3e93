//! Reports what a starting container is waiting for, once the wait has lasted a moment and whenever it
//! changes.
//!
//! On a terminal one line is redrawn. Otherwise a new line is printed only if more than its numbers changed.

use crate::{
    output::note_line,
    progress::{Screen, without_digits},
    terminal::{size, stderr_is_terminal},
};
use shoal_core::model::Wait;
use std::{io::Write, time::Duration};
use tokio::time::{Instant, sleep_until};

/// How long a wait must last before it is reported.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// The reason why the task is currently waiting, and when to print it.
#[derive(Debug, Default)]
pub(super) struct WaitNotice {
    current: Option<Wait>,
    /// When to report the wait; `None` once it has been reported.
    due: Option<Instant>,
}

impl WaitNotice {
    /// Records the task's latest wait reason. Returns `true` if the reason was already printed and its detail
    /// has changed, so that it should be printed again now.
    pub(super) fn update(&mut self, wait: Option<Wait>, now: Instant) -> bool {
        let code = |wait: &Option<Wait>| wait.as_ref().map(|wait| wait.code);
        let detail = |wait: &Option<Wait>| wait.as_ref().map(|wait| wait.detail.clone());
        if code(&self.current) != code(&wait) {
            self.due = wait.is_some().then(|| now + NOTICE_DELAY);
        }
        let changed = detail(&self.current) != detail(&wait);
        self.current = wait;
        changed && self.current.is_some() && self.due.is_none()
    }

    /// Sleeps until the wait reason is due to be printed. Never completes if there is none to print.
    pub(super) async fn until_due(&self) {
        match self.due {
            Some(due) => sleep_until(due).await,
            None => std::future::pending().await,
        }
    }

    /// Returns the message and marks the wait as reported.
    pub(super) fn take_message(&mut self) -> Option<String> {
        self.due = None;
        let wait = self.current.as_ref()?;
        Some(format!("Waiting: {}: {}", wait.code.name(), wait.detail))
    }
}

/// Prints wait messages to standard error.
#[derive(Debug, Default)]
pub(super) struct WaitPrinter {
    screen: Screen,
    last_line: String,
}

impl WaitPrinter {
    pub(super) fn print(&mut self, text: Option<String>) {
        let Some(text) = text else { return };
        if stderr_is_terminal() {
            let drawn = self.screen.redraw(&[text], size());
            // A failure to print cannot be reported.
            drop(std::io::stderr().write_all(drawn.as_bytes()));
        } else if without_digits(&self.last_line) != without_digits(&text) {
            note_line(&text);
            self.last_line = text;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{Timestamp, WaitCode};

    fn wait(code: WaitCode, detail: &str) -> Option<Wait> {
        Some(Wait {
            code,
            since: Timestamp(0),
            detail: detail.to_owned(),
            cause: None,
            blocker: None,
        })
    }

    #[test]
    fn reports_after_delay_and_on_change() {
        use WaitCode::{ImagePull, Unscheduled};
        let start = Instant::now();
        let mut waiting = WaitNotice::default();
        assert!(!waiting.update(wait(Unscheduled, ""), start));
        assert!(!waiting.update(wait(ImagePull, "1 of 4 MB"), start));
        assert!(
            !waiting.update(wait(ImagePull, "2 of 4 MB"), start),
            "not yet due"
        );
        assert_eq!(waiting.due, Some(start + NOTICE_DELAY));
        assert!(
            waiting
                .take_message()
                .is_some_and(|text| text.contains("2 of 4 MB"))
        );
        assert!(
            !waiting.update(wait(ImagePull, "2 of 4 MB"), start),
            "nothing new"
        );
        assert!(waiting.update(wait(ImagePull, "3 of 4 MB"), start));
        assert!(
            waiting
                .take_message()
                .is_some_and(|text| text.contains("3 of 4 MB"))
        );
        assert!(
            !waiting.update(wait(Unscheduled, ""), start),
            "a different wait restarts the delay"
        );
        assert!(!waiting.update(None, start));
        assert_eq!((waiting.due, waiting.take_message()), (None, None));
    }

    #[test]
    fn changed_numbers_are_ignored() {
        assert_eq!(
            without_digits("pulling a: 12 of 40 MB"),
            without_digits("pulling a: 3 of 40 MB")
        );
        assert_ne!(
            without_digits("pulling a"),
            without_digits("try 2 failed: no route")
        );
    }
}
