//! `shoal stack logs`: sorts the earlier lines of all services by time, and then prints new ones as they arrive.

use super::{Client, LogOptions, PrefixOptions, Printer};
use crate::{
    commands::service::list_services,
    complete::{Names, names},
    compose_files::{ComposeArgs, Project},
    connect::Connection,
    response::rpc_error,
};
use anyhow::{Result, ensure};
use futures::{StreamExt, stream::FuturesUnordered};
use shoal_api::{
    logs::LogReader,
    v1::{self, logs_request::Of, logs_response::Response},
};
use std::{cell::RefCell, collections::BTreeSet, rc::Rc, time::Duration};

/// The earlier lines are sorted in memory.
const MAX_SORTED_BYTES: usize = 256 << 20;

/// The interval at which new services are found.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct StackLogsArgs {
    #[command(flatten)]
    options: LogOptions,
    /// Stack name (default: that of the project in this folder)
    #[arg(add = names(Names::Stacks))]
    stack: Option<String>,
}

/// Prints the stack's logs from this time on, until they end.
pub(crate) async fn follow_since(
    client: &Client,
    stack: &str,
    since: shoal_core::model::WallTime,
) -> Result<()> {
    let options = LogOptions {
        follow: true,
        since: Some(since),
        ..LogOptions::default()
    };
    let stack = Some(stack.to_owned());
    Box::pin(run(client, StackLogsArgs { options, stack })).await
}

pub(crate) async fn run(client: &Client, StackLogsArgs { options, stack }: StackLogsArgs) -> Result<()> {
    options.check()?;
    let stack = match stack.filter(|it| !it.is_empty()) {
        Some(stack) => stack,
        None => Project::find(&ComposeArgs::default(), client.host.to.as_deref())?.stack,
    };
    let connection = client.connect().await?;
    let ids = async || {
        anyhow::Ok(BTreeSet::from_iter(
            list_services(&connection, stack.clone())
                .await?
                .iter()
                .map(|it| it.service.id.to_string()),
        ))
    };
    let mut known = ids().await?;
    let mut requests = Vec::from_iter(known.iter().map(|id| options.request(Of::Service(id.clone()))));
    let mut printer = Printer::new(
        PrefixOptions {
            no_task_ids: true,
            ..PrefixOptions::default()
        },
        &options,
    );
    print_sorted(&connection, &mut requests, &mut printer).await?;
    if !options.follow {
        return Ok(());
    }
    let printer = RefCell::new(printer);
    let mut streams =
        FuturesUnordered::from_iter(requests.into_iter().map(|it| follow(&connection, it, &printer)));
    loop {
        if let Ok(Some(result)) = tokio::time::timeout(POLL_INTERVAL, streams.next()).await {
            result?;
        }
        // The streams report a lost connection.
        for id in ids()
            .await
            .unwrap_or_default()
            .into_iter()
            .filter(|id| known.insert(id.clone()))
        {
            let mut request = options.request(Of::Service(id));
            request.options.get_or_insert_default().tail = None;
            streams.push(follow(&connection, request, &printer));
        }
        if streams.is_empty() {
            return Ok(());
        }
    }
}

/// Prints the lines that exist, and records in each request where they end.
async fn print_sorted(
    connection: &Connection,
    requests: &mut [v1::LogsRequest],
    printer: &mut Printer,
) -> Result<()> {
    let (mut all, mut bytes) = (Vec::new(), 0);
    for request in requests {
        let mut once = request.clone();
        once.options.get_or_insert_default().follow = false;
        let mut stream = connection
            .logs()
            .stream(once)
            .await
            .map_err(rpc_error)?
            .into_inner();
        while let Some(message) = stream.message().await.map_err(rpc_error)? {
            let Some(Response::Lines(mut batch)) = message.response else {
                printer.print(message.response)?;
                continue;
            };
            // Lines with one timestamp are written together, so none of them is still to come.
            let cursor = batch.lines.last().map(|it| v1::LogCursor {
                wall: it.wall,
                count: u64::MAX,
            });
            request.cursors.extend(cursor.map(|it| (batch.task.clone(), it)));
            let (lines, batch) = (std::mem::take(&mut batch.lines), Rc::new(batch));
            bytes += lines
                .iter()
                .map(|it| size_of_val(it) + it.data.len())
                .sum::<usize>();
            ensure!(
                bytes <= MAX_SORTED_BYTES,
                "the logs exceed {} MiB: use --tail or --since",
                MAX_SORTED_BYTES >> 20
            );
            all.extend(lines.into_iter().map(|line| (line, Rc::clone(&batch))));
        }
    }
    all.sort_by_key(|(line, _)| line.wall);
    all.into_iter().try_for_each(|(line, batch)| {
        printer.writer.lines(&v1::TaskLines {
            lines: vec![line],
            ..Rc::unwrap_or_clone(batch)
        })
    })
}

async fn follow(connection: &Connection, request: v1::LogsRequest, printer: &RefCell<Printer>) -> Result<()> {
    let open = |request| {
        let mut logs = connection.logs();
        async move { logs.stream(request).await }
    };
    let mut reader = match LogReader::open(request, open).await {
        Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
        reader => reader.map_err(rpc_error)?,
    };
    while let Some(message) = reader.next().await.map_err(rpc_error)? {
        printer.borrow_mut().print(message.response)?;
    }
    Ok(())
}
