//! The cluster's settings for routes: the flags of `cluster update`, and their part of `cluster info`.

use crate::input::read_text;
use anyhow::{Context, Result};
use ipnet::IpNet;
use serde_json::{Value, json};
use shoal_core::model::RoutingSettings;
use std::{net::IpAddr, path::PathBuf};

#[derive(Clone, Debug, clap::Args)]
pub(super) struct RoutingArgs {
    /// Order certificates from this ACME server and accept its terms: letsencrypt, letsencrypt-staging, a URL, or none
    #[arg(long, value_name = "SERVER", group = "change")]
    acme: Option<String>,
    /// Additional root certificates for the connection to the ACME server
    #[arg(long, value_name = "FILE", group = "change")]
    acme_root: Option<PathBuf>,
    /// Contact address of the ACME account
    #[arg(long, value_name = "ADDRESS", group = "change")]
    acme_email: Option<String>,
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
            settings.trusted_proxies = subnets
                .iter()
                .filter(|it| *it != "none")
                .map(|it| parse_subnet(it.trim()))
                .collect::<Result<_>>()?;
        }
        settings.acme_email = self.acme_email.clone().unwrap_or(settings.acme_email);
        settings.http_port = self.http_port.unwrap_or(settings.http_port);
        settings.https_port = self.https_port.unwrap_or(settings.https_port);
        settings.access_log = self.access_log.unwrap_or(settings.access_log);
        Ok(settings)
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
        ]
    };
    let defaults = all(&RoutingSettings::default());
    all(settings)
        .into_iter()
        .filter(move |row| !defaults.contains(row))
}

pub(super) fn json(settings: &RoutingSettings) -> Value {
    json!({
        "HTTPPort": settings.http_port, "HTTPSPort": settings.https_port, "Nodes": settings.nodes,
        "TrustedProxies": settings.trusted_proxies, "AccessLog": settings.access_log,
        "ACMEServer": settings.acme, "ACMEEmail": settings.acme_email,
    })
}

fn parse_subnet(text: &str) -> Result<IpNet> {
    let subnet = text
        .parse()
        .ok()
        .or_else(|| text.parse::<IpAddr>().ok().map(Into::into));
    subnet.with_context(|| format!("--trusted-proxies: expected an address or a subnet, found {text:?}"))
}
