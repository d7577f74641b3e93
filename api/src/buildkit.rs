//! The subset of BuildKit's protocol that its clients need to build images, generated from `proto/buildkit`.
//!
//! Package names, service names and field numbers are BuildKit's. Only `shoal-docker` uses it.

#![allow(
    clippy::allow_attributes,
    clippy::all,
    clippy::pedantic,
    clippy::too_many_lines,
    clippy::allow_attributes_without_reason,
    clippy::excessive_nesting,
    unused_qualifications,
    reason = "generated code"
)]

/// The timestamp type used in these messages.
pub use prost_types::Timestamp;

/// The control service, served by the daemon.
pub mod control {
    tonic::include_proto!("moby.buildkit.v1");
}

/// The gateway service, served by the daemon for clients that drive their own build.
pub mod gateway {
    tonic::include_proto!("moby.buildkit.v1.frontend");
}

/// The file transfer services, served by the client.
pub mod filesync {
    tonic::include_proto!("moby.filesync.v1");
}

/// The secrets service, served by the client.
pub mod secrets {
    tonic::include_proto!("moby.buildkit.secrets.v1");
}

impl control::StatusResponse {
    /// Returns the encoded message, which Docker's REST API embeds in its JSON output.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        prost::Message::encode_to_vec(self)
    }
}

/// Calls `FileSend.DiffCopy` to send the client a directory. BuildKit declares this call with `BytesMessage`,
/// which it uses for a single file, but exchanges `Packet`s for a directory.
///
/// # Errors
/// Fails if the client does not accept the call.
pub async fn send_directory(
    channel: tonic::transport::Channel,
    packets: impl tonic::IntoStreamingRequest<Message = filesync::Packet>,
) -> Result<tonic::Streaming<filesync::Packet>, tonic::Status> {
    let mut client = tonic::client::Grpc::new(channel);
    let ready = client.ready().await;
    ready.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
    let path = tonic::codegen::http::uri::PathAndQuery::from_static("/moby.filesync.v1.FileSend/DiffCopy");
    let codec = tonic_prost::ProstCodec::default();
    let response = client.streaming(packets.into_streaming_request(), path, codec);
    Ok(response.await?.into_inner())
}

impl std::fmt::Debug for secrets::GetSecretResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("GetSecretResponse")
    }
}

impl std::fmt::Debug for filesync::CredentialsResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("CredentialsResponse")
    }
}
