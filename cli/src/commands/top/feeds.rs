//! The calls of the live view, each as a stream of updates. Dropping a stream cancels its call.

use super::{
    pager::log_lines,
    state::{ScalePrompt, Update},
};
use crate::{
    commands::{request_id, service::explain},
    connect::Connection,
    output::ListArgs,
    response::{is_transient, rpc_error},
    view::usage::REFRESH_INTERVAL,
};
use anyhow::Result;
use futures::{
    StreamExt as _,
    stream::{self, LocalBoxStream},
};
use shoal_api::{
    logs::LogReader,
    v1::{self, logs_request::Of},
};
use shoal_core::{model::ServiceId, store::StoreView};
use std::time::Duration;
use tokio::{sync::mpsc, time::sleep};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

const RECONNECT_DELAY: Duration = Duration::from_millis(500);

/// The number of earlier lines that are requested of each task.
const LOG_TAIL: u64 = 200;

/// The table of `service why` is wider than most terminals.
const REASON_FORMAT: &str = "{{if .Slot}}Slot {{.Slot}}: {{end}}{{.Code}} for {{.Age}}\n  {{.Detail}}";

pub(super) type Feed = LocalBoxStream<'static, Result<Update>>;

pub(super) fn none() -> Feed {
    stream::pending().boxed_local()
}

/// Returns whether the caller's role allows changes and shells.
pub(super) async fn can_operate(connection: &Connection) -> Result<bool, Status> {
    let caller = connection
        .users()
        .who_am_i(v1::WhoAmIRequest {})
        .await?
        .into_inner();
    Ok(caller
        .rights
        .is_none_or(|rights| rights.role() != v1::UserRole::Viewer))
}

/// Follows the nodes, services and tasks. Reconnects until a manager refuses the caller.
pub(super) fn cluster(connection: &Connection) -> Feed {
    feed(connection, async |connection, updates| {
        loop {
            match open_watch(&connection).await {
                Ok((can_operate, responses)) => mirror(responses, can_operate, &updates).await?,
                Err(status) if is_transient(&status) => {}
                Err(status) => return Err(rpc_error(status)),
            }
            updates.send(Update::Disconnected).await?;
            sleep(RECONNECT_DELAY).await;
        }
    })
}

pub(super) fn usage(connection: &Connection, with_tasks: bool) -> Feed {
    feed(connection, async move |connection, updates| {
        loop {
            let request = v1::GetUsageRequest {
                hosts: false,
                service: String::new(),
                totals_only: !with_tasks,
            };
            // After an error, show no figures rather than old ones. The watch reports a lost connection.
            let usage = connection
                .usage()
                .get_usage(request)
                .await
                .map(tonic::Response::into_inner);
            updates.send(Update::Usage(usage.unwrap_or_default())).await?;
            sleep(REFRESH_INTERVAL).await;
        }
    })
}

pub(super) fn logs(connection: &Connection, source: Of) -> Feed {
    let request = v1::LogsRequest {
        of: Some(source),
        options: Some(v1::LogOptions {
            follow: true,
            tail: Some(LOG_TAIL),
            ..v1::LogOptions::default()
        }),
        ..v1::LogsRequest::default()
    };
    feed(connection, async move |connection, updates| {
        let open = |request| {
            let mut logs = connection.logs();
            async move { logs.stream(request).await }
        };
        let mut reader = LogReader::open(request, open).await.map_err(rpc_error)?;
        while let Some(response) = reader.next().await.map_err(rpc_error)? {
            updates.send(Update::Lines(log_lines(response))).await?;
        }
        Ok(())
    })
}

pub(super) fn why(connection: &Connection, service: ServiceId) -> Feed {
    feed(connection, async move |connection, updates| {
        let format = Some(REASON_FORMAT.parse().map_err(anyhow::Error::msg)?);
        let list = ListArgs { format, quiet: false };
        let text = explain(&connection, service.into(), &list, true).await?;
        Ok(updates
            .send(Update::Lines(text.lines().map(str::to_owned).collect()))
            .await?)
    })
}

pub(super) fn scale(connection: &Connection, prompt: ScalePrompt) -> Feed {
    let ScalePrompt {
        service,
        name,
        replicas,
    } = prompt;
    let request = v1::ScaleServicesRequest {
        scales: vec![v1::Scale {
            reference: service.into(),
            replicas,
        }],
        request_id: request_id(),
    };
    feed(connection, async move |connection, updates| {
        connection
            .control()
            .scale_services(request)
            .await
            .map_err(rpc_error)?;
        Ok(updates
            .send(Update::Notice(format!("{name} scaled to {replicas}")))
            .await?)
    })
}

/// Returns the updates that `produce` sends, and its error. It runs at most one update ahead of the reader.
fn feed(
    connection: &Connection,
    produce: impl AsyncFnOnce(Connection, mpsc::Sender<Update>) -> Result<()> + 'static,
) -> Feed {
    let (sender, updates) = mpsc::channel(1);
    let error =
        stream::once(produce(connection.clone(), sender)).filter_map(async |result| result.err().map(Err));
    stream::select(ReceiverStream::new(updates).map(Ok), error).boxed_local()
}

async fn open_watch(connection: &Connection) -> Result<(bool, Streaming<v1::WatchResponse>), Status> {
    let request = v1::WatchRequest {
        kinds: [v1::Kind::Node, v1::Kind::Service, v1::Kind::Task]
            .map(Into::into)
            .into(),
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    // A change of the caller's role ends the watch, so the role is read again with it.
    Ok((
        can_operate(connection).await?,
        connection.watch().watch(request).await?.into_inner(),
    ))
}

/// Sends the complete state after each change, until the watch ends. The copies share their memory.
async fn mirror(
    mut responses: Streaming<v1::WatchResponse>,
    can_operate: bool,
    updates: &mpsc::Sender<Update>,
) -> Result<()> {
    let mut view = StoreView::default();
    while let Ok(Some(response)) = responses.message().await {
        if crate::progress::mirror(&mut view, response)? {
            updates
                .send(Update::Cluster {
                    view: Box::new(view.clone()),
                    can_operate,
                })
                .await?;
        }
    }
    Ok(())
}
