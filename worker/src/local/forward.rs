//! The node's end of `port-forward`.
//!
//! The connection starts inside the container's network namespace. It therefore needs no published port, and also
//! reaches a program that listens only on the loopback device.

use super::{LocalService, error_status};
use crate::session::board::PostedReport;
use crate::tasks::network_probe::connect;
use futures::{StreamExt as _, stream::BoxStream};
use shoal_api::convert::{Details, Malformed, status};
use shoal_api::v1::{ErrorCode, ForwardedData};
use shoal_api::{forward::relay, limits::STREAM_CHUNKS};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;
use tokio::{net::TcpStream, sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// A local connection takes this long only if the program's backlog is full.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) type ForwardedStream = BoxStream<'static, Result<ForwardedData, Status>>;

impl LocalService {
    pub(super) async fn forward(
        &self,
        mut incoming: Streaming<ForwardedData>,
    ) -> Result<ForwardedStream, Status> {
        let first = incoming.message().await?.unwrap_or_default();
        let port = u16::try_from(first.port).map_err(|error| Malformed::new("port", error))?;
        let task = first
            .task
            .parse()
            .map_err(|error| Malformed::new("task", error))?;
        let posted = self.board().and_then(|board| board.get(&task));
        let posted = posted.ok_or_else(|| {
            status(Details::new(
                ErrorCode::NotFound,
                format!("task {task} is not on this node"),
            ))
        })?;
        let socket = self.connect_to_task(&posted, port).await?;
        let service = self.clone();
        let (outgoing, responses) = mpsc::channel(STREAM_CHUNKS);
        tokio::spawn(async move {
            tokio::select! {
                // The client recognizes a failure by the early end of the stream.
                _ = relay(socket, &mut incoming, &outgoing) => {}
                () = service.worker_stopped() => {}
            }
        });
        Ok(ReceiverStream::new(responses).map(Ok).boxed())
    }

    async fn connect_to_task(&self, posted: &PostedReport, port: u16) -> Result<TcpStream, Status> {
        let namespace = self.runtime.network_namespace(&posted.container).await;
        let namespace = namespace.map_err(|error| error_status(ErrorCode::NotFound, &error))?;
        let mut addresses: Vec<IpAddr> = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        addresses.extend(
            posted
                .task
                .attachments
                .iter()
                .flat_map(|attachment| attachment.addresses.iter()),
        );
        let mut first_error = None;
        for address in addresses {
            match timeout(
                CONNECT_TIMEOUT,
                connect(namespace.clone(), (address, port).into()),
            )
            .await
            {
                Ok(Ok(socket)) => return Ok(socket),
                Ok(Err(error)) => first_error = first_error.or(Some(error.to_string())),
                Err(_elapsed) => break,
            }
        }
        let reason = first_error.as_deref().unwrap_or("timed out");
        let message = format!(
            "cannot connect to port {port} of {}: {reason}",
            posted.task.name()
        );
        Err(status(Details::new(ErrorCode::NotFound, message)))
    }
}
