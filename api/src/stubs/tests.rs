//! Tests the generated stubs against each other, and against tonic's own codec.

use crate::buildkit::{
    filesync::{
        BytesMessage,
        file_send_client::FileSendClient,
        file_send_server::{FileSend, FileSendServer},
    },
    secrets::{
        GetSecretRequest, GetSecretResponse,
        secrets_client::SecretsClient,
        secrets_server::{Secrets, SecretsServer},
    },
};
use http::uri::PathAndQuery;
use tonic::{Code, Request, Response, Status, Streaming, client::Grpc, codegen::tokio_stream};
use tonic_prost::ProstCodec;

const GET_SECRET: &str = "/moby.buildkit.secrets.v1.Secrets/GetSecret";

/// Returns what it receives, including the metadata.
struct Echo;

#[tonic::async_trait]
impl Secrets for Echo {
    async fn get_secret(
        &self,
        request: Request<GetSecretRequest>,
    ) -> Result<Response<GetSecretResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        if message.id.is_empty() {
            return Err(Status::with_details(Code::NotFound, "no id", "details".into()));
        }
        let data = message.id.into_bytes();
        Ok(Response::from_parts(
            metadata,
            GetSecretResponse { data },
            extensions,
        ))
    }
}

#[tonic::async_trait]
impl FileSend for Echo {
    type DiffCopyStream = Streaming<BytesMessage>;

    async fn diff_copy(
        &self,
        request: Request<Streaming<BytesMessage>>,
    ) -> Result<Response<Self::DiffCopyStream>, Status> {
        Ok(Response::new(request.into_inner()))
    }
}

fn secret(id: &str) -> GetSecretRequest {
    GetSecretRequest { id: id.to_owned() }
}

/// Calls the server with tonic's codec.
async fn call_with_tonic(
    path: &'static str,
    message: impl prost::Message + 'static,
) -> Result<Vec<u8>, Code> {
    let mut client = Grpc::new(SecretsServer::new(Echo));
    let call = client.unary(
        Request::new(message),
        PathAndQuery::from_static(path),
        ProstCodec::default(),
    );
    let response: Response<GetSecretResponse> = call.await.map_err(|status| status.code())?;
    Ok(response.into_inner().data)
}

#[tokio::test]
async fn a_unary_call_carries_its_message_metadata_and_status() {
    let mut client = SecretsClient::new(SecretsServer::new(Echo));
    let mut request = Request::new(secret("key"));
    request.metadata_mut().insert("caller", "test".parse().unwrap());
    let response = client.get_secret(request).await.unwrap();
    assert_eq!(response.metadata().get("caller").unwrap(), "test");
    assert_eq!(response.into_inner().data, b"key");

    let status = client.get_secret(secret("")).await.unwrap_err();
    assert_eq!(
        (status.code(), status.details()),
        (Code::NotFound, &b"details"[..])
    );
}

#[tokio::test]
async fn a_stream_keeps_its_order_and_ends_at_an_oversized_message() {
    let mut client = FileSendClient::new(FileSendServer::new(Echo).max_decoding_message_size(100));
    let messages = [1, 0, 50, 200].map(|size| BytesMessage { data: vec![7; size] });
    let sent = tokio_stream::iter(messages.clone());
    let mut received = client.diff_copy(sent).await.unwrap().into_inner();
    for message in &messages[..3] {
        assert_eq!(received.message().await.unwrap().as_ref(), Some(message));
    }
    assert_eq!(received.message().await.unwrap_err().code(), Code::OutOfRange);
}

#[tokio::test]
async fn both_sides_enforce_their_limits() {
    let server = || SecretsServer::new(Echo);
    for mut client in [
        SecretsClient::new(server().max_decoding_message_size(10)),
        SecretsClient::new(server().max_encoding_message_size(10)),
        SecretsClient::new(server()).max_decoding_message_size(10),
        SecretsClient::new(server()).max_encoding_message_size(10),
    ] {
        assert!(client.get_secret(secret("short")).await.is_ok());
        let status = client.get_secret(secret("far too long")).await.unwrap_err();
        assert_eq!(status.code(), Code::OutOfRange);
    }
}

#[tokio::test]
async fn the_server_understands_tonics_client() {
    assert_eq!(call_with_tonic(GET_SECRET, secret("key")).await.unwrap(), b"key");
    let unknown = "/moby.buildkit.secrets.v1.Secrets/Other";
    assert_eq!(
        call_with_tonic(unknown, secret("key")).await,
        Err(Code::Unimplemented)
    );
    let invalid_text = BytesMessage { data: vec![0xff] };
    assert_eq!(
        call_with_tonic(GET_SECRET, invalid_text).await,
        Err(Code::Internal)
    );
}
