//! `shoal port-forward`: relays local TCP connections to a task, through a manager.
//!
//! Each connection looks the task up again and has its own stream, so the command survives updates and failovers.

use super::Client;
use crate::{
    complete::{Names, names},
    connect::Connection,
    output::{note_line, print},
    response::{collect, rpc_error, task_summary},
};
use anyhow::{Context, Result, bail};
use futures::future::try_join_all;
use shoal_api::{forward::relay, limits::STREAM_CHUNKS, v1};
use shoal_core::model::{DesiredState, Task, TaskState};
use std::{
    net::{IpAddr, Ipv4Addr, SocketAddr},
    num::NonZeroU16,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::{Semaphore, mpsc},
    time::sleep,
};
use tokio_stream::wrappers::ReceiverStream;

/// Further connections wait. A node serves 256 streams, including those for logs and exec.
const MAX_CONNECTIONS: usize = 100;

/// The pause after a failure to accept, such as a lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PortForwardArgs {
    /// Local address to listen on; everyone who can reach it can use the ports
    #[arg(long, value_name = "IP", default_value_t = Ipv4Addr::LOCALHOST.into())]
    address: IpAddr,
    /// Service, task (such as web.2) or container
    #[arg(add = names(Names::Services))]
    pub(crate) target: String,
    /// Port of the container, optionally after the local port; :PORT picks a free local port
    #[arg(value_name = "[LOCAL:]PORT", required = true, value_parser = parse_ports)]
    ports: Vec<(u16, u16)>,
}

pub(crate) async fn run(client: &Client, args: PortForwardArgs) -> Result<()> {
    find_task(&client.connect().await?, &args.target).await?;
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let mut servers = Vec::new();
    let mut lines = Vec::new();
    for (local, port) in args.ports {
        let address = SocketAddr::new(args.address, local);
        let listener = TcpListener::bind(address)
            .await
            .with_context(|| format!("cannot listen on {address} (:{port} picks a free port)"))?;
        lines.push(format!(
            "Forwarding {} to {}:{port}\n",
            listener.local_addr()?,
            args.target
        ));
        servers.push(serve(listener, client, &args.target, port, &permits));
    }
    print(&lines.concat())?;
    tokio::select! {
        result = try_join_all(servers) => result.map(drop),
        result = tokio::signal::ctrl_c() => Ok(result?),
    }
}

async fn serve(
    listener: TcpListener,
    client: &Client,
    target: &str,
    port: u16,
    permits: &Arc<Semaphore>,
) -> Result<()> {
    loop {
        let Ok((socket, peer)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        if permits.available_permits() == 0 {
            note_line(&format!(
                "shoal: connection from {peer} waits until one of {MAX_CONNECTIONS} others is closed at both ends"
            ));
        }
        let permit = Arc::clone(permits).acquire_owned().await?;
        let client = client.clone();
        let target = target.to_owned();
        tokio::spawn(async move {
            if let Err(error) = forward(socket, &client, &target, port).await {
                note_line(&format!("shoal: connection from {peer}: {error:#}"));
            }
            drop(permit);
        });
    }
}

async fn forward(socket: TcpStream, client: &Client, target: &str, port: u16) -> Result<()> {
    let connection = client.connect().await?;
    let task = find_task(&connection, target).await?;
    let mut node = connection
        .for_node(task.node.context("the task has no node")?.as_str())?
        .local();
    let (outgoing, requests) = mpsc::channel(STREAM_CHUNKS);
    outgoing
        .send(v1::ForwardedData {
            task: task.id.to_string(),
            port: port.into(),
            data: Vec::new(),
        })
        .await?;
    let mut incoming = node
        .forward_port(ReceiverStream::new(requests))
        .await
        .map_err(rpc_error)?
        .into_inner();
    relay(socket, &mut incoming, &outgoing).await?;
    // Dropping the call would discard the data that is still on its way. The node ends it after the last byte.
    drop(outgoing);
    drop(incoming.message().await);
    Ok(())
}

/// Returns the named task, or the service's first one. A task that is not healthy yet is the last resort.
pub(super) async fn find_task(connection: &Connection, target: &str) -> Result<Task> {
    let request = v1::ListTasksRequest {
        service: target.to_owned(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let summaries = match connection.control().list_tasks(request).await {
        _ if target.is_empty() => bail!("expected a service, task or container, found an empty name"),
        Ok(batches) => collect(batches.into_inner(), |batch| batch.tasks).await?,
        Err(status) => {
            let task = connection
                .control()
                .get_task(v1::GetTaskRequest {
                    reference: target.to_owned(),
                })
                .await;
            // If it is neither, report the more likely intent.
            let task = task.map_err(|error| rpc_error(if target.contains('.') { error } else { status }))?;
            Vec::from_iter(task.into_inner().task)
        }
    };
    let mut tasks: Vec<Task> = summaries
        .into_iter()
        .map(|summary| Ok(task_summary(summary)?.task))
        .collect::<Result<_>>()?;
    tasks.retain(|task| {
        task.desired == DesiredState::Running
            && matches!(task.status.state, TaskState::Starting | TaskState::Running)
    });
    let first = tasks
        .into_iter()
        .min_by_key(|task| (task.status.state != TaskState::Running, task.slot.clone()));
    first.with_context(|| format!("{target} has no running task"))
}

/// Parses `PORT`, `LOCAL:PORT` or `:PORT` into the local port and the container's.
fn parse_ports(text: &str) -> Result<(u16, u16), &'static str> {
    let (local, port) = text.split_once(':').unwrap_or((text, text));
    let local = if local.is_empty() {
        Some(0)
    } else {
        local.parse().ok()
    };
    local
        .zip(port.parse().ok().map(NonZeroU16::get))
        .ok_or("expected a TCP port such as 5432, 15432:5432 or :5432")
}
