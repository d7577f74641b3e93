//! Renders a secret or config as a row of `ls`, as JSON, and as text for `inspect --pretty`.
//!
//! Columns and keys are Docker's. A secret's content is never included: the managers do not send it.

use super::format_labels;
use crate::{
    output::{Column, Listing},
    units::ago,
};
use serde_json::{Value, json};
use shoal_core::{
    model::{Payload, PayloadKind, WallTime},
    store::registry::login_registry,
};
use shoal_docker_json::{Dialect, payload};

/// A secret or config with its stack and the services that use it.
#[derive(Clone, Debug)]
pub(crate) struct Summary {
    pub(crate) payload: Payload,
    /// The names of the services that use it.
    pub(crate) services: Vec<String>,
    /// The stack's name, or empty if there is none.
    pub(crate) stack: String,
    /// The content, only for a config that was fetched individually.
    pub(crate) content: Option<Vec<u8>>,
}

impl Summary {
    /// Returns whether `prune` may remove the payload. Registry credentials are kept: no service references
    /// them, but pulls need them.
    pub(crate) fn is_unused(&self) -> bool {
        let is_login = login_registry(&self.payload.spec.name).is_some();
        self.services.is_empty() && self.stack.is_empty() && !is_login
    }
}

const CONFIG_COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("UpdatedAt", "UPDATED"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Version", "VERSION"),
    Column::hidden("Services", "SERVICES"),
    Column::hidden("Stack", "STACK"),
];

const SECRET_COLUMNS: &[Column] = &[
    Column::new("ID", "ID"),
    Column::new("Name", "NAME"),
    // Always empty, as in Docker for secrets that the cluster stores itself.
    Column::new("Driver", "DRIVER"),
    Column::new("CreatedAt", "CREATED"),
    Column::new("UpdatedAt", "UPDATED"),
    Column::hidden("Labels", "LABELS"),
    Column::hidden("Version", "VERSION"),
    Column::hidden("Services", "SERVICES"),
    Column::hidden("Stack", "STACK"),
];

pub(crate) fn listing(kind: PayloadKind, payloads: &[Summary], now: WallTime) -> Listing {
    let mut payloads: Vec<_> = payloads.iter().collect();
    payloads.sort_by(|a, b| a.payload.spec.name.cmp(&b.payload.spec.name));
    let mut listing = Listing::new(match kind {
        PayloadKind::Secret => SECRET_COLUMNS,
        PayloadKind::Config => CONFIG_COLUMNS,
    });
    for summary in payloads {
        let payload = &summary.payload;
        let mut row: Vec<Value> = vec![payload.id.as_str().into(), payload.spec.name.as_str().into()];
        if kind == PayloadKind::Secret {
            row.push("".into());
        }
        row.extend([
            ago(payload.meta.created_at, now).into(),
            ago(payload.meta.updated_at, now).into(),
            format_labels(&payload.spec.labels).into(),
            payload.version.into(),
            summary.services.join(",").into(),
            summary.stack.as_str().into(),
        ]);
        listing.push(row);
    }
    listing
}

pub(crate) fn json(summary: &Summary) -> Value {
    let content = summary.content.as_deref();
    let mut object = payload::write(&summary.payload, &summary.stack, content, Dialect::Shoal);
    object["Services"] = json!(summary.services);
    object
}

pub(crate) fn pretty(summary: &Summary, now: WallTime) -> String {
    let payload = &summary.payload;
    let template = if payload.spec.template { "golang" } else { "" };
    let mut out = crate::output::fields([
        ("ID", payload.id.to_string()),
        ("Name", payload.spec.name.clone()),
        ("Stack", summary.stack.clone()),
        ("Labels", format_labels(&payload.spec.labels)),
        ("Template", template.to_owned()),
        ("Version", payload.version.to_string()),
        ("Services", summary.services.join(", ")),
        ("Created", ago(payload.meta.created_at, now)),
        ("Updated", ago(payload.meta.updated_at, now)),
    ]);
    if let Some(content) = &summary.content {
        let text = String::from_utf8_lossy(content);
        let end = if text.ends_with('\n') { "" } else { "\n" };
        out.push_str(&format!("Data:\n{text}{end}"));
    }
    out
}

#[cfg(test)]
pub(crate) use tests::summary;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ListArgs;
    use shoal_core::model::{IdGen, Meta, PayloadId, PayloadSpec};

    pub(crate) fn summary(kind: PayloadKind, name: &str) -> Summary {
        Summary {
            payload: Payload {
                id: PayloadId::mint(&mut IdGen::from_number(1)),
                meta: Meta::default(),
                spec: PayloadSpec {
                    kind,
                    name: name.to_owned(),
                    labels: [("team".to_owned(), "a".to_owned())].into(),
                    template: false,
                },
                version: 2,
                stack: None,
            },
            services: vec!["app_web".to_owned()],
            stack: "app".to_owned(),
            content: (kind == PayloadKind::Config).then(|| b"level: 1".to_vec()),
        }
    }

    #[test]
    fn columns_match_docker() {
        for (kind, expect) in [
            (
                PayloadKind::Secret,
                &["ID", "NAME", "DRIVER", "CREATED", "UPDATED"][..],
            ),
            (PayloadKind::Config, &["ID", "NAME", "CREATED", "UPDATED"]),
        ] {
            let listing = listing(kind, &[summary(kind, "x")], WallTime(0));
            let table = listing.render(&ListArgs::default()).unwrap();
            let head: Vec<_> = table.lines().next().unwrap().split_whitespace().collect();
            assert_eq!(head, expect);
            let json = ListArgs {
                format: Some("json".parse().unwrap()),
                quiet: false,
            };
            let row: Value = serde_json::from_str(&listing.render(&json).unwrap()).unwrap();
            let found = (&row["Name"], &row["Labels"], &row["Services"]);
            assert_eq!(found, (&json!("x"), &json!("team=a"), &json!("app_web")), "{row}");
            assert_eq!(row.get("Driver").is_some(), kind == PayloadKind::Secret);
        }
    }

    #[test]
    fn only_unreferenced_payloads_are_unused() {
        for (name, services, stack, expect) in [
            ("token", 0, "", true),
            ("token", 1, "", false),
            ("token", 0, "app", false),
            ("login:registry.example:5000", 0, "", false),
        ] {
            let mut summary = summary(PayloadKind::Secret, name);
            summary.services.truncate(services);
            summary.stack = stack.to_owned();
            assert_eq!(summary.is_unused(), expect, "{name} {services} {stack}");
        }
    }

    #[test]
    fn only_a_config_shows_its_content() {
        let config = summary(PayloadKind::Config, "app.yaml");
        let spec = json!({"Name": "app.yaml", "Labels": {"team": "a"}, "Data": "bGV2ZWw6IDE="});
        assert_eq!(json(&config)["Spec"], spec);
        let text = pretty(&config, WallTime(0));
        assert!(text.ends_with("Data:\nlevel: 1\n"), "{text}");
        assert!(text.contains("Services:      app_web\n"), "{text}");
        let mut secret = summary(PayloadKind::Secret, "token");
        secret.payload.spec.template = true;
        assert_eq!(
            json(&secret)["Spec"],
            json!({"Name": "token", "Labels": {"team": "a"}, "Templating": {"Name": "golang"}})
        );
        assert!(!pretty(&secret, WallTime(0)).contains("Data"));
    }
}
