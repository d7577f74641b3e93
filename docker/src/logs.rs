//! What containers wrote, in the frames of Docker's API.
//!
//! Eight bytes before each piece say its stream and length; the output of a terminal comes as it is. Before each line stands
//! its time, and where it is from, if the client asks for them.

use crate::{
    answer::{Answer, stream},
    calls::App,
    refusal::Refusal,
    request::Request,
    shoald::Route,
};
use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt};
use shoal_api::logs::LogReader;
use shoal_api::v1::{self, Stdio, logs_request::Of, logs_response::Response};
use std::{collections::BTreeSet, io};

/// What each of the calls for logs takes.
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

/// With frames, and without.
pub(crate) const FRAMES: &str = "application/vnd.docker.multiplexed-stream";
pub(crate) const RAW: &str = "application/vnd.docker.raw-stream";

pub(crate) async fn of_service(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let found = app
        .shoald
        .control()
        .get_service(v1::GetServiceRequest { reference })
        .await?;
    let service = found
        .into_inner()
        .service
        .unwrap_or_default()
        .service
        .unwrap_or_default();
    let task = service.spec.and_then(|spec| spec.task);
    let tty = task
        .and_then(|task| task.container)
        .is_some_and(|container| container.tty);
    let origin = Some(service.id.clone());
    lines(
        &app,
        &request,
        (Of::Service(service.id), Route::Manager),
        (tty, origin),
    )
    .await
}

pub(crate) async fn of_task(app: App, request: Request) -> Result<Answer, Refusal> {
    let reference = request.name();
    let found = app
        .shoald
        .control()
        .get_task(v1::GetTaskRequest { reference })
        .await?
        .into_inner();
    let task = found.task.unwrap_or_default().task.unwrap_or_default();
    let task_spec = found.revision.and_then(|revision| revision.task);
    let tty = task_spec
        .and_then(|task| task.container)
        .is_some_and(|container| container.tty);
    lines(
        &app,
        &request,
        (Of::Task(task.id), Route::Manager),
        (tty, Some(task.service)),
    )
    .await
}

/// `origin` is the id of the service that details name.
pub(crate) async fn lines(
    app: &App,
    request: &Request,
    of: (Of, Route),
    (tty, origin): (bool, Option<String>),
) -> Result<Answer, Refusal> {
    let pieces = pieces(app, request, of, (tty, origin)).await?;
    Ok(stream(if tty { RAW } else { FRAMES }, pieces))
}

/// The same as they go over a connection.
pub(crate) async fn pieces(
    app: &App,
    request: &Request,
    (of, route): (Of, Route),
    (tty, origin): (bool, Option<String>),
) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + 'static, Refusal> {
    let (stdout, stderr) = (request.flag("stdout"), request.flag("stderr"));
    if !stdout && !stderr {
        return Err(Refusal::bad(
            "Bad parameters: you must choose at least one stream",
        ));
    }
    let tail = match request.text("tail") {
        "" | "all" => None,
        // As Docker does with what is no number.
        text => text.parse().ok(),
    };
    let bound = |name| Ok::<_, Refusal>(request.time(name)?.filter(|time| *time != 0));
    let options = v1::LogOptions {
        follow: request.flag("follow"),
        tail,
        since: bound("since")?,
        until: bound("until")?,
        stdout,
        stderr,
        grep: None,
        details: false,
    };
    let asked = v1::LogsRequest {
        of: Some(of),
        options: Some(options),
        cursors: Default::default(),
    };
    let messages = match route {
        Route::Manager => {
            let logs = app.shoald.logs();
            let open = move |request| {
                let mut logs = logs.clone();
                async move { logs.stream(request).await }
            };
            let reader = LogReader::open(asked, open).await?;
            futures::stream::try_unfold(reader, |mut reader| async move {
                let response = reader.next().await?;
                Ok(response.map(|response| (response, reader)))
            })
            .boxed()
        }
        Route::Node => app
            .shoald
            .local()
            .container_logs(asked)
            .await?
            .into_inner()
            .boxed(),
    };
    let mut writer = Writer {
        timestamps: request.flag("timestamps"),
        origin: origin.filter(|_| request.flag("details")),
        tty,
        open: BTreeSet::new(),
    };
    Ok(messages.map(move |message| {
        let message = message.map_err(|status: tonic::Status| io::Error::other(status))?;
        Ok(match message.response {
            Some(Response::Lines(lines)) => writer.lines(&lines),
            Some(Response::Notice(notice)) => writer.notice(&notice),
            None => Bytes::new(),
        })
    }))
}

