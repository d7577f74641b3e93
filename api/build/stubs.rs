//! Writes a client and a server for each service of the protos, with the names and signatures that tonic gives its own.
//!
//! They hold no logic: each method is one call into `src/stub.rs`, which says why tonic's are not used.

use prost_build::{Comments, Method, Service, ServiceGenerator};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Stubs {
    /// The messages that are `Wire` already, by their full names.
    wired: BTreeSet<String>,
}

impl ServiceGenerator for Stubs {
    fn generate(&mut self, service: Service, text: &mut String) {
        for method in &service.methods {
            for (name, message) in [
                (&method.input_proto_type, &method.input_type),
                (&method.output_proto_type, &method.output_type),
            ] {
                if self.wired.insert(name.clone()) {
                    text.push_str(&format!("crate::stub::wire!({message});\n"));
                }
            }
        }
        text.push_str(&client(&service));
        text.push_str(&server(&service));
    }
}

fn client(service: &Service) -> String {
    let (name, module, about) = (&service.name, module(service), about(&service.comments));
    let calls = each(service, call);
    format!(
        "pub mod {module}_client {{
            use crate::stub::{{Client, Transport}};

            {about}
            #[derive(Clone, Debug)]
            pub struct {name}Client<T>(Client<T>);

            impl<T: Transport> {name}Client<T> {{
                pub fn new(transport: T) -> Self {{
                    Self(Client::new(transport))
                }}

                /// The most bytes of one answer; 4 MiB otherwise.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(bytes))
                }}

                /// The most bytes of one request; no limit otherwise.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0.max_encoding_message_size(bytes))
                }}

                {calls}
            }}
        }}\n"
    )
}

fn call(service: &Service, method: &Method) -> String {
    let (name, input, output) = (&method.name, &method.input_type, &method.output_type);
    let (request, into) = match method.client_streaming {
        true => (
            format!("IntoStreamingRequest<Message = super::{input}>"),
            "into_streaming_request",
        ),
        false => (format!("IntoRequest<super::{input}>"), "into_request"),
    };
    let answer = message(output, method.server_streaming);
    let (about, kind, path) = (about(&method.comments), kind(method), path(service, method));
    format!(
        "{about}
        pub async fn {name}(&mut self, request: impl tonic::{request}) -> Result<tonic::Response<{answer}>, tonic::Status> {{
            self.0.{kind}({path:?}, request.{into}()).await
        }}\n"
    )
}

fn server(service: &Service) -> String {
    let (name, module, about) = (&service.name, module(service), about(&service.comments));
    let (methods, routes, full_name) = (each(service, declared), each(service, route), full_name(service));
    format!(
        "pub mod {module}_server {{
            use crate::stub::{{Answer, Call, Limits}};
            use std::{{convert::Infallible, sync::Arc, task::{{Context, Poll}}}};

            {about}
            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{
                {methods}
            }}

            #[derive(Debug)]
            pub struct {name}Server<T>(Arc<T>, Limits);

            impl<T> {name}Server<T> {{
                pub fn new(service: T) -> Self {{
                    Self(Arc::new(service), Limits::default())
                }}

                /// The most bytes of one request; 4 MiB otherwise.
                #[must_use]
                pub fn max_decoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0, Limits {{ decoding: Some(bytes), ..self.1 }})
                }}

                /// The most bytes of one answer; no limit otherwise.
                #[must_use]
                pub fn max_encoding_message_size(self, bytes: usize) -> Self {{
                    Self(self.0, Limits {{ encoding: Some(bytes), ..self.1 }})
                }}
            }}

            impl<T> Clone for {name}Server<T> {{
                fn clone(&self) -> Self {{
                    Self(Arc::clone(&self.0), self.1)
                }}
            }}

            impl<T> tonic::server::NamedService for {name}Server<T> {{
                const NAME: &'static str = {full_name:?};
            }}

            impl<T: {name}> tower::Service<http::Request<tonic::body::Body>> for {name}Server<T> {{
                type Response = http::Response<tonic::body::Body>;
                type Error = Infallible;
                type Future = Answer;

                fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {{
                    Poll::Ready(Ok(()))
                }}

                fn call(&mut self, request: http::Request<tonic::body::Body>) -> Answer {{
                    let (call, service) = (Call {{ request, limits: self.1 }}, Arc::clone(&self.0));
                    match call.request.uri().path() {{
                        {routes}
                        _ => Call::unknown(),
                    }}
                }}
            }}
        }}\n"
    )
}

fn declared(_service: &Service, method: &Method) -> String {
    let (name, about) = (&method.name, about(&method.comments));
    let request = message(&method.input_type, method.client_streaming);
    let mut answer = message(&method.output_type, false);
    let mut stream = String::new();
    if method.server_streaming {
        let bounds = format!("tonic::codegen::tokio_stream::Stream<Item = Result<{answer}, tonic::Status>>");
        stream = format!("type {}Stream: {bounds} + Send + 'static;", method.proto_name);
        answer = format!("Self::{}Stream", method.proto_name);
    }
    format!(
        "{stream}
        {about}
        async fn {name}(&self, request: tonic::Request<{request}>) -> Result<tonic::Response<{answer}>, tonic::Status>;\n"
    )
}

fn route(service: &Service, method: &Method) -> String {
    let (name, kind, path) = (&method.name, kind(method), path(service, method));
    format!("{path:?} => call.{kind}(service, |service, request| T::{name}(service, request)),\n")
}

fn each(service: &Service, write: fn(&Service, &Method) -> String) -> String {
    let methods = service.methods.iter();
    methods.map(|method| write(service, method)).collect()
}

/// The method of `Client` and of `Call` that carries it out.
fn kind(method: &Method) -> &'static str {
    match (method.client_streaming, method.server_streaming) {
        (false, false) => "unary",
        (true, false) => "client_streaming",
        (false, true) => "server_streaming",
        (true, true) => "streaming",
    }
}

/// As its receiver gets it.
fn message(name: &str, is_stream: bool) -> String {
    match is_stream {
        true => format!("tonic::Streaming<super::{name}>"),
        false => format!("super::{name}"),
    }
}

fn full_name(service: &Service) -> String {
    format!("{}.{}", service.package, service.proto_name)
}

fn path(service: &Service, method: &Method) -> String {
    format!("/{}/{}", full_name(service), method.proto_name)
}

fn module(service: &Service) -> String {
    heck::ToSnakeCase::to_snake_case(service.name.as_str())
}

fn about(comments: &Comments) -> String {
    let mut text = String::new();
    comments.append_with_indent(0, &mut text);
    text
}
