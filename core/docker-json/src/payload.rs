//! Secrets and configs, which have the same JSON.

use crate::{
    Dialect, Fields, ReadError,
    value::{non_default, object_header},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};
use shoal_core::model::{Payload, PayloadKind, PayloadSpec};

/// Writes a secret or config. `stack` is the name of its stack, or empty. The managers never return the
/// `content` of a secret.
pub fn write(payload: &Payload, stack: &str, content: Option<&[u8]>, dialect: Dialect) -> Value {
    let mut object = object_header(payload.id.as_str(), &payload.meta, dialect);
    object["Spec"] = write_spec(&payload.spec, stack, content, dialect);
    if dialect == Dialect::Shoal {
        // `Revision` counts changes of the content, and `Version` any change of the object.
        object["Revision"] = json!(payload.version);
        object["Stack"] = json!(non_default(stack));
    }
    object
}

/// Reads a spec and, if the request has it, the content.
pub fn read_spec(mut fields: Fields, kind: PayloadKind) -> Result<(PayloadSpec, Option<Vec<u8>>), ReadError> {
    let mut templating = fields.object("Templating")?;
    let spec = PayloadSpec {
        kind,
        name: fields.take("Name")?,
        labels: fields.take("Labels")?,
        template: templating.has("Name"),
    };
    templating.expect("Name", &["golang"])?;
    templating.finish()?;
    let data: Option<String> = fields.take_optional("Data")?;
    let content = data.as_deref().map(decode).transpose();
    let content = content.map_err(|reason| fields.invalid("Data", reason))?;
    fields.finish()?;
    Ok((spec, content))
}

/// Decodes base64. As in Go, line breaks are skipped, so the output of the `base64` program is accepted.
fn decode(data: &str) -> Result<Vec<u8>, String> {
    let text = data.replace(['\r', '\n'], "");
    STANDARD.decode(&text).map_err(|_invalid| {
        let is_illegal = |c: char| !c.is_ascii_alphanumeric() && !"+/=".contains(c);
        // If every character is legal, blame the last group of four.
        let last_group = text.len().saturating_sub(1) / 4 * 4;
        let offset = text.find(is_illegal).unwrap_or(last_group);
        format!("illegal base64 data at input byte {offset}")
    })
}

fn write_spec(spec: &PayloadSpec, stack: &str, content: Option<&[u8]>, dialect: Dialect) -> Value {
    let mut object = json!({"Name": spec.name, "Labels": dialect.labels(&spec.labels, stack)});
    if spec.template {
        object["Templating"] = json!({"Name": "golang"});
    }
    if let Some(content) = content.filter(|content| dialect == Dialect::Engine || !content.is_empty()) {
        object["Data"] = STANDARD.encode(content).into();
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_base64() {
        let read = |body: Value| read_spec(Fields::new("", body).unwrap(), PayloadKind::Secret);
        let (spec, content) = read(json!({"Name": "s1", "Labels": {}, "Data": "czNjcmV0Cg=="})).unwrap();
        assert_eq!(content.as_deref(), Some(&b"s3cret\n"[..]));
        assert!(!spec.template);
        assert_eq!(decode("czNj\ncmV0Cg==\n").unwrap(), b"s3cret\n");
        let (template, _) = read(json!({"Name": "s1", "Templating": {"Name": "golang"}})).unwrap();
        assert!(template.template);
        for (body, expect) in [
            (
                json!({"Data": "b'YQ'"}),
                "Data: illegal base64 data at input byte 1",
            ),
            (
                json!({"Data": "YWJjYQ"}),
                "Data: illegal base64 data at input byte 4",
            ),
            (
                json!({"Driver": {"Name": "vault"}}),
                "Driver is not supported by Shoal",
            ),
            (
                json!({"Templating": {"Name": "other"}}),
                "Templating.Name \"other\" is not",
            ),
        ] {
            let error = read(body).unwrap_err();
            assert!(error.to_string().starts_with(expect), "{error:?}");
        }
        let shown = write_spec(&spec, "", content.as_deref(), Dialect::Engine);
        assert_eq!(shown["Data"], "czNjcmV0Cg==");
    }
}