/// One piece of a stream with its header.
pub(crate) fn frame(out: &mut BytesMut, stdio: Stdio, data: &[u8]) {
    out.put_u8(if stdio == Stdio::Stderr { 2 } else { 1 });
    out.put_bytes(0, 3);
    // Pieces are at most 64 KiB.
    out.put_u32(u32::try_from(data.len()).unwrap_or(u32::MAX));
    out.put_slice(data);
}

/// Puts lines together that come in parts.
struct Writer {
    timestamps: bool,
    origin: Option<String>,
    tty: bool,
    /// Tasks and streams whose last line has no end yet.
    open: BTreeSet<(String, i32)>,
}

impl Writer {
    fn lines(&mut self, lines: &v1::TaskLines) -> Bytes {
        let mut out = BytesMut::new();
        for line in &lines.lines {
            let own = (lines.task.clone(), line.stdio);
            let mut data = Vec::new();
            if !self.open.remove(&own) {
                data = self.begin(line.wall, (&lines.node, &lines.task));
            }
            data.extend(&line.data);
            if !line.data.ends_with(b"\n") {
                self.open.insert(own);
            }
            self.put(&mut out, line.stdio(), &data);
        }
        out.freeze()
    }

    /// What the user should know stands among the lines.
    fn notice(&self, notice: &v1::LogNotice) -> Bytes {
        let mut data = self.begin(crate::time::now(), (&notice.node, &notice.task));
        data.extend(format!("shoal: {}\n", notice.message).as_bytes());
        let mut out = BytesMut::new();
        self.put(&mut out, Stdio::Stderr, &data);
        out.freeze()
    }

    fn put(&self, out: &mut BytesMut, stdio: Stdio, data: &[u8]) {
        match self.tty {
            true => out.put_slice(data),
            false => frame(out, stdio, data),
        }
    }

    fn begin(&self, wall: i64, (node, task): (&str, &str)) -> Vec<u8> {
        let mut text = String::new();
        if self.timestamps {
            let time = jiff::Timestamp::from_nanosecond(wall.into()).unwrap_or_default();
            text.push_str(&format!("{time:.9} "));
        }
        if let Some(service) = &self.origin {
            text.push_str(&format!(
                "com.docker.swarm.node.id={node},com.docker.swarm.service.id={service},com.docker.swarm.task.id={task} "
            ));
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(timestamps: bool, origin: Option<&str>, tty: bool) -> Vec<u8> {
        let mut writer = Writer {
            timestamps,
            origin: origin.map(str::to_owned),
            tty,
            open: BTreeSet::new(),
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
        writer.lines(&lines).to_vec()
    }

    #[test]
    fn frames_say_their_stream_and_length() {
        let expect = b"\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x02b\n\x01\0\0\0\0\0\0\x02c\n";
        assert_eq!(written(false, None, false), expect);
        assert_eq!(written(false, None, true), b"ab\nc\n");
    }

    #[test]
    fn a_line_in_parts_begins_once() {
        let text = String::from_utf8(written(true, Some("s"), true)).unwrap();
        let begin = "1970-01-01T00:00:01.500000000Z com.docker.swarm.node.id=n,com.docker.swarm.service.id=s,com.docker.swarm.task.id=t ";
        assert_eq!(text, format!("{begin}a{begin}b\nc\n"));
    }
}
