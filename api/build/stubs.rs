//! Generates the clients and servers of a gRPC service, with the names and signatures that tonic's generator uses.
//!
//! tonic's generator instantiates the whole request path for each method, in each crate that uses it. These stubs
//! contain only a method's path and message types, and share the rest (`src/stubs.rs`).

use prost_build::{Comments, Method, Service, ServiceGenerator};

pub(crate) struct StubGenerator;

impl ServiceGenerator for StubGenerator {
    fn generate(&mut self, service: Service, out: &mut String) {
        *out += &client(&service);
        *out += &server(&service);
    }
}

fn client(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(&service.name);
    let docs = docs(&service.comments);
    let methods: String = service
        .methods
        .iter()
        .map(|it| client_method(service, it))
        .collect();
    format!(
        "/// The client of `{name}`.
        pub mod {module}_client {{
            use crate::stubs::{{Coder, client::{{self, Call, Transport}}}};

            {docs}
            #[derive(Clone, Debug)]
            pub struct {name}Client<T>(tonic::client::Grpc<T>);

            impl<T: Transport> {name}Client<T> {{
                pub fn new(transport: T) -> Self {{
                    Self(tonic::client::Grpc::new(transport))
                }}

                #[must_use]
                pub fn max_decoding_message_size(self, limit: usize) -> Self {{
                    Self(self.0.max_decoding_message_size(limit))
                }}

                #[must_use]
                pub fn max_encoding_message_size(self, limit: usize) -> Self {{
                    Self(self.0.max_encoding_message_size(limit))
                }}

                {methods}
            }}
        }}\n"
    )
}

fn client_method(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let docs = docs(&method.comments);
    let path = path(service, method);
    let input = rust_type(&method.input_type);
    let output = rust_type(&method.output_type);
    let (parameter, request) = if method.client_streaming {
        (
            format!("IntoStreamingRequest<Message = {input}>"),
            "many(request.into_streaming_request())",
        )
    } else {
        (format!("IntoRequest<{input}>"), "one(request.into_request())")
    };
    let (result, receive) = if method.server_streaming {
        (format!("tonic::Streaming<{output}>"), "receive_many")
    } else {
        (output.clone(), "receive_one")
    };
    format!(
        "{docs}
        pub fn {name}(&mut self, request: impl tonic::{parameter}) -> Call<'_, {result}> {{
            static CODER: Coder<{input}, {output}> = Coder::new();
            client::{receive}(&mut self.0, {path:?}, CODER.{request}, CODER.decode)
        }}\n"
    )
}

fn server(service: &Service) -> String {
    let name = &service.name;
    let module = snake_case(&service.name);
    let docs = docs(&service.comments);
    let full_name = format!("{}.{}", service.package, service.proto_name);
    let handlers: String = service.methods.iter().map(handler).collect();
    let routes: String = service.methods.iter().map(|it| route(service, it)).collect();
    format!(
        "/// The server of `{name}`.
        pub mod {module}_server {{
            use crate::stubs::{{Coder, server::{{self, Reply, Server}}}};
            use std::sync::Arc;

            /// The handlers of the service's methods.
            #[tonic::async_trait]
            pub trait {name}: Send + Sync + 'static {{
                {handlers}
            }}

            {docs}
            pub type {name}Server<T> = Server<T, {name}Routes>;

            /// Maps the service's paths to its handlers.
            #[derive(Debug)]
            pub struct {name}Routes;

            impl<T: {name}> server::Routes<T> for {name}Routes {{
                const NAME: &'static str = {full_name:?};

                fn route(service: Arc<T>, call: server::IncomingCall) -> Reply {{
                    match call.path() {{
                        {routes}
                        _ => call.unimplemented(),
                    }}
                }}
            }}
        }}\n"
    )
}

/// Returns the method's declaration in the server's trait.
fn handler(method: &Method) -> String {
    let name = &method.name;
    let docs = docs(&method.comments);
    let mut input = rust_type(&method.input_type);
    let mut output = rust_type(&method.output_type);
    let mut stream = String::new();
    if method.client_streaming {
        input = format!("tonic::Streaming<{input}>");
    }
    if method.server_streaming {
        stream = format!(
            "/// The responses of `{name}`.
            type {}Stream: tonic::codegen::tokio_stream::Stream<Item = Result<{output}, tonic::Status>> + Send + 'static;",
            method.proto_name
        );
        output = format!("Self::{}Stream", method.proto_name);
    }
    format!(
        "{stream}
        {docs}
        async fn {name}(&self, request: tonic::Request<{input}>) -> Result<tonic::Response<{output}>, tonic::Status>;\n"
    )
}

/// Returns the match arm that calls the method's handler.
fn route(service: &Service, method: &Method) -> String {
    let name = &method.name;
    let path = path(service, method);
    let input = rust_type(&method.input_type);
    let output = rust_type(&method.output_type);
    let receive = if method.client_streaming {
        "receive_many"
    } else {
        "receive_one"
    };
    let send = if method.server_streaming {
        "reply_many"
    } else {
        "reply_one"
    };
    format!(
        "{path:?} => {{
            static CODER: Coder<{output}, {input}> = Coder::new();
            call.{receive}(CODER.decode, server::handler(service, |it, request| it.{name}(request), |it| CODER.{send}(it)))
        }}\n"
    )
}

fn path(service: &Service, method: &Method) -> String {
    format!(
        "/{}.{}/{}",
        service.package, service.proto_name, method.proto_name
    )
}

/// Returns a message's type as seen from a stub's module, which is below the package's.
fn rust_type(name: &str) -> String {
    if name == "()" || name.starts_with("::") {
        name.to_owned()
    } else {
        format!("super::{name}")
    }
}

fn docs(comments: &Comments) -> String {
    let mut text = String::new();
    comments.append_with_indent(0, &mut text);
    text
}

/// Converts `HostPaths` to `host_paths`.
fn snake_case(name: &str) -> String {
    let mut text = String::new();
    for letter in name.chars() {
        if letter.is_ascii_uppercase() && !text.is_empty() {
            text.push('_');
        }
        text.push(letter.to_ascii_lowercase());
    }
    text
}
