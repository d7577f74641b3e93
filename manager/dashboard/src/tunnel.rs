//! The `Dashboard` gRPC service, which turns the two streams of a call into an HTTP connection.

use crate::{Dashboard, Entrance, quota::Quota, server};
use bytes::Bytes;
use shoal_api::{
    limits::CHUNK_BYTES,
    v1::{ForwardedData, dashboard_server},
};
use std::io;
use tokio_stream::StreamExt as _;
use tokio_util::io::{ReaderStream, StreamReader};
use tonic::{Request, Response, Status, Streaming, codegen::BoxStream};

#[tonic::async_trait]
impl dashboard_server::Dashboard for Dashboard {
    type TunnelStream = BoxStream<ForwardedData>;

    async fn tunnel(
        &self,
        request: Request<Streaming<ForwardedData>>,
    ) -> Result<Response<Self::TunnelStream>, Status> {
        let permit = self.quotas.acquire([Quota::Tunnels]);
        let permit = permit
            .ok_or_else(|| Status::resource_exhausted("this manager has too many dashboard connections"))?;
        // Only the address is kept. The caller's identity is dropped with the other extensions.
        let entrance = Entrance::Tunnel(request.extensions().get().copied());
        let input = request.into_inner().map_while(|message| {
            let data = message.ok()?.data;
            (!data.is_empty()).then(|| io::Result::Ok(Bytes::from(data)))
        });
        let (writer, output) = tokio::io::duplex(CHUNK_BYTES);
        tokio::spawn(server::serve(
            self.clone(),
            tokio::io::join(StreamReader::new(input), writer),
            entrance,
        ));
        let end = tokio_stream::once(Ok(Bytes::new()));
        let messages = ReaderStream::with_capacity(output, CHUNK_BYTES)
            .chain(end)
            .map(move |chunk| {
                let _held_by_the_stream = &permit;
                Ok(ForwardedData {
                    data: chunk?.into(),
                    ..ForwardedData::default()
                })
            });
        Ok(Response::new(Box::pin(messages)))
    }
}
