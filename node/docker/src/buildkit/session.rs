//! Client for the services that a BuildKit client offers: files, registry credentials and secrets.
//!
//! Each is fetched on demand and never stored.

use super::{connection::Connection, files::Listing};
use hyper_util::rt::TokioIo;
use shoal_api::{
    buildkit::{
        filesync::{CredentialsRequest, auth_client::AuthClient},
        secrets::{GetSecretRequest, secrets_client::SecretsClient},
    },
    v1,
};
use std::io;
use tonic::{
    Code, Status,
    transport::{Channel, Endpoint, Error},
};

/// Docker Hub's name, and the host under which clients store its credentials.
const HUB: (&str, &str) = ("docker.io", "registry-1.docker.io");

#[derive(Clone, Debug)]
pub(super) struct Session {
    channel: Channel,
}

impl Session {
    /// Creates a gRPC channel over the connection that the client opened.
    pub(super) async fn connect(connection: Connection) -> Result<Self, Error> {
        let mut connection = Some(TokioIo::new(connection));
        let connector = tower::service_fn(move |_| {
            let connection = connection.take();
            async move { connection.ok_or_else(|| io::Error::other("the client has disconnected")) }
        });
        let endpoint = Endpoint::from_static("http://client.local");
        let channel = endpoint.connect_with_connector(connector).await?;
        Ok(Self { channel })
    }

    pub(super) fn channel(&self) -> Channel {
        self.channel.clone()
    }

    /// Lists a named client directory, without the files that match `excludes`.
    pub(super) async fn files(&self, directory: &str, excludes: &[String]) -> Result<Listing, Status> {
        Listing::open(self.channel.clone(), directory, &[("exclude-patterns", excludes)]).await
    }

    /// Reads the named files. Files that do not exist are omitted.
    pub(super) async fn read(
        &self,
        directory: &str,
        names: &[String],
    ) -> Result<Vec<(String, Vec<u8>)>, Status> {
        let listing = Listing::open(self.channel.clone(), directory, &[("followpaths", names)]).await?;
        listing.read(names).await
    }

    /// Returns the client's credentials for a registry.
    pub(super) async fn login(&self, registry: &str) -> Option<v1::RegistryLogin> {
        let host = if registry == HUB.0 { HUB.1 } else { registry };
        let request = CredentialsRequest {
            host: host.to_owned(),
        };
        // A client without credentials may not implement this RPC.
        let response = AuthClient::new(self.channel.clone())
            .credentials(request)
            .await
            .ok()?
            .into_inner();
        let credential = match (response.username.as_str(), response.secret) {
            (_, secret) if secret.is_empty() => return None,
            ("", token) => serde_json::json!({"identitytoken": token}),
            (user, password) => serde_json::json!({"username": user, "password": password}),
        };
        Some(v1::RegistryLogin {
            registry: registry.to_owned(),
            credential: credential.to_string().into_bytes(),
        })
    }

    /// Returns the client's secret with this id, if any.
    pub(super) async fn secret(&self, id: &str) -> Result<Option<v1::ImageBuildSecret>, Status> {
        let request = GetSecretRequest { id: id.to_owned() };
        match SecretsClient::new(self.channel.clone()).get_secret(request).await {
            Ok(response) => Ok(Some(v1::ImageBuildSecret {
                id: id.to_owned(),
                content: response.into_inner().data,
            })),
            // The build step decides whether the secret is required.
            Err(status) if matches!(status.code(), Code::NotFound | Code::Unimplemented) => Ok(None),
            Err(status) => Err(status),
        }
    }
}
