//! Prints the end of a failed task's log, which usually names the cause.

use crate::{
    connect::Connection,
    output::{note_line, one_line},
    response::rpc_error,
};
use anyhow::{Result, bail};
use shoal_api::{
    logs::LogReader,
    v1::{self, logs_request::Of, logs_response::Response},
};
use shoal_core::model::TaskId;
use std::time::Duration;

const LINES: usize = 20;

/// Maximum number of characters printed of each line.
const MAX_LINE_CHARS: usize = 2000;

/// The task's node may be the reason for the failure, and must not delay its report for long.
const TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn print(connection: &Connection, name: &str, task: &TaskId) {
    let mut output = Vec::new();
    let result = tokio::time::timeout(TIMEOUT, read(connection, task, &mut output)).await;
    let lines = last_lines(&output);
    if !lines.is_empty() {
        note_line(&format!("Last output of {name}:"));
        lines.iter().for_each(|line| note_line(line));
        return;
    }
    note_line(&match result {
        Ok(Ok(())) => format!("{name} printed nothing."),
        Ok(Err(error)) => format!("The output of {name} is unavailable: {error}"),
        Err(_elapsed) => format!("The output of {name} is unavailable: its node did not respond"),
    });
}

async fn read(connection: &Connection, task: &TaskId, output: &mut Vec<u8>) -> Result<()> {
    let request = v1::LogsRequest {
        of: Some(Of::Task(task.to_string())),
        options: Some(v1::LogOptions {
            tail: u64::try_from(LINES).ok(),
            ..v1::LogOptions::default()
        }),
        ..v1::LogsRequest::default()
    };
    let open = |request| {
        let mut logs = connection.logs();
        async move { logs.stream(request).await }
    };
    let mut reader = LogReader::open(request, open).await.map_err(rpc_error)?;
    while let Some(response) = reader.next().await.map_err(rpc_error)? {
        match response.response {
            Some(Response::Lines(lines)) => output.extend(lines.lines.into_iter().flat_map(|line| line.data)),
            Some(Response::Notice(notice)) => bail!("{}", one_line(&notice.message)),
            None => {}
        }
    }
    Ok(())
}

/// Returns the last lines, indented and with control characters escaped.
fn last_lines(output: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(output);
    let last: Vec<_> = text.lines().rev().take(LINES).collect();
    let format = |line: &str| {
        let line: String = line.chars().take(MAX_LINE_CHARS).collect();
        format!("  | {}", one_line(&line.replace('\t', "    ")))
    };
    last.into_iter().rev().map(format).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_twenty_lines_and_escapes_them() {
        let output = "earlier\n".repeat(30) + "\tat main\r\n\u{1b}[2Jend";
        let lines = last_lines(output.as_bytes());
        assert_eq!(lines.len(), 20);
        assert_eq!(lines[18..], ["  |     at main", "  | \\u001b[2Jend"]);
    }
}
