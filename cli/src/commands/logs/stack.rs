//! `shoal stack logs`: sorts the earlier lines of all services by time, and then prints new ones as they arrive.

use super::{Client, LogOptions, PrefixOptions, Printer};
use crate::{
    commands::service::list_services,
    complete::{Names, names},
    compose_files::{ComposeArgs, Project},
    connect::{Connection, local},
    response::rpc_error,
};
use anyhow::{Result, ensure};
use futures::{StreamExt, stream::FuturesUnordered};
use shoal_api::{
    logs::LogReader,
    v1::{self, logs_request::Of, logs_response::Response},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    rc::Rc,
    time::Duration,
};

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

/// The lines of a stack that are printed, and their form.
pub(crate) struct LogView<'a> {
    /// Selects services by their full names.
    pub(crate) is_shown: &'a dyn Fn(&str) -> bool,
    pub(crate) hidden_tasks: BTreeSet<String>,
    /// Whether the logs of the tasks that the cluster has forgotten are read too.
    pub(crate) has_earlier_tasks: bool,
    /// Whether those of the stack's removed services are.
    pub(crate) has_removed_services: bool,
    pub(crate) prefix: PrefixOptions,
}

/// Prints each line of a stack's services once.
pub(crate) struct StackLogs<'a> {
    connection: &'a Connection,
    stack: &'a str,
    options: LogOptions,
    view: LogView<'a>,
    printer: RefCell<Printer>,
    /// The end of the lines that have been read, by service and task id.
    cursors: RefCell<BTreeMap<String, BTreeMap<String, v1::LogCursor>>>,
}

pub(crate) async fn run(client: &Client, StackLogsArgs { options, stack }: StackLogsArgs) -> Result<()> {
    options.check()?;
    let (stack, connection) = match stack.filter(|it| !it.is_empty()) {
        Some(stack) => (stack, client.connect().await?),
        None => {
            let project = Project::find(&ComposeArgs::default(), client.host.to.as_deref())?;
            let cluster = client.host.for_project(Some(&project)).await?;
            let host = if cluster.name.is_some() || local::exists() {
                &cluster.host
            } else {
                &client.host
            };
            (project.stack, Connection::open(&host.resolve()?).await?)
        }
    };
    // The argument may be an ID.
    let services = list_services(&connection, stack.clone()).await;
    let first = services.iter().flatten().next();
    let stack = first.map_or(stack, |summary| summary.stack.clone());
    let prefix = PrefixOptions {
        no_task_ids: true,
        ..PrefixOptions::default()
    };
    let view = LogView {
        is_shown: &|_| true,
        hidden_tasks: BTreeSet::new(),
        has_earlier_tasks: true,
        has_removed_services: true,
        prefix,
    };
    let logs = StackLogs::new(&connection, &stack, options, view);
    if logs.options.follow {
        logs.follow(false).await?;
    } else {
        logs.print().await?;
    }
    // A stack that was removed may still have logs.
    if logs.is_empty() {
        connection
            .check_stack_access(&stack)
            .await
            .and(services.map(drop))
    } else {
        Ok(())
    }
}

impl<'a> StackLogs<'a> {
    pub(crate) fn new(
        connection: &'a Connection,
        stack: &'a str,
        options: LogOptions,
        view: LogView<'a>,
    ) -> Self {
        let printer = RefCell::new(Printer::new(view.prefix, &options));
        Self {
            connection,
            stack,
            options,
            view,
            printer,
            cursors: RefCell::default(),
        }
    }

    /// Returns whether no log has been found so far.
    pub(crate) fn is_empty(&self) -> bool {
        self.cursors.borrow().is_empty()
    }

