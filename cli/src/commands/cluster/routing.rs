//! The cluster's settings for routes: the flags of `cluster update`, and their part of `cluster info`.

use crate::input::read_text;
use anyhow::{Context, Result};
use ipnet::IpNet;
use serde_json::{Value, json};
use shoal_core::model::{RoutingOptions, RoutingSettings, parse_subnet};
use std::{path::PathBuf, time::Duration};

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct RoutingArgs {
    /// Order certificates from this ACME server and accept its terms: letsencrypt, letsencrypt-staging, a URL, or none
    #[arg(long, value_name = "SERVER", group = "change")]
    pub(super) acme: Option<String>,
    /// Additional root certificates for the connection to the ACME server
    #[arg(long, value_name = "FILE", group = "change")]
    pub(super) acme_root: Option<PathBuf>,
    /// Contact address of the ACME account
    #[arg(long, value_name = "ADDRESS", group = "change")]
    pub(super) acme_email: Option<String>,
    /// Port on which nodes serve routes over HTTP (default 80)
    #[arg(long, value_name = "PORT", group = "change")]
    http_port: Option<u16>,
    /// Port on which nodes serve routes over HTTPS (default 443)
    #[arg(long, value_name = "PORT", group = "change")]
    https_port: Option<u16>,
    /// Serve routes only on the nodes that match this constraint, or on `all`; may be repeated
    #[arg(long, value_name = "CONSTRAINT", group = "change")]
    route_nodes: Option<Vec<String>>,
    /// Addresses or subnets of load balancers whose X-Forwarded-* headers are trusted, or `none`
    #[arg(long, value_name = "SUBNETS", value_delimiter = ',', group = "change")]
    trusted_proxies: Option<Vec<String>>,
    /// Log each routed request on the node that receives it
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    access_log: Option<bool>,
    /// Addresses or subnets of load balancers that send the PROXY protocol, or `none`
    #[arg(long, value_name = "SUBNETS", value_delimiter = ',', group = "change")]
    proxy_protocol: Option<Vec<String>>,
    /// Path that every node's proxy answers with 200, for load balancers, or `none`
    #[arg(long, value_name = "PATH", group = "change")]
    route_health_path: Option<String>,
    /// Key id of an external account binding, or `none`
    #[arg(long, value_name = "ID", group = "change")]
    acme_eab_id: Option<String>,
    /// Secret with that binding's key
    #[arg(long, value_name = "SECRET", group = "change")]
    acme_eab_key: Option<String>,
    /// Zones whose hosts and wildcards are validated with DNS-01, or `none`
    #[arg(long, value_name = "ZONES", value_delimiter = ',', group = "change")]
    acme_dns_zones: Option<Vec<String>>,
    /// DNS server that accepts updates of these zones (RFC 2136)
    #[arg(long, value_name = "HOST:PORT", group = "change")]
    acme_dns_server: Option<String>,
    /// Secret with the TSIG key for that server: ALGORITHM:NAME:BASE64
    #[arg(long, value_name = "SECRET", group = "change")]
    acme_dns_key: Option<String>,
    /// Job that adds and removes the records instead
    #[arg(long, value_name = "SERVICE", conflicts_with_all = ["acme_dns_server", "acme_dns_key"], group = "change")]
    acme_dns_hook: Option<String>,
    /// Time for a record to reach all of the zone's servers (default 30s)
    #[arg(long, value_name = "DURATION", value_parser = crate::units::parse_duration, group = "change")]
    acme_dns_delay: Option<Duration>,
}

impl RoutingArgs {
    pub(super) fn apply(&self, mut settings: RoutingSettings) -> Result<RoutingSettings> {
        if let Some(server) = &self.acme {
            let url = match server.as_str() {
                "letsencrypt" => "https://acme-v02.api.letsencrypt.org/directory",
                "letsencrypt-staging" => "https://acme-staging-v02.api.letsencrypt.org/directory",
                "none" => "",
                url => url,
            };
            if url != settings.acme {
                (settings.acme, settings.acme_root) = (url.to_owned(), String::new());
                (settings.options.eab_id, settings.options.eab_key) = Default::default();
            }
        }
        if let Some(path) = &self.acme_root {
            settings.acme_root =
                read_text(path).with_context(|| format!("cannot read {}", path.display()))?;
        }
        if let Some(constraints) = &self.route_nodes {
            settings.nodes = constraints.iter().filter(|it| *it != "all").cloned().collect();
        }
        if let Some(subnets) = &self.trusted_proxies {
            settings.trusted_proxies = parse_subnets("--trusted-proxies", subnets)?;
        }
        settings.acme_email = self.acme_email.clone().unwrap_or(settings.acme_email);
        settings.http_port = self.http_port.unwrap_or(settings.http_port);
        settings.https_port = self.https_port.unwrap_or(settings.https_port);
        settings.access_log = self.access_log.unwrap_or(settings.access_log);
        self.apply_options(&mut settings.options)?;
        Ok(settings)
    }

