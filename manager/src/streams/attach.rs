//! `Streams.Attach`: the worker's end of a stream.
//!
//! The first message identifies the stream. The broker then hands both directions to the waiting caller.

use super::broker::StreamBroker;
use shoal_api::{
    convert::{Details, status},
    v1::{ErrorCode, StreamDown, StreamUp, stream_up::Up, streams_server::Streams},
};
use shoal_core::model::NodeId;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Extensions, Request, Response, Status, Streaming};

/// Extracts the id of the node whose certificate authenticated a request.
pub type CallerNode = fn(&Extensions) -> Option<NodeId>;

#[derive(Clone, Debug)]
pub struct StreamsService {
    broker: StreamBroker,
    caller: CallerNode,
}

impl StreamsService {
    pub fn new(broker: StreamBroker, caller: CallerNode) -> Self {
        Self { broker, caller }
    }
}

#[tonic::async_trait]
impl Streams for StreamsService {
    type AttachStream = ReceiverStream<Result<StreamDown, Status>>;

    async fn attach(
        &self,
        request: Request<Streaming<StreamUp>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let node = (self.caller)(request.extensions()).ok_or_else(|| {
            status(Details::new(
                ErrorCode::Forbidden,
                "only a node can attach a stream",
            ))
        })?;
        let mut up = request.into_inner();
        let Some(StreamUp {
            up: Some(Up::Attached(attached)),
        }) = up.message().await?
        else {
            let message = "expected the stream's id first";
            return Err(status(
                Details::new(ErrorCode::Invalid, message).with_field("attached"),
            ));
        };
        let down = self.broker.attach(&node, &attached.stream, up).ok_or_else(|| {
            let message = "no caller is waiting for this stream";
            status(Details::new(ErrorCode::NotFound, message))
        })?;
        Ok(Response::new(ReceiverStream::new(down)))
    }
}
