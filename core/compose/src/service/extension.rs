//! Reads a service's `x-shoal`: routes, canaries, automation, the HTTP or TCP health check, and backup hooks.

use super::{Draft, Scope, automation, did_you_mean, hooks, payloads};
use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::model::{
    BackupHooks, CanarySpec, HttpRoute, NetworkProbe,
    syntax::route::{parse_percent, parse_promotion, parse_route},
};

/// Stores the service's own settings in `draft`, and returns its backup hooks.
pub(super) fn read(
    reader: &mut Reader<'_>,
    extension: &Field<'_>,
    draft: &mut Draft<'_>,
    scope: &Scope<'_>,
) -> BackupHooks {
    let mut backup = BackupHooks::default();
    for (key, field) in reader.entries(extension, keys::SERVICE_EXTENSION) {
        match key {
            "routes" => {
                for item in reader.one_or_list(&field) {
                    draft.routing.routes.extend(route(reader, &item, scope));
                }
            }
            "publish_from" => {
                for item in reader.one_or_list(&field) {
                    draft.routing.publish_from.extend(parse(
                        reader,
                        &item,
                        str::parse::<shoal_core::model::PortSource>,
                    ));
                }
            }
            "canary" => draft.routing.canary = Some(canary(reader, &field)),
            "ephemeral" => {
                for item in reader.one_or_list(&field) {
                    draft
                        .container
                        .lifecycle
                        .ephemeral
                        .extend(parse(reader, &item, ephemeral_path));
                }
            }
            "health" => draft.container.probe = probe(reader, &field),
            "schedule" => draft.automation.schedule = Some(automation::schedule(reader, &field)),
            "autoscale" => draft.automation.autoscale = Some(automation::autoscale(reader, &field)),
            "rebalance" => draft.automation.rebalance = reader.boolean(&field).unwrap_or_default(),
            "placement" => draft.automation.affinity = automation::affinity(reader, &field),
            "secret_env" => payloads::read_variables(reader, &mut draft.container, &field, scope),
            "pre_backup" => backup.pre = hooks::list(reader, &field, scope),
            // The only remaining key is `post_backup`.
            _ => backup.post = hooks::list(reader, &field, scope),
        }
    }
    // Elsewhere an empty value counts as absent. Here an unset variable would then run the job at once.
    if extension.node.get("schedule").is_some() && draft.automation.schedule.is_none() {
        reader.error(
            extension,
            "schedule is empty: give it a value, or remove it to run the job with each deploy",
        );
    }
    if extension.node.get("publish_from").is_some() && draft.routing.publish_from.is_empty() {
        reader.error(
            extension,
            "publish_from has no subnet: give it one, or remove it to accept all clients",
        );
    }
    backup
}

fn ephemeral_path(text: &str) -> Result<String, String> {
    let path = text.trim_end_matches('/');
    if !path.starts_with('/') || path.contains(':') {
        return Err(format!(
            "expected the absolute path of an anonymous volume, without a colon, found {text:?}"
        ));
    }
    Ok(path.to_owned())
}

fn route(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<HttpRoute> {
    let route = if field.is_mapping() {
        long_route(reader, field)
    } else {
        parse(reader, field, parse_route)?
    };
    for (kind, name) in route
        .payloads()
        .filter(|(kind, name)| !scope.payloads.declares(*kind, name))
    {
        let hint = did_you_mean(reader, name, scope.payloads.names(kind));
        let kind = kind.name();
        reader.error(
            field,
            format!("the {kind} {name:?} is not declared under `{kind}s:`{hint}"),
        );
    }
    (!reader.report.has_error_within(&field.path)).then_some(route)
}

fn long_route(reader: &mut Reader<'_>, field: &Field<'_>) -> HttpRoute {
    let mut route = HttpRoute::default();
    for (key, value) in reader.entries(field, keys::ROUTE) {
        match key {
            "sticky" => route.sticky = reader.boolean(&value).unwrap_or_default(),
            "strip_path" => route.strip_path = reader.boolean(&value).unwrap_or_default(),
            "compress" => route.options.compress = reader.boolean(&value).unwrap_or_default(),
            "request_headers" | "response_headers" if value.is_mapping() => {
                for (name, text) in reader.plain_pairs(&value) {
                    if let Err(message) = route.set(key, &format!("{name}:{text}")) {
                        reader.error(&value, message);
                    }
                }
            }
            "auth_headers" | "basic_auth_users" | "allow" | "request_headers" | "response_headers" => {
                for item in reader.one_or_list(&value) {
                    parse(reader, &item, |text| route.set(key, text));
                }
            }
            _ => drop(parse(reader, &value, |text| route.set(key, text))),
        }
    }
    // Elsewhere an empty value counts as absent. Here an unset variable would then publish the service.
    for (key, is_set) in [
        ("allow", !route.options.allow.is_empty()),
        ("exact_path", !route.path.is_empty()),
        ("basic_auth", route.basic_auth.is_some()),
        ("basic_auth_users", !route.basic_auth_users.is_empty()),
        ("forward_auth", route.forward_auth.is_some()),
    ] {
        if field.node.get(key).is_some() && !is_set {
            reader.error(
                field,
                format!("{key} is empty: give it a value, or remove it to make the route public"),
            );
        }
    }
    route
}

fn canary(reader: &mut Reader<'_>, field: &Field<'_>) -> CanarySpec {
    let mut canary = CanarySpec::default();
    for (key, value) in reader.entries(field, keys::CANARY) {
        match key {
            "replicas" => canary.replicas = reader.parsed(&value, "a number of replicas").unwrap_or(1),
            "weight" => canary.weight = parse(reader, &value, parse_percent),
            "max_errors" => canary.max_errors = parse(reader, &value, parse_percent),
            // The only remaining key is `promote`.
            _ => canary.promote_after = parse(reader, &value, parse_promotion).flatten(),
        }
    }
    canary
}

fn probe(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<NetworkProbe> {
    let mut probe = NetworkProbe::default();
    let mut kinds = Vec::new();
    for (key, value) in reader.entries(field, keys::PROBE) {
        match key {
            "path" => probe.path = reader.text(&value),
            "host" => probe.host = reader.text(&value),
            _ => {
                kinds.push(key);
                probe.port = reader.parsed(&value, "a port")?;
            }
        }
    }
    match kinds[..] {
        ["http"] => probe.path = probe.path.or(Some("/".to_owned())),
        ["tcp"] if probe.path.is_none() && probe.host.is_none() => {}
        _ => {
            reader.error(field, "expected {http: PORT, path: PATH} or {tcp: PORT}");
            return None;
        }
    }
    Some(probe)
}

fn parse<T>(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    parser: impl FnOnce(&str) -> Result<T, String>,
) -> Option<T> {
    parser(&reader.text(field)?)
        .map_err(|message| reader.error(field, message))
        .ok()
}
