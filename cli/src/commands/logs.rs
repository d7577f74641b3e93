//! `shoal logs TASK`, and the options and line formatting that it shares with `service logs`.
//!
//! A container's standard error goes to standard error, in order with its standard output.

pub(super) mod stack;

use super::{Client, now};
use crate::{
    complete::{Names, names},
    failure::usage,
    output::{note_line, one_line, print_bytes},
    response::rpc_error,
    units::{parse_time, rfc3339},
    view::format_labels,
};
use anyhow::{Context, Result};
use shoal_api::logs::LogReader;
use shoal_api::v1::{self, logs_request::Of, logs_response::Response, slot::Slot};
use shoal_core::model::WallTime;
use std::{collections::BTreeMap, io::Write};

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LogsArgs {
    /// Task ID or ID prefix (default: the services of the project in this folder)
    #[arg(add = names(Names::Tasks))]
    pub(crate) task: Option<String>,
    #[command(flatten)]
    pub(super) options: LogOptions,
}

// The flags shared by `logs` and `service logs`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(crate) struct LogOptions {
    /// Follow log output
    #[arg(short, long)]
    pub(super) follow: bool,
    /// Number of lines to show from the end of each task's log, or all
    #[arg(short = 'n', long, default_value = "all", value_parser = parse_tail)]
    tail: Tail,
    /// Show logs since a timestamp (2026-01-02T13:23:37Z) or relative time (42m)
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    since: Option<WallTime>,
    /// Show logs until a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = |text: &str| parse_time(text, now()))]
    until: Option<WallTime>,
    /// Only show lines that match a regular expression; --tail counts matching lines and their context
    #[arg(long, value_name = "REGEX", value_parser = parse_pattern)]
    grep: Option<String>,
    /// Number of lines to show before and after each match
    #[arg(short = 'C', long, value_name = "LINES", requires = "grep")]
    #[arg(value_parser = clap::value_parser!(u32).range(..=i64::from(shoal_core::MAX_LOG_CONTEXT)))]
    around: Option<u32>,
    /// Show the container's labels before each line
    #[arg(long)]
    details: bool,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Only show standard error
    #[arg(long)]
    stderr: bool,
    /// Only show standard output
    #[arg(long, conflicts_with = "stderr")]
    stdout: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Tail(Option<u64>);

fn parse_tail(text: &str) -> Result<Tail, String> {
    match text {
        "all" => Ok(Tail(None)),
        _ => text
            .parse()
            .map(|lines| Tail(Some(lines)))
            .map_err(|_error| format!("expected a number of lines or all, found {text:?}")),
    }
}

/// Validates the pattern locally, so that an invalid one is a usage error.
fn parse_pattern(text: &str) -> Result<String, String> {
    match shoal_core::log_pattern(text) {
        Ok(_) => Ok(text.to_owned()),
        Err(error) => Err(error.to_string()),
    }
}

/// Options for the prefix that identifies a line's task.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PrefixOptions {
    pub(crate) raw: bool,
    pub(crate) no_task_ids: bool,
    pub(crate) no_trunc: bool,
    pub(crate) no_resolve: bool,
    /// If set, the output is Compose's: names such as `web-1` without this many bytes of the stack's prefix, and standard
    /// error on standard output.
    pub(crate) compose_stack_bytes: Option<usize>,
}

pub(crate) async fn run(client: &Client, args: LogsArgs) -> Result<()> {
    let prefix = PrefixOptions {
        raw: true,
        ..PrefixOptions::default()
    };
    let task = args
        .task
        .ok_or_else(|| usage("expected a task, since this folder has no project"))?;
    show(client, Of::Task(task), &args.options, prefix).await
}

impl LogOptions {
    /// Returns the options that follow all lines from this time on.
    pub(super) fn following(since: WallTime, timestamps: bool) -> Self {
        Self {
            follow: true,
            since: Some(since),
            timestamps,
            ..Self::default()
        }
    }

    fn request(&self, source: Of) -> v1::LogsRequest {
        v1::LogsRequest {
            of: Some(source),
            cursors: Default::default(),
            include_removed: true,
            options: Some(v1::LogOptions {
                follow: self.follow,
                tail: self.tail.0,
                since: self.since.map(|time| time.0),
                until: self.until.map(|time| time.0),
                stdout: self.stdout,
                stderr: self.stderr,
                grep: self.grep.clone(),
                details: self.details,
                context: self.around.unwrap_or_default(),
            }),
        }
    }

    /// Rejects an empty time range. Called before connecting.
    pub(crate) fn check(&self) -> Result<()> {
        match (self.since, self.until) {
            (Some(since), Some(until)) if since > until => {
                Err(usage("--until: expected a time after that of --since"))
            }
            _ => Ok(()),
        }
    }
}

