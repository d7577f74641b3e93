//! `--secret` and `--config`: files that the cluster provides to a service.
//!
//! As in Docker, relative targets are under `/run/secrets` for secrets and under `/` for configs.

use super::{lists::upsert_by_key, values::split_csv};
use crate::complete::{Names, names};
use clap::Args;
use shoal_core::model::{PayloadKind, PayloadUse};
use std::collections::BTreeSet;

/// The directory for relative secret targets.
const SECRETS_DIR: &str = "/run/secrets/";

/// World-readable and read-only.
const DEFAULT_MODE: u32 = 0o444;

#[derive(Clone, Debug, Default, Args)]
pub(super) struct CreatePayloads {
    /// Secret to expose to the service: NAME, source=…,target=…,uid=…,gid=…,mode=…, or source=…,env=VARIABLE
    #[arg(long, value_parser = parse_secret, add = names(Names::Payloads(PayloadKind::Secret)))]
    secret: Vec<PayloadUse>,
    /// Config to expose to the service: NAME, or source=…,target=…,uid=…,gid=…,mode=…
    #[arg(long, value_parser = parse_config, add = names(Names::Payloads(PayloadKind::Config)))]
    config: Vec<PayloadUse>,
}

#[derive(Clone, Debug, Default, Args)]
pub(super) struct UpdatePayloads {
    /// Add or update a secret on a service
    #[arg(long, value_name = "SECRET", value_parser = parse_secret, add = names(Names::Payloads(PayloadKind::Secret)))]
    secret_add: Vec<PayloadUse>,
    /// Remove a secret
    #[arg(long, value_name = "SECRET")]
    secret_rm: Vec<String>,
    /// Add or update a config file on a service
    #[arg(long, value_name = "CONFIG", value_parser = parse_config, add = names(Names::Payloads(PayloadKind::Config)))]
    config_add: Vec<PayloadUse>,
    /// Remove a configuration file
    #[arg(long, value_name = "CONFIG")]
    config_rm: Vec<String>,
}

impl CreatePayloads {
    pub(super) fn apply(self, used: &mut Vec<PayloadUse>) -> Result<(), String> {
        let mut targets: BTreeSet<String> = used.iter().map(|payload| payload.target.clone()).collect();
        for payload in self.secret.into_iter().chain(self.config) {
            if !targets.insert(payload.target.clone()) {
                return Err(format!(
                    "--{}: the target {} is used twice",
                    payload.kind.name(),
                    payload.target
                ));
            }
            used.push(payload);
        }
        Ok(())
    }
}

impl UpdatePayloads {
    pub(super) fn unmatched(&self, used: &[PayloadUse]) -> Vec<String> {
        let sources = |kind| {
            used.iter()
                .filter(move |payload| payload.kind == kind)
                .map(|payload| &payload.source)
        };
        [
            super::unmatched("secret", &self.secret_rm, sources(PayloadKind::Secret)),
            super::unmatched("config", &self.config_rm, sources(PayloadKind::Config)),
        ]
        .concat()
    }

    pub(super) fn apply(self, used: &mut Vec<PayloadUse>) {
        let [secrets, configs] = [self.secret_rm, self.config_rm].map(BTreeSet::from_iter);
        used.retain(|payload| {
            let removed = match payload.kind {
                PayloadKind::Secret => &secrets,
                PayloadKind::Config => &configs,
            };
            !removed.contains(&payload.source)
        });
        let added = self.secret_add.into_iter().chain(self.config_add);
        upsert_by_key(used, added.collect(), |payload| payload.target.clone());
    }
}

fn parse_secret(text: &str) -> Result<PayloadUse, String> {
    parse_payload(PayloadKind::Secret, text)
}

fn parse_config(text: &str) -> Result<PayloadUse, String> {
    parse_payload(PayloadKind::Config, text)
}

fn parse_payload(kind: PayloadKind, text: &str) -> Result<PayloadUse, String> {
    let mut used = PayloadUse {
        kind,
        source: String::new(),
        target: String::new(),
        uid: 0,
        gid: 0,
        mode: DEFAULT_MODE,
    };
    let fields = split_csv(text)?;
    for field in &fields {
        let number = |value: &str| {
            let number = value.parse::<u32>();
            number.map_err(|_error| format!("expected a number in {field:?}"))
        };
        match field.split_once('=') {
            None if fields.len() == 1 => field.clone_into(&mut used.source),
            Some(("source" | "src", value)) => value.clone_into(&mut used.source),
            Some(("target", value)) => value.clone_into(&mut used.target),
            Some(("env", value)) => used.target = format!("{}{value}", PayloadUse::VARIABLE_PREFIX),
            Some(("uid", value)) => used.uid = number(value)?,
            Some(("gid", value)) => used.gid = number(value)?,
            Some(("mode", value)) => {
                let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                used.mode =
                    mode.ok_or_else(|| format!("expected an octal mode such as 0400 in {field:?}"))?;
            }
            _ => {
                return Err(format!(
                    "expected source, target, env, uid, gid or mode and its value, found {field:?}"
                ));
            }
        }
    }
    if used.source.is_empty() {
        return Err(format!("expected source=NAME in {text:?}"));
    }
    let name = if used.target.is_empty() {
        &used.source
    } else {
        &used.target
    };
    used.target = match kind {
        _ if name.starts_with('/') || used.variable().is_some() => name.clone(),
        PayloadKind::Secret => format!("{SECRETS_DIR}{name}"),
        PayloadKind::Config => format!("/{name}"),
    };
    Ok(used)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_docker_json::container::payload_reference::file_name;

    #[test]
    fn parses_long_and_short_forms() {
        for (kind, text, expect) in [
            (
                PayloadKind::Secret,
                "token",
                Ok(("token", "/run/secrets/token", 0, 0, 0o444, "token")),
            ),
            (
                PayloadKind::Config,
                "app.yaml",
                Ok(("app.yaml", "/app.yaml", 0, 0, 0o444, "app.yaml")),
            ),
            (
                PayloadKind::Secret,
                "source=token,target=db,uid=70,gid=71,mode=0400",
                Ok(("token", "/run/secrets/db", 70, 71, 0o400, "db")),
            ),
            (
                PayloadKind::Secret,
                "src=token,target=/etc/token,mode=440",
                Ok(("token", "/etc/token", 0, 0, 0o440, "/etc/token")),
            ),
            (
                PayloadKind::Config,
                "source=a,target=/etc/a/b",
                Ok(("a", "/etc/a/b", 0, 0, 0o444, "/etc/a/b")),
            ),
            (PayloadKind::Secret, "target=a", Err("expected source=NAME")),
            (PayloadKind::Secret, "", Err("expected source=NAME")),
            (PayloadKind::Secret, "a,b", Err("expected source, target")),
            (PayloadKind::Secret, "source=a,uid=root", Err("expected a number")),
            (PayloadKind::Config, "source=a,mode=9", Err("octal mode")),
            (
                PayloadKind::Config,
                "source=a,name=b",
                Err("expected source, target"),
            ),
        ] {
            match (parse_payload(kind, text), expect) {
                (Ok(used), Ok(expected)) => {
                    let name = file_name(&used);
                    let found = (
                        used.source.as_str(),
                        used.target.as_str(),
                        used.uid,
                        used.gid,
                        used.mode,
                        name,
                    );
                    assert_eq!(found, expected, "{text}");
                }
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
