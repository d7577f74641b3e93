//! Container logs in Docker's multiplexed stream format.
//!
//! Each frame has an eight-byte header with the stream and the length; TTY output is not framed. On request,
//! each frame is prefixed with its timestamp and attributes.

use crate::{
    calls::App,
    containers::log_details::LogDetails,
    error::ApiError,
    request::Request,
    response::{HttpResponse, stream},
    shoald::Route,
};
use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt, stream::BoxStream};
use shoal_api::logs::LogReader;
use shoal_api::v1::{self, Stdio, logs_request::Of, logs_response::Response};
use std::{collections::BTreeMap, io};

/// Query parameters of all log calls.
pub(crate) const PARAMETERS: [&str; 8] = [
    "details",
    "follow",
    "since",
    "stderr",
    "stdout",
    "tail",
    "timestamps",
    "until",
];

/// Content types of framed and unframed output.
pub(crate) const MULTIPLEXED: &str = "application/vnd.docker.multiplexed-stream";
pub(crate) const RAW: &str = "application/vnd.docker.raw-stream";

pub(crate) async fn service_logs(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let summary = service_summary(&app, request.name()).await?;
    let service = summary.service.clone().unwrap_or_default();
    let tty = has_tty(service.spec.and_then(|spec| spec.task));
    let details = request
        .flag("details")
        .then(|| LogDetails::of_service(service.id.clone(), summary));
    lines(
        &app,
        &request,
        (Of::Service(service.id), Route::Manager),
        (tty, details),
    )
    .await
}

pub(crate) async fn task_logs(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let reference = request.name();
    let response = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await?
        .into_inner();
    let task = response.task.unwrap_or_default().task.unwrap_or_default();
    let tty = has_tty(response.revision.and_then(|revision| revision.task));
    let mut details = None;
    if request.flag("details") {
        // A task can outlive its service.
        let summary = service_summary(&app, task.service.clone()).await;
        details = Some(LogDetails::of_service(task.service, summary.unwrap_or_default()));
    }
    lines(
        &app,
        &request,
        (Of::Task(task.id), Route::Manager),
        (tty, details),
    )
    .await
}

/// Returns the log as a streaming response. `details` supplies the attributes that precede each line.
pub(crate) async fn lines(
    app: &App,
    request: &Request,
    source: (Of, Route),
    (tty, details): (bool, Option<LogDetails>),
) -> Result<HttpResponse, ApiError> {
    let chunks = byte_stream(app, request, source, (tty, details)).await?;
    // The multiplexed content type dates from API 1.42.
    let is_raw = tty || request.version() < (1, 42);
    Ok(stream(if is_raw { RAW } else { MULTIPLEXED }, chunks))
}