pub(crate) async fn show(
    client: &Client,
    source: Of,
    options: &LogOptions,
    prefix: PrefixOptions,
) -> Result<()> {
    options.check()?;
    let connection = client.connect().await?;
    let request = options.request(source);
    let open = |request| {
        let mut logs = connection.logs();
        async move { logs.stream(request).await }
    };
    let mut reader = LogReader::open(request, open).await.map_err(rpc_error)?;
    let mut printer = Printer::new(prefix, options);
    while let Some(response) = reader.next().await.map_err(rpc_error)? {
        printer.print(response.response)?;
    }
    Ok(())
}

struct Printer {
    writer: Writer,
    notices: Notices,
}

impl Printer {
    fn new(prefix: PrefixOptions, options: &LogOptions) -> Self {
        Self {
            writer: Writer {
                prefix,
                timestamps: options.timestamps,
                width: 0,
                partial: None,
            },
            notices: Notices::default(),
        }
    }

    fn print(&mut self, response: Option<Response>) -> Result<()> {
        match response {
            Some(Response::Lines(lines)) => {
                self.notices.recovered(&lines.node_name);
                self.writer.lines(&lines)?;
            }
            Some(Response::Notice(notice)) => {
                if let Some(text) = self.notices.text(notice) {
                    note_line(&text);
                }
            }
            None => {}
        }
        Ok(())
    }
}

/// The last notice of each node. A node that fails causes the same notice for each of its tasks.
#[derive(Default)]
struct Notices(BTreeMap<String, String>);

impl Notices {
    /// Returns the text to print, or `None` for a repetition.
    fn text(&mut self, notice: v1::LogNotice) -> Option<String> {
        let text = if notice.task.is_empty() {
            format!("shoal: warning: node {}: {}", notice.node, notice.message)
        } else {
            format!("shoal: cannot read logs from {}: {}", notice.node, notice.message)
        };
        let previous = self.0.insert(notice.node, text.clone());
        (previous.as_ref() != Some(&text)).then_some(text)
    }

    fn recovered(&mut self, node: &str) {
        self.0.remove(node);
    }
}

/// Writes log lines with their prefix. A line that arrives in parts is prefixed once.
struct Writer {
    prefix: PrefixOptions,
    timestamps: bool,
    /// The widest prefix so far, to align the separators.
    width: usize,
    /// The task and stream (stdout or stderr) of the last line written, if that line has no line feed yet.
    partial: Option<(String, v1::Stdio)>,
}

/// Consecutive output bytes that all go to stdout, or all to stderr.
#[derive(Debug, PartialEq)]
struct Segment {
    stdio: v1::Stdio,
    bytes: Vec<u8>,
}

impl Writer {
    fn lines(&mut self, lines: &v1::TaskLines) -> Result<()> {
        for segment in self.segments(lines) {
            if segment.stdio == v1::Stdio::Stderr && self.prefix.compose_stack_bytes.is_none() {
                let written = std::io::stderr().write_all(&segment.bytes);
                written.context("cannot write to standard error")?;
            } else {
                print_bytes(&segment.bytes)?;
            }
        }
        Ok(())
    }

    fn segments(&mut self, lines: &v1::TaskLines) -> Vec<Segment> {
        let mut segments = Vec::new();
        for line in &lines.lines {
            self.line(lines, line, &mut segments);
        }
        segments
    }

    fn line(&mut self, lines: &v1::TaskLines, line: &v1::LogLine, segments: &mut Vec<Segment>) {
        let current = (lines.task.clone(), line.stdio());
        if self.partial.as_ref() != Some(&current) {
            if let Some((_, stdio)) = self.partial.take() {
                buffer_for(segments, stdio).push(b'\n');
            }
            let target = buffer_for(segments, line.stdio());
            if self.timestamps {
                target.extend(rfc3339(WallTime(line.wall)).as_bytes());
                target.push(b' ');
            }
            if !self.prefix.raw {
                let name = self.name(lines);
                self.width = self.width.max(name.chars().count());
                let width = self.width;
                let gap = if self.prefix.compose_stack_bytes.is_some() {
                    "  "
                } else {
                    "    "
                };
                target.extend(format!("{name:<width$}{gap}| ").as_bytes());
            }
            if !lines.details.is_empty() {
                // Escape control characters: labels are untrusted text.
                let details = format_labels(&lines.details);
                target.extend(format!("{} ", one_line(&details)).as_bytes());
            }
        }
        buffer_for(segments, line.stdio()).extend(&line.data);
        self.partial = (!line.data.ends_with(b"\n")).then_some(current);
    }

