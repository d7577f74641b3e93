//! Golden test of the short syntax in `HostConfig`.

#[path = "../../../../../core/tests/short_syntax/table.rs"]
mod table;

use serde_json::{Value, json};
use table::{Outcome, Syntax};

fn parse(host_config: Value) -> Outcome {
    match super::parse("web", json!({"Image": "img", "HostConfig": host_config})) {
        Ok(request) => (Some(request.spec), Vec::new()),
        Err(error) => (None, vec![format!("error: {}", error.message)]),
    }
}

/// Splits a port into the fields of `PortBindings`, without validating them.
fn port_bindings(input: &str) -> Value {
    let (rest, target) = input.rsplit_once(':').unwrap_or(("", input));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    json!({target: [{"HostIp": address, "HostPort": published}]})
}

#[test]
fn results_are_unchanged() {
    table::check("docker", &parse(json!({})).0.unwrap(), |syntax, input| {
        Some(parse(match syntax {
            Syntax::Volume => json!({"Binds": [input]}),
            Syntax::Tmpfs => {
                let (target, options) = input.split_once(':').unwrap_or((input, ""));
                json!({"Tmpfs": {target: options}})
            }
            Syntax::Port => json!({"PortBindings": port_bindings(input)}),
            Syntax::SecurityOption => json!({"SecurityOpt": [input]}),
            Syntax::Restart => json!({"RestartPolicy": {"Name": input}}),
            // Clients parse these themselves.
            Syntax::Device | Syntax::Duration | Syntax::Command => return None,
        }))
    });
}
