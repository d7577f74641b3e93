//! Golden test of the short syntax in a service's keys.

#[path = "../../../tests/short_syntax/table.rs"]
mod table;

use super::{files, options};
use crate::load;
use serde_json::{Value, json};
use table::{Outcome, Syntax};

fn parse(mut service: Value) -> Outcome {
    service["image"] = json!("img");
    let file = json!({"services": {"web": service}, "volumes": {"data": null}});
    let texts = vec![("compose.yaml".to_owned(), file.to_string())];
    let loaded = load(&options("app", texts), &mut files());
    let diagnostics = loaded.diagnostics.iter();
    let messages = diagnostics.map(|found| format!("{:?}: {}", found.severity, found.message));
    let spec = loaded.stack.map(|stack| stack.services["web"].clone());
    (spec, messages.collect())
}

#[test]
fn results_are_unchanged() {
    table::check("compose", &parse(json!({})).0.unwrap(), |syntax, input| {
        Some(parse(match syntax {
            Syntax::Volume => json!({"volumes": [input]}),
            Syntax::Tmpfs => json!({"tmpfs": [input]}),
            Syntax::Port => json!({"ports": [input]}),
            Syntax::Device => json!({"devices": [input]}),
            Syntax::SecurityOption => json!({"security_opt": [input]}),
            Syntax::Restart => json!({"restart": input}),
            Syntax::Duration => json!({"stop_grace_period": input}),
            Syntax::Command => json!({"entrypoint": input}),
        }))
    });
}