    fn apply_options(&self, options: &mut RoutingOptions) -> Result<()> {
        if let Some(subnets) = &self.proxy_protocol {
            options.proxy_protocol = parse_subnets("--proxy-protocol", subnets)?;
        }
        if let Some(zones) = &self.acme_dns_zones {
            options.dns_zones = zones
                .iter()
                .filter(|it| *it != "none")
                .map(|it| it.trim().trim_end_matches('.').to_ascii_lowercase())
                .collect();
        }
        // Drop the settings that the flags replace.
        if options.dns_zones.is_empty() || self.acme_dns_hook.is_some() {
            (options.dns_server, options.dns_key) = Default::default();
        }
        if options.dns_zones.is_empty() || self.acme_dns_server.is_some() {
            options.dns_hook.clear();
        }
        if self.acme_eab_id.is_some() {
            options.eab_key.clear();
        }
        for (flag, setting) in [
            (&self.route_health_path, &mut options.health_path),
            (&self.acme_eab_id, &mut options.eab_id),
            (&self.acme_eab_key, &mut options.eab_key),
            (&self.acme_dns_server, &mut options.dns_server),
            (&self.acme_dns_key, &mut options.dns_key),
            (&self.acme_dns_hook, &mut options.dns_hook),
        ] {
            match flag.as_deref() {
                Some("none") => setting.clear(),
                Some(value) => value.clone_into(setting),
                None => {}
            }
        }
        options.dns_delay = self.acme_dns_delay.or(options.dns_delay);
        Ok(())
    }
}

/// Returns the rows of the settings that differ from the defaults.
pub(super) fn rows(settings: &RoutingSettings) -> impl Iterator<Item = (&'static str, String)> {
    let all = |it: &RoutingSettings| {
        [
            ("Route ports", format!("{} and {}", it.http_port, it.https_port)),
            ("Route nodes", it.nodes.join(", ")),
            (
                "Trusted proxies",
                Vec::from_iter(it.trusted_proxies.iter().map(IpNet::to_string)).join(", "),
            ),
            ("Access log", it.access_log.to_string()),
            ("ACME server", it.acme.clone()),
            ("ACME contact", it.acme_email.clone()),
            ("ACME binding", it.options.eab_id.clone()),
            ("DNS-01 zones", it.options.dns_zones.join(", ")),
            ("DNS-01 server", it.options.dns_server.clone()),
            ("DNS-01 hook", it.options.dns_hook.clone()),
            ("Route health path", it.options.health_path.clone()),
            (
                "PROXY protocol",
                Vec::from_iter(it.options.proxy_protocol.iter().map(IpNet::to_string)).join(", "),
            ),
        ]
    };
    let defaults = all(&RoutingSettings::default());
    all(settings)
        .into_iter()
        .filter(move |row| !defaults.contains(row))
}

pub(super) fn json(settings: &RoutingSettings) -> Value {
    let options = &settings.options;
    json!({
        "HTTPPort": settings.http_port, "HTTPSPort": settings.https_port, "Nodes": settings.nodes,
        "TrustedProxies": settings.trusted_proxies, "AccessLog": settings.access_log,
        "ACMEServer": settings.acme, "ACMEEmail": settings.acme_email,
        "ProxyProtocol": options.proxy_protocol, "HealthPath": options.health_path,
        "EABKeyID": options.eab_id, "EABKey": options.eab_key, "DNSZones": options.dns_zones,
        "DNSServer": options.dns_server, "DNSKey": options.dns_key, "DNSHook": options.dns_hook,
        "DNSDelay": options.dns_delay.map(|it| it.as_nanos()),
    })
}

fn parse_subnets(flag: &str, texts: &[String]) -> Result<Vec<IpNet>> {
    texts
        .iter()
        .filter(|it| *it != "none")
        .map(|it| parse_subnet(it.trim()).map_err(|error| anyhow::anyhow!("{flag}: {error}")))
        .collect()
}
