//! Reads what the labels do not say: Traefik's own flags if its service is in the file, and `x-shoal.traefik`.

use super::{Definitions, Options};
use crate::tree::{Entry, Node, Value};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Setup {
    /// Traefik's flags in lower case, without their dashes.
    flags: Options,
    /// The `ports` of Traefik's service that are bound to one address.
    private_ports: Vec<String>,
    /// The entry points that the user has declared public, with `http` or `https`.
    declared: Options,
    /// The middleware that is defined elsewhere.
    pub(super) middlewares: Definitions,
}

impl Setup {
    pub(super) fn read(services: &[Entry], settings: Option<&Node>) -> Result<Self, String> {
        let mut setup = Self::default();
        for service in services.iter().map(|it| &it.value).filter(|it| is_traefik(it)) {
            setup.read_service(service);
        }
        for Entry { key, value, .. } in settings.map(entries).unwrap_or_default() {
            match key.as_str() {
                "entrypoints" => flatten(value, "", &mut setup.declared),
                "middlewares" => entries(value).iter().for_each(|it| {
                    flatten(
                        &it.value,
                        "",
                        setup.middlewares.entry(it.key.clone()).or_default(),
                    );
                }),
                _ => return Err(format!("expected entrypoints or middlewares, found {key:?}")),
            }
        }
        Ok(setup)
    }

    fn read_service(&mut self, service: &Node) {
        let words = texts(service.get("command"))
            .into_iter()
            .flat_map(str::split_whitespace);
        let mut words = words.peekable();
        while let Some(word) = words.next() {
            let (name, value) = word
                .split_once('=')
                .unwrap_or_else(|| (word, words.next_if(|it| !it.starts_with("--")).unwrap_or("true")));
            self.flags.insert(
                name.trim_start_matches('-').to_ascii_lowercase(),
                value.to_owned(),
            );
        }
        let mut environment = BTreeMap::from_iter(
            texts(service.get("environment"))
                .into_iter()
                .filter_map(|it| it.split_once('=')),
        );
        environment.extend(
            service
                .get("environment")
                .map(entries)
                .unwrap_or_default()
                .iter()
                .filter_map(|it| Some((it.key.as_str(), texts(Some(&it.value)).pop()?))),
        );
        self.flags
            .extend(environment.into_iter().filter_map(|(name, value)| {
                Some((
                    name.strip_prefix("TRAEFIK_")?
                        .replace('_', ".")
                        .to_ascii_lowercase(),
                    value.to_owned(),
                ))
            }));
        for (address, target) in ports(service) {
            self.private_ports
                .extend((!["", "0.0.0.0", "[::]", "::"].contains(&address)).then(|| target.to_owned()));
        }
    }

    /// Returns whether an entry point serves HTTPS. Fails unless it is known to be public, as a route is.
    pub(super) fn is_secure(&self, name: &str) -> Result<bool, String> {
        let lower = name.to_ascii_lowercase();
        let address = self
            .flags
            .get(&format!("entrypoints.{lower}.address"))
            .map(|it| it.trim_start_matches("0.0.0.0").trim_end_matches("/tcp"));
        let usual = match (lower.as_str(), address) {
            (_, Some(":80")) | ("web" | "http", _) => Some((false, ":80")),
            (_, Some(":443")) | ("websecure" | "web-secure" | "https", _) => Some((true, ":443")),
            _ => None,
        };
        let is_public = |address: &str| {
            address
                .strip_prefix(':')
                .is_some_and(|port| self.private_ports.iter().all(|it| it != port))
        };
        match (self.declared.get(&lower).map(String::as_str), usual) {
            (Some(scheme @ ("http" | "https")), _) => Ok(scheme == "https"),
            (None, Some((is_secure, default))) if is_public(address.unwrap_or(default)) => Ok(is_secure),
            _ => Err(format!(
                "the entry point {name:?} may be private, but a route is public; to confirm it, give it http or https in x-shoal.traefik.entrypoints"
            )),
        }
    }