    /// Follows the logs while `work` runs, and then prints the lines that were still on their way.
    pub(crate) async fn follow_during<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let mut work = pin!(work);
        let result = tokio::select! {
            result = &mut work => result,
            Err(error) = Box::pin(self.follow(true)) => return Err(error),
        };
        let rest = self.print().await;
        result.and_then(|value| rest.map(|()| value))
    }

    /// Prints the lines that exist and have not been printed, sorted by time.
    pub(crate) async fn print(&self) -> Result<()> {
        let mut all = Vec::new();
        let mut bytes = 0;
        let removed = self.view.has_removed_services.then(|| {
            let request = self.options.request(Of::RemovedFromStack(self.stack.to_owned()));
            (Rc::from(""), request)
        });
        let present = self
            .services()
            .await?
            .into_iter()
            .map(|service| (Rc::clone(&service), self.request(&service)));
        // The logs of removed services do not grow, so they are read once.
        let is_first = self.cursors.borrow().is_empty();
        for (service, mut request) in present.chain(removed.into_iter().take(is_first.into())) {
            request.options.get_or_insert_default().follow = false;
            let mut stream = match self.connection.logs().stream(request).await {
                Err(status) if status.code() == tonic::Code::NotFound => continue,
                stream => stream.map_err(rpc_error)?.into_inner(),
            };
            while let Some(message) = stream.message().await.map_err(rpc_error)? {
                let Some(Response::Lines(mut batch)) = message.response else {
                    self.printer.borrow_mut().print(message.response)?;
                    continue;
                };
                if !(self.view.is_shown)(&batch.service_name) && service.is_empty() {
                    continue;
                }
                let lines = Vec::from_iter(batch.lines.drain(..));
                bytes += lines
                    .iter()
                    .map(|it| size_of_val(it) + it.data.len())
                    .sum::<usize>();
                ensure!(
                    bytes <= MAX_SORTED_BYTES,
                    "the logs exceed {} MiB: use --tail or --since",
                    MAX_SORTED_BYTES >> 20
                );
                let batch = Rc::new(batch);
                all.extend(
                    lines
                        .into_iter()
                        .map(|line| (line, service.clone(), Rc::clone(&batch))),
                );
            }
        }
        all.sort_by_key(|(line, ..)| line.wall);
        for (line, service, batch) in all {
            self.write(
                &service,
                v1::TaskLines {
                    lines: vec![line],
                    ..Rc::unwrap_or_clone(batch)
                },
            )?;
        }
        // Lines with one timestamp are written together, so none of them is still to come.
        let mut cursors = self.cursors.borrow_mut();
        cursors
            .values_mut()
            .flat_map(BTreeMap::values_mut)
            .for_each(|cursor| cursor.count = u64::MAX);
        Ok(())
    }

    /// Prints all lines until the services are gone or, if it `waits`, until it is cancelled.
    async fn follow(&self, waits: bool) -> Result<()> {
        self.print().await?;
        let mut known = BTreeSet::new();
        let mut streams = FuturesUnordered::new();
        let first = self.services().await?;
        loop {
            // The streams report a lost connection.
            for id in self.services().await.unwrap_or_default() {
                let mut request = self.request(&id);
                request
                    .options
                    .get_or_insert_default()
                    .tail
                    .take_if(|_| !first.contains(&id));
                streams.extend(known.insert(id.clone()).then(|| self.follow_service(id, request)));
            }
            match tokio::time::timeout(POLL_INTERVAL, streams.next()).await {
                Ok(Some(result)) => result?,
                Ok(None) if waits => tokio::time::sleep(POLL_INTERVAL).await,
                Ok(None) => return Ok(()),
                Err(_elapsed) => {}
            }
        }
    }

    async fn follow_service(&self, service: Rc<str>, request: v1::LogsRequest) -> Result<()> {
        let open = |request| {
            let mut logs = self.connection.logs();
            async move { logs.stream(request).await }
        };
        let mut reader = match LogReader::open(request, open).await {
            Err(status) if status.code() == tonic::Code::NotFound => return Ok(()),
            reader => reader.map_err(rpc_error)?,
        };
        while let Some(message) = reader.next().await.map_err(rpc_error)? {
            match message.response {
                Some(Response::Lines(batch)) => self.write(&service, batch)?,
                other => self.printer.borrow_mut().print(other)?,
            }
        }
        Ok(())
    }

    /// Prints lines, and records where they end.
    fn write(&self, service: &str, batch: v1::TaskLines) -> Result<()> {
        let mut cursors = self.cursors.borrow_mut();
        let cursor = cursors
            .entry(service.to_owned())
            .or_default()
            .entry(batch.task.clone())
            .or_default();
        for line in &batch.lines {
            let count = if line.wall == cursor.wall {
                cursor.count.saturating_add(1)
            } else {
                1
            };
            *cursor = v1::LogCursor {
                wall: line.wall,
                count,
            };
        }
        if self.view.hidden_tasks.contains(&batch.task) {
            Ok(())
        } else {
            self.printer.borrow_mut().print(Some(Response::Lines(batch)))
        }
    }

    /// Returns the ids of the services to show.
    async fn services(&self) -> Result<BTreeSet<Rc<str>>> {
        let services = crate::commands::stack::destination::services_of(self.connection, self.stack).await?;
        let shown = services
            .iter()
            .filter(|summary| (self.view.is_shown)(&summary.service.spec.name));
        Ok(shown.map(|summary| summary.service.id.as_str().into()).collect())
    }

    fn request(&self, service: &str) -> v1::LogsRequest {
        let cursors = self.cursors.borrow().get(service).cloned().unwrap_or_default();
        v1::LogsRequest {
            cursors: cursors.into_iter().collect(),
            include_removed: self.view.has_earlier_tasks,
            ..self.options.request(Of::Service(service.to_owned()))
        }
    }
}
