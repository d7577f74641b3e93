//! Benchmarks acknowledged 1 KB writes: `writes shoal|etcd SECONDS ROUND ENDPOINT...` prints writes per
//! second.
//!
//! Each of 64 clients writes sequentially to one endpoint: a manager's socket or an etcd member's address. A
//! write creates a new config in Shoal or a new key in etcd. Nothing is read.

#![expect(clippy::print_stdout, reason = "a command-line tool")]

use hyper_util::rt::TokioIo;
use shoal_api::v1::{self, payloads_client::PayloadsClient};
use std::error::Error;
use std::io;
use std::time::{Duration, Instant};
use tokio::net::UnixStream;
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

const CLIENTS: usize = 64;

const BYTES: usize = 1024;

/// The required subset of `etcdserverpb.PutRequest`.
#[derive(Clone, PartialEq, prost::Message)]
struct Put {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The response. Its fields are ignored; receiving it is the acknowledgement.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

#[derive(Clone)]
enum Client {
    Shoal(PayloadsClient<Channel>),
    Etcd(Grpc<Channel>),
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [kind, seconds, round, endpoints @ ..] = args.as_slice() else {
        return Err("usage: writes shoal|etcd SECONDS ROUND ENDPOINT...".into());
    };
    let time = Duration::from_secs(seconds.parse()?);
    let mut clients = JoinSet::new();
    for (number, endpoint) in endpoints.iter().cycle().take(CLIENTS).enumerate() {
        let client = match kind.as_str() {
            "shoal" => Client::Shoal(PayloadsClient::new(connect_socket(endpoint.clone()).await?)),
            "etcd" => Client::Etcd(Grpc::new(
                Endpoint::from_shared(endpoint.clone())?.connect().await?,
            )),
            other => return Err(format!("expected shoal or etcd, found {other:?}").into()),
        };
        clients.spawn(write(client, format!("w{round}-{number}"), time));
    }
    let mut count = 0;
    while let Some(written) = clients.join_next().await {
        count += written??;
    }
    println!("{:.1}", f64::from(count) / time.as_secs_f64());
    Ok(())
}

async fn connect_socket(path: String) -> Outcome<Channel> {
    let connector = tower::service_fn(move |_| {
        let path = path.clone();
        async move { Ok::<_, io::Error>(TokioIo::new(UnixStream::connect(path).await?)) }
    });
    let endpoint = Endpoint::from_static("http://shoald.local");
    Ok(endpoint.connect_with_connector(connector).await?)
}

/// Writes sequentially until `time` has elapsed. Returns the number of writes.
async fn write(mut client: Client, name: String, time: Duration) -> Outcome<u32> {
    let start = Instant::now();
    let text = "x".repeat(BYTES);
    let mut count = 0;
    while start.elapsed() < time {
        client.write_one(format!("{name}-{count}"), &text).await?;
        count += 1;
    }
    Ok(count)
}

impl Client {
    async fn write_one(&mut self, name: String, text: &str) -> Outcome<()> {
        match self {
            Self::Shoal(client) => {
                let spec = v1::PayloadSpec {
                    kind: v1::PayloadKind::Config.into(),
                    name,
                    ..v1::PayloadSpec::default()
                };
                let request = v1::CreatePayloadRequest {
                    spec: Some(spec),
                    content: text.as_bytes().to_vec(),
                    request_id: String::new(),
                };
                client.create_payload(request).await?;
            }
            Self::Etcd(client) => {
                client.ready().await?;
                let put = Put {
                    key: name.into_bytes(),
                    value: text.as_bytes().to_vec(),
                };
                let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
                let codec: ProstCodec<Put, PutResponse> = ProstCodec::default();
                client.unary(tonic::Request::new(put), path, codec).await?;
            }
        }
        Ok(())
    }
}
