//! Generated servers, called by generated clients and by tonic's own client with its codec for prost.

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

/// Answers with what it was sent.
struct Echo;

#[tonic::async_trait]
impl Secrets for Echo {
    async fn get_secret(
        &self,
        request: Request<GetSecretRequest>,
    ) -> Result<Response<GetSecretResponse>, Status> {
        let (metadata, extensions, request) = request.into_parts();
        if request.id.is_empty() {
            return Err(Status::not_found("no name"));
        }
        let data = request.id.into_bytes();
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

fn asking(id: &str) -> GetSecretRequest {
    GetSecretRequest { id: id.to_owned() }
}

async fn by_tonic(path: &'static str, message: impl prost::Message + 'static) -> Result<Vec<u8>, Code> {
    let mut client = Grpc::new(SecretsServer::new(Echo));
    let path = PathAndQuery::from_static(path);
    let answer = client.unary(Request::new(message), path, ProstCodec::new()).await;
    let answer: Response<GetSecretResponse> = answer.map_err(|status| status.code())?;
    Ok(answer.into_inner().data)
}

#[tokio::test]
async fn another_client_is_answered_and_refused_as_tonic_does() {
    assert_eq!(by_tonic(GET_SECRET, asking("a")).await, Ok(b"a".to_vec()));
    assert_eq!(by_tonic(GET_SECRET, asking("")).await, Err(Code::NotFound));
    let no_text = BytesMessage { data: vec![0xff] };
    assert_eq!(by_tonic(GET_SECRET, no_text).await, Err(Code::Internal));
    let other = "/moby.buildkit.secrets.v1.Secrets/Other";
    assert_eq!(by_tonic(other, asking("a")).await, Err(Code::Unimplemented));
}

#[tokio::test]
async fn metadata_travels_both_ways() {
    let mut request = Request::new(asking("a"));
    request.metadata_mut().insert("mark", "7".parse().unwrap());
    let mut client = SecretsClient::new(SecretsServer::new(Echo));
    let answer = client.get_secret(request).await.unwrap();
    assert_eq!(answer.metadata().get("mark").unwrap(), "7");
    assert_eq!(answer.into_inner().data, b"a");
}

#[tokio::test]
async fn each_of_the_four_limits_holds() {
    let server = || SecretsServer::new(Echo);
    for mut client in [
        SecretsClient::new(
            server()
                .max_decoding_message_size(10)
                .max_encoding_message_size(99),
        ),
        SecretsClient::new(
            server()
                .max_encoding_message_size(10)
                .max_decoding_message_size(99),
        ),
        SecretsClient::new(server()).max_decoding_message_size(10),
        SecretsClient::new(server()).max_encoding_message_size(10),
    ] {
        // With the field's number and length.
        client.get_secret(asking("12345678")).await.unwrap();
        let refusal = client.get_secret(asking("123456789")).await.unwrap_err();
        assert_eq!(refusal.code(), Code::OutOfRange);
    }
}

#[tokio::test]
async fn streams_keep_their_messages_apart_and_in_order() {
    let sent = [0, 1, 100_000, 0, 2].map(|length| BytesMessage {
        data: vec![7; length],
    });
    let mut client = FileSendClient::new(FileSendServer::new(Echo));
    let answers = client.diff_copy(tokio_stream::iter(sent.clone())).await;
    let mut answers = answers.unwrap().into_inner();
    for message in sent {
        assert_eq!(answers.message().await.unwrap(), Some(message));
    }
    assert_eq!(answers.message().await.unwrap(), None);
}
