//! A scrollable page of text, for logs and explanations.

use crate::{output::one_line, view::ellipsis};
use shoal_api::v1::{self, logs_response::Response, slot::Slot};
use std::collections::VecDeque;

/// Older lines are dropped and longer ones cut, so that a log without end takes bounded memory.
pub(super) const MAX_LINES: usize = 5000;
const MAX_LINE_CHARS: u16 = 2000;

#[derive(Debug, Default)]
pub(super) struct Pager {
    pub(super) title: String,
    pub(super) filter: String,
    /// The first visible line among those that match the filter; `None` follows the end.
    pub(super) top: Option<usize>,
    /// The first visible column.
    pub(super) left: u16,
    lines: VecDeque<String>,
}

impl Pager {
    pub(super) fn new(title: String, top: Option<usize>) -> Self {
        Self {
            title,
            top,
            ..Self::default()
        }
    }

    pub(super) fn push(&mut self, line: &str) {
        if self.lines.len() == MAX_LINES
            && self
                .lines
                .pop_front()
                .is_some_and(|old| old.contains(&self.filter))
        {
            self.top = self.top.map(|top| top.saturating_sub(1));
        }
        self.lines
            .push_back(ellipsis(&one_line(line), MAX_LINE_CHARS.into(), false));
    }

    /// Scrolls down, or up if `lines` is negative. Reaching the end resumes following.
    pub(super) fn scroll(&mut self, lines: isize, height: usize) {
        let (top, last) = self.position(height);
        self.top = Some(top.saturating_add_signed(lines)).filter(|top| *top < last);
    }

    pub(super) fn scroll_right(&mut self, columns: i16) {
        self.left = self.left.saturating_add_signed(columns).min(MAX_LINE_CHARS);
    }

    pub(super) fn visible(&self, height: usize) -> impl Iterator<Item = &str> {
        self.matching().skip(self.position(height).0).take(height)
    }

    /// Returns the first visible line, and the first line of the last page.
    fn position(&self, height: usize) -> (usize, usize) {
        let last = self.matching().count().saturating_sub(height);
        (self.top.unwrap_or(last).min(last), last)
    }

    fn matching(&self) -> impl Iterator<Item = &str> {
        self.lines
            .iter()
            .map(String::as_str)
            .filter(|line| line.contains(&self.filter))
    }
}

/// Returns the lines of a response, each prefixed with its task.
pub(super) fn log_lines(response: v1::LogsResponse) -> Vec<String> {
    match response.response {
        Some(Response::Lines(batch)) => {
            let slot = match batch.slot.and_then(|slot| slot.slot) {
                Some(Slot::Replica(number)) => number.to_string(),
                Some(Slot::Node(_)) | None => batch.node_name,
            };
            let texts = batch
                .lines
                .iter()
                .map(|line| without_escapes(&String::from_utf8_lossy(&line.data)));
            texts
                .map(|text| format!("{}.{slot} | {}", batch.service_name, text.trim_end()))
                .collect()
        }
        Some(Response::Notice(notice)) => vec![format!(
            "shoal: cannot read logs from {}: {}",
            notice.node, notice.message
        )],
        None => Vec::new(),
    }
}

/// Removes escape sequences (ECMA-48), such as colours, which are too common in logs to be shown escaped.
fn without_escapes(text: &str) -> String {
    let mut parts = text.split('\x1b');
    let first = parts.next();
    let rest = parts.filter_map(|part| match part.chars().next()? {
        '[' => part[1..].split_once(|c| ('@'..='~').contains(&c)),
        // A control string, such as a title, ends with BEL or with the next escape.
        ']' | 'P' | 'X' | '^' | '_' => part.split_once('\x07'),
        _ => part.split_once(|c| !(' '..='/').contains(&c)),
    });
    first.into_iter().chain(rest.map(|(_, text)| text)).collect()
}