    /// Returns a prefix such as `web.1.0123456789ab@host`.
    fn name(&self, lines: &v1::TaskLines) -> String {
        let slot = match lines.slot.as_ref().and_then(|slot| slot.slot.as_ref()) {
            Some(Slot::Replica(number)) => number.to_string(),
            Some(Slot::Node(node)) => crate::view::short_id(node, self.prefix.no_trunc),
            None => "?".to_owned(),
        };
        if let Some(bytes) = self.prefix.compose_stack_bytes {
            return one_line(&format!(
                "{}-{slot}",
                lines.service_name.get(bytes..).unwrap_or_default()
            ));
        }
        let task = if self.prefix.no_task_ids {
            String::new()
        } else {
            format!(".{}", crate::view::short_id(&lines.task, self.prefix.no_trunc))
        };
        let node = if self.prefix.no_resolve || lines.node_name.is_empty() {
            &lines.node
        } else {
            &lines.node_name
        };
        // Escape control characters: the host name is untrusted text.
        one_line(&format!("{}.{slot}{task}@{node}", lines.service_name))
    }
}

/// Returns the buffer for the next bytes of `stdio`.
fn buffer_for(segments: &mut Vec<Segment>, stdio: v1::Stdio) -> &mut Vec<u8> {
    if segments.last().is_none_or(|segment| segment.stdio != stdio) {
        let bytes = Vec::new();
        segments.push(Segment { stdio, bytes });
    }
    let last = segments.len() - 1;
    &mut segments[last].bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use v1::Stdio::{Stderr, Stdout};

    #[test]
    fn reports_a_failed_node_once_until_it_recovers() {
        let notice = |task: &str, node: &str| v1::LogNotice {
            task: task.to_owned(),
            node: node.to_owned(),
            message: "it is down".to_owned(),
        };
        let mut notices = Notices::default();
        let first = notices.text(notice("a", "one"));
        assert_eq!(
            first.as_deref(),
            Some("shoal: cannot read logs from one: it is down")
        );
        assert!(notices.text(notice("b", "two")).is_some());
        assert_eq!(notices.text(notice("c", "one")), None);
        notices.recovered("one");
        assert_eq!(notices.text(notice("a", "one")), first);
    }

    #[test]
    fn prefixes_each_line_once() {
        let mut writer = Writer {
            prefix: PrefixOptions::default(),
            timestamps: true,
            width: 0,
            partial: None,
        };
        let lines = |task: &str| v1::TaskLines {
            task: task.to_owned(),
            service_name: "web".to_owned(),
            slot: Some(v1::Slot {
                slot: Some(Slot::Replica(1)),
            }),
            node: "n".to_owned(),
            node_name: "host".to_owned(),
            ..v1::TaskLines::default()
        };
        let hostile = v1::TaskLines {
            node_name: "\u{1b}[2J".to_owned(),
            ..lines("x")
        };
        assert_eq!(writer.name(&hostile), "web.1.x@\\u001b[2J");
        let mut out = Vec::new();
        for (task, text) in [
            ("0123456789abcdef", "one\n"),
            ("x", "par"),
            ("x", "ted\n"),
            ("x", "open"),
            ("y", "two\n"),
        ] {
            writer.line(&lines(task), &line(Stdout, text), &mut out);
        }
        assert_eq!(
            to_strings(out),
            [(
                Stdout,
                "1970-01-01T00:00:01Z web.1.0123456789ab@host    | one\n\
                 1970-01-01T00:00:01Z web.1.x@host               | parted\n\
                 1970-01-01T00:00:01Z web.1.x@host               | open\n\
                 1970-01-01T00:00:01Z web.1.y@host               | two\n"
                    .to_owned()
            )]
        );
    }

    fn line(stdio: v1::Stdio, text: &str) -> v1::LogLine {
        v1::LogLine {
            wall: 1_000_000_000,
            stdio: stdio.into(),
            data: text.as_bytes().to_vec(),
        }
    }

    fn to_strings(segments: Vec<Segment>) -> Vec<(v1::Stdio, String)> {
        let segments = segments.into_iter();
        segments
            .map(|segment| (segment.stdio, String::from_utf8(segment.bytes).unwrap()))
            .collect()
    }

    #[test]
    fn interleaves_stdout_and_stderr_in_order() {
        let mut writer = Writer {
            prefix: PrefixOptions {
                raw: true,
                ..PrefixOptions::default()
            },
            timestamps: false,
            width: 0,
            partial: None,
        };
        let lines = v1::TaskLines {
            task: "x".to_owned(),
            lines: vec![
                line(Stdout, "asked\n"),
                line(Stderr, "failed\n"),
                line(Stderr, "twice\n"),
                line(Stdout, "so it"),
                line(Stderr, "ends\n"),
            ],
            ..v1::TaskLines::default()
        };
        let expect = [
            (Stdout, "asked\n".to_owned()),
            (Stderr, "failed\ntwice\n".to_owned()),
            // A line feed is added to the unfinished stdout line before the output switches to stderr.
            (Stdout, "so it\n".to_owned()),
            (Stderr, "ends\n".to_owned()),
        ];
        assert_eq!(to_strings(writer.segments(&lines)), expect);
    }
}