    /// Returns the lists of middleware that these entry points add, or all of them if none is named.
    pub(super) fn entry_middlewares(&self, names: &[&str]) -> Result<Vec<&str>, String> {
        if names.is_empty()
            && self.entry_flags(&[], ".address").next().is_some()
            && self
                .entry_flags(&[], ".address")
                .all(|(name, _)| self.is_secure(name).is_err())
        {
            return Err("none of Traefik's entry points is known to be public; name one in x-shoal.traefik.entrypoints".to_owned());
        }
        if let Some((name, _)) = self.entry_flags(names, ".http.tls.options").next() {
            return Err(format!(
                "the tls.options of the entry point {name} cannot be translated"
            ));
        }
        let mut lists = Vec::from_iter(self.entry_flags(names, ".http.middlewares").map(|(_, list)| list));
        lists.dedup();
        Ok(lists)
    }

    fn entry_flags<'a>(&'a self, names: &[&str], suffix: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let all = self.flags.iter().filter_map(move |(flag, value)| {
            Some((
                flag.strip_prefix("entrypoints.")?.strip_suffix(suffix)?,
                value.as_str(),
            ))
        });
        all.filter(move |(name, _)| names.is_empty() || names.iter().any(|it| it.eq_ignore_ascii_case(name)))
    }

    /// Returns Traefik's `exposedByDefault`, if its flags state it.
    pub(super) fn exposes_by_default(&self) -> Option<bool> {
        self.flags
            .iter()
            .find(|(name, _)| name.ends_with(".exposedbydefault"))
            .map(|(_, value)| is_true(value))
    }
}

/// Reads a boolean as Go does.
pub(super) fn is_true(value: &str) -> bool {
    ["true", "t", "1"].contains(&value.to_ascii_lowercase().as_str())
}

/// Returns the only port that a service exposes or publishes, which Traefik uses if no label names one.
pub(super) fn only_port(service: &Node) -> Option<String> {
    let exposed = texts(service.get("expose"))
        .into_iter()
        .map(|it| it.trim_end_matches("/tcp"));
    let mut all = Vec::from_iter(exposed.chain(ports(service).into_iter().map(|(_, target)| target)));
    all.dedup();
    let port = all.pop()?;
    all.is_empty().then(|| port.to_owned())
}

/// Returns the host address and the target of each published port.
fn ports(service: &Node) -> Vec<(&str, &str)> {
    let Some(Value::Sequence(items)) = service.get("ports").map(|it| &it.value) else {
        return Vec::new();
    };
    let ports = items.iter().map(|item| match &item.value {
        Value::Scalar(short) => {
            let fields = shoal_core::model::syntax::PortFields::split(&short.text);
            (fields.address, fields.target)
        }
        _ => ["host_ip", "target"]
            .map(|key| texts(item.get(key)).pop().unwrap_or_default())
            .into(),
    });
    ports.collect()
}

fn is_traefik(service: &Node) -> bool {
    texts(service.get("image")).iter().any(|image| {
        image
            .rsplit('/')
            .next()
            .is_some_and(|name| name.starts_with("traefik"))
    })
}

/// Spells a definition of Traefik's file provider as labels do.
fn flatten(node: &Node, name: &str, options: &mut Options) {
    for entry in entries(node) {
        flatten(
            &entry.value,
            format!("{name}.{}", entry.key.to_ascii_lowercase()).trim_start_matches('.'),
            options,
        );
    }
    if entries(node).is_empty() {
        options.insert(
            name.to_owned(),
            texts(Some(node).filter(|it| !it.is_null())).join(","),
        );
    }
}

fn entries(node: &Node) -> &[Entry] {
    match &node.value {
        Value::Mapping(entries) => entries,
        Value::Scalar(_) | Value::Sequence(_) => &[],
    }
}

fn texts(node: Option<&Node>) -> Vec<&str> {
    match node.map(|it| &it.value) {
        Some(Value::Scalar(scalar)) => vec![&scalar.text],
        Some(Value::Sequence(items)) => items.iter().flat_map(|it| texts(Some(it))).collect(),
        Some(Value::Mapping(_)) | None => Vec::new(),
    }
}