/// Returns the log as a stream of encoded bytes.
pub(crate) async fn byte_stream(
    app: &App,
    request: &Request,
    (source, route): (Of, Route),
    (tty, details): (bool, Option<LogDetails>),
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, ApiError> {
    let stdout = request.flag("stdout");
    let stderr = request.flag("stderr");
    if !stdout && !stderr {
        return Err(ApiError::bad_request(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    let tail = match request.text("tail") {
        "" | "all" => None,
        // Like Docker, treat a non-numeric value as `all`.
        text => text.parse().ok(),
    };
    let bound = |name| Ok::<_, ApiError>(request.time(name)?.filter(|time| *time != 0));
    let options = v1::LogOptions {
        follow: request.flag("follow"),
        tail,
        since: bound("since")?,
        until: bound("until")?,
        stdout,
        stderr,
        grep: None,
        details: false,
        context: 0,
    };
    // Only the managers know all tasks of a service or all runs of a container.
    let route = if matches!(source, Of::Service(_)) {
        Route::Manager
    } else {
        route
    };
    let rpc = v1::LogsRequest {
        of: Some(source),
        options: Some(options),
        cursors: Default::default(),
        // Docker's client inspects the task of each line, and fails if that is gone.
        include_removed: false,
    };
    let messages = match route {
        Route::Manager => {
            let logs = app.shoald.logs();
            let open = move |request| {
                let mut logs = logs.clone();
                async move { logs.stream(request).await }
            };
            let reader = LogReader::open(rpc, open).await?;
            futures::stream::try_unfold(reader, |mut reader| async move {
                let response = reader.next().await?;
                Ok(response.map(|response| (response, reader)))
            })
            .boxed()
        }
        Route::Node => app.shoald.local().container_logs(rpc).await?.into_inner().boxed(),
    };
    let encoder = LineEncoder {
        timestamps: request.flag("timestamps"),
        details,
        tty,
        partial: BTreeMap::new(),
    };
    Ok(encoder.encode_all(app.clone(), messages))
}

/// Appends one frame: the header, then `data`.
pub(crate) fn frame(out: &mut BytesMut, stdio: Stdio, data: &[u8]) {
    out.put_u8(if stdio == Stdio::Stderr { 2 } else { 1 });
    out.put_bytes(0, 3);
    // Chunks are at most 64 KiB.
    out.put_u32(u32::try_from(data.len()).unwrap_or(u32::MAX));
    out.put_slice(data);
}

async fn service_summary(app: &App, reference: String) -> Result<v1::ServiceSummary, ApiError> {
    let rpc = v1::GetServiceRequest { reference };
    let response = app.shoald.control().get_service(rpc).await?;
    Ok(response.into_inner().service.unwrap_or_default())
}

fn has_tty(task: Option<v1::TaskSpec>) -> bool {
    task.and_then(|task| task.container)
        .is_some_and(|container| container.tty)
}

/// Encodes log lines. As in Docker, every part of a long line has the attributes and the time of the first part.
struct LineEncoder {
    timestamps: bool,
    details: Option<LogDetails>,
    tty: bool,
    /// The time of each incomplete line, by task and stream.
    partial: BTreeMap<(String, i32), i64>,
}

impl LineEncoder {
    fn encode_all(
        self,
        app: App,
        messages: BoxStream<'static, Result<v1::LogsResponse, tonic::Status>>,
    ) -> BoxStream<'static, io::Result<Bytes>> {
        let state = (self, app, messages);
        let chunks = futures::stream::unfold(state, |(mut encoder, app, mut messages)| async move {
            let chunk = match messages.next().await? {
                Ok(message) => Ok(encoder.encode(&app, message).await),
                Err(status) => Err(io::Error::other(status)),
            };
            Some((chunk, (encoder, app, messages)))
        });
        chunks.fuse().boxed()
    }

    async fn encode(&mut self, app: &App, message: v1::LogsResponse) -> Bytes {
        match message.response {
            Some(Response::Lines(lines)) => {
                if let Some(details) = &mut self.details {
                    details.load_task(app, &lines.task).await;
                }
                self.lines(&lines)
            }
            Some(Response::Notice(notice)) => self.notice(&notice),
            None => Bytes::new(),
        }
    }

    fn lines(&mut self, lines: &v1::TaskLines) -> Bytes {
        let mut out = BytesMut::new();
        let attributes = self.attributes(&lines.node, &lines.task);
        for line in &lines.lines {
            let key = (lines.task.clone(), line.stdio);
            let wall = self.partial.remove(&key).unwrap_or(line.wall);
            let mut data = self.prefix(wall, &attributes);
            data.extend(&line.data);
            if !line.data.ends_with(b"\n") {
                self.partial.insert(key, wall);
            }
            self.put(&mut out, line.stdio(), &data);
        }
        out.freeze()
    }

    /// Encodes a notice from Shoal as a line on stderr.
    fn notice(&self, notice: &v1::LogNotice) -> Bytes {
        let mut data = self.prefix(crate::time::now(), &self.attributes(&notice.node, &notice.task));
        data.extend(format!("shoal: {}\n", notice.message).as_bytes());
        let mut out = BytesMut::new();
        self.put(&mut out, Stdio::Stderr, &data);
        out.freeze()
    }

    fn put(&self, out: &mut BytesMut, stdio: Stdio, data: &[u8]) {
        if self.tty {
            out.put_slice(data);
        } else {
            frame(out, stdio, data);
        }
    }

    /// Returns the attributes and the space after them, which Docker writes even if there are none.
    fn attributes(&self, node: &str, task: &str) -> String {
        let details = self.details.as_ref();
        details.map_or_else(String::new, |details| details.format(node, task) + " ")
    }

    fn prefix(&self, wall: i64, attributes: &str) -> Vec<u8> {
        let mut text = String::new();
        if self.timestamps {
            let time = jiff::Timestamp::from_nanosecond(wall.into()).unwrap_or_default();
            text.push_str(&format!("{time:.9} "));
        }
        text.push_str(attributes);
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encode(timestamps: bool, origin: Option<&str>, tty: bool) -> Vec<u8> {
        let mut encoder = LineEncoder {
            timestamps,
            details: origin.map(|id| LogDetails::of_service(id.to_owned(), v1::ServiceSummary::default())),
            tty,
            partial: BTreeMap::new(),
        };
        let line = |stdio: Stdio, data: &str| v1::LogLine {
            wall: 1_500_000_000,
            stdio: stdio.into(),
            data: data.as_bytes().to_vec(),
        };
        let lines = vec![
            line(Stdio::Stdout, "a"),
            line(Stdio::Stderr, "b\n"),
            line(Stdio::Stdout, "c\n"),
        ];
        let lines = v1::TaskLines {
            task: "t".to_owned(),
            node: "n".to_owned(),
            lines,
            ..v1::TaskLines::default()
        };
        encoder.lines(&lines).to_vec()
    }

    #[test]
    fn frames_have_stream_and_length() {
        let expect = b"\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x02b\n\x01\0\0\0\0\0\0\x02c\n";
        assert_eq!(encode(false, None, false), expect);
        assert_eq!(encode(false, None, true), b"ab\nc\n");
    }

    #[test]
    fn every_part_of_a_line_is_prefixed() {
        let text = String::from_utf8(encode(true, Some("s"), true)).unwrap();
        let prefix = "1970-01-01T00:00:01.500000000Z com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t ";
        assert_eq!(text, format!("{prefix}a{prefix}b\n{prefix}c\n"));
    }
}
