//! `Debug` implementations that print the size of secrets, configs and registry credentials instead of their
//! contents.
//!
//! `build/main.rs` skips the generated `Debug` for these messages, so that no log or error can leak a secret.

use crate::v1;
use std::fmt;

/// Prints as a byte count.
struct Size(usize);

impl fmt::Debug for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0)
    }
}

/// Implements `Debug` with the listed fields and the size of the content.
macro_rules! quiet {
    ($message:ident, $($field:ident),* ; $content:expr) => {
        impl fmt::Debug for v1::$message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let content: fn(&Self) -> usize = $content;
                f.debug_struct(stringify!($message))
                    $(.field(stringify!($field), &self.$field))*
                    .field("content", &Size(content(self)))
                    .finish()
            }
        }
    };
}

quiet!(CreatePayloadRequest, spec, request_id; |it| it.content.len());
quiet!(GetPayloadResponse, payload, position; |it| it.content.as_ref().map_or(0, Vec::len));
quiet!(GetUnlockKeyResponse, ; |it| it.unlock_key.len());
quiet!(ImageBuildSecret, id; |it| it.content.len());
quiet!(IssuedToken, id, user; |it| it.token.len());
quiet!(LoginRequest, ; |it| it.code.len());
quiet!(OwnPayload, spec; |it| it.content.as_ref().map_or(0, Vec::len));
quiet!(PassedCall, number, path; |it| it.body.len());
quiet!(PayloadVersion, key, meta, template; |it| it.content.len());
quiet!(RegistryLogin, registry; |it| it.credential.len());
quiet!(SecretText, ; |it| it.text.len());
quiet!(TaskPayload, ; |it| it.content.len());
quiet!(UnlockRequest, ; |it| it.unlock_key.len());
quiet!(UpdatePayloadRequest, kind, reference, version, labels, request_id; |it| it.content.as_ref().map_or(0, Vec::len));

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_are_not_printed() {
        let content = || b"hunter2".to_vec();
        let own = v1::OwnPayload {
            spec: None,
            content: Some(content()),
        };
        let stack = v1::StackPayload {
            payload: Some(v1::stack_payload::Payload::Own(own)),
        };
        let response = v1::GetTaskPayloadsResponse {
            payloads: vec![v1::TaskPayload { content: content() }],
        };
        let create = v1::CreatePayloadRequest {
            content: content(),
            ..v1::CreatePayloadRequest::default()
        };
        let update = v1::UpdatePayloadRequest {
            content: Some(content()),
            ..v1::UpdatePayloadRequest::default()
        };
        let get = v1::GetPayloadResponse {
            content: Some(content()),
            ..v1::GetPayloadResponse::default()
        };
        let version = v1::PayloadVersion {
            content: content(),
            ..v1::PayloadVersion::default()
        };
        let pull = v1::ImagePullRequest {
            login: Some(v1::RegistryLogin {
                registry: "r.example".to_owned(),
                credential: content(),
            }),
            ..v1::ImagePullRequest::default()
        };
        let build = v1::ImageBuildOptions {
            secrets: vec![v1::ImageBuildSecret {
                id: "token".to_owned(),
                content: content(),
            }],
            ..v1::ImageBuildOptions::default()
        };
        // A leaked `Vec<u8>` would print as numbers, so also check for 104, the `h` of "hunter2".
        for output in [
            format!("{stack:?}"),
            format!("{response:?}"),
            format!("{create:?}"),
            format!("{update:?}"),
            format!("{get:?}"),
            format!("{version:?}"),
            format!("{pull:?}"),
            format!("{build:?}"),
        ] {
            assert!(output.contains("content: 7 bytes"), "{output}");
            assert!(!output.contains("104") && !output.contains("hunter2"), "{output}");
        }
    }
}
