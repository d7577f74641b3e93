//! The daemon's last log lines, for `shoal debug-bundle`. They are in memory, so a broken disk does not lose them.

use shoal_api::v1;
use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

/// Together these keep the log below one megabyte, which fits one message.
const MAX_LINES: usize = 1000;
const MAX_LINE_BYTES: usize = 1000;

static LINES: Mutex<VecDeque<String>> = Mutex::new(VecDeque::new());

pub fn record(line: &str) {
    let mut lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    if lines.len() == MAX_LINES {
        lines.pop_front();
    }
    lines.push_back(line[..line.floor_char_boundary(MAX_LINE_BYTES)].to_owned());
}

pub(crate) fn read() -> v1::DaemonLogResponse {
    let lines = LINES.lock().unwrap_or_else(PoisonError::into_inner);
    v1::DaemonLogResponse {
        lines: lines.iter().cloned().collect(),
    }
}
