//! The flags shared by `cluster init` and `cluster update`.
//!
//! The daemon validates their ranges. An absent flag leaves its setting unchanged.

use crate::input::read_text_from;
use crate::units::parse_duration;
use shoal_api::v1;
use std::{fs::File, io::Read};

/// Maximum bytes read from a `cacert` file, more than any certificate that a manager accepts.
const MAX_CACERT_BYTES: u64 = 64 * 1024;

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct SettingArgs {
    /// Number of finished tasks to keep per replica, up to 50 (5 in a new cluster)
    #[arg(long, value_name = "COUNT")]
    pub(super) task_history_limit: Option<u32>,
    /// Validity period of node certificates, at least 1h (2160h in a new cluster)
    #[arg(long, value_name = "DURATION", value_parser = parse_nanos)]
    pub(super) cert_expiry: Option<u64>,
    /// Node heartbeat period, 200ms to 60s; a node that misses three is marked down (1s in a new cluster)
    #[arg(long, value_name = "DURATION", value_parser = parse_nanos)]
    pub(super) dispatcher_heartbeat: Option<u64>,
    /// Number of log entries between Raft snapshots (10000 in a new cluster)
    #[arg(long, value_name = "COUNT")]
    pub(super) snapshot_interval: Option<u64>,
    /// Number of additional Raft snapshots to retain, up to 1000 (0 in a new cluster; at least one is always
    /// kept)
    #[arg(long, value_name = "COUNT")]
    pub(super) max_snapshots: Option<u32>,
    /// Require the unlock key to start a stopped manager
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) autolock: Option<bool>,
    /// External CFSSL service that signs node certificates: protocol=cfssl,url=URL[,cacert=FILE]
    #[arg(long, value_name = "SPEC", value_parser = parse_external_ca)]
    pub(super) external_ca: Vec<v1::ExternalCa>,
}

impl SettingArgs {
    pub(super) fn apply(&self, spec: &mut v1::ClusterSpec) {
        spec.task_history_limit = self.task_history_limit.unwrap_or(spec.task_history_limit);
        spec.certificate_life_ns = self.cert_expiry.unwrap_or(spec.certificate_life_ns);
        spec.heartbeat_period_ns = self.dispatcher_heartbeat.unwrap_or(spec.heartbeat_period_ns);
        spec.snapshot_interval = self.snapshot_interval.or(spec.snapshot_interval);
        spec.max_snapshots = self.max_snapshots.or(spec.max_snapshots);
        spec.autolock = self.autolock.or(spec.autolock);
        if !self.external_ca.is_empty() {
            let list = self.external_ca.clone();
            spec.external_cas = Some(v1::ExternalCas { list });
        }
    }
}

/// Parses `protocol=cfssl,url=URL[,cacert=FILE]`. The manager checks the URL and the certificate.
pub(super) fn parse_external_ca(text: &str) -> Result<v1::ExternalCa, String> {
    let mut ca = v1::ExternalCa::default();
    let mut has_protocol = false;
    for field in text.split(',') {
        let (key, value) = field.split_once('=').unwrap_or((field, ""));
        match key.to_ascii_lowercase().as_str() {
            "protocol" if value.eq_ignore_ascii_case("cfssl") => has_protocol = true,
            "protocol" => return Err(format!("expected protocol=cfssl, found {field:?}")),
            "url" => value.clone_into(&mut ca.url),
            "cacert" => ca.certificate = read_certificate(value)?,
            _ => return Err(format!("expected protocol, url or cacert, found {key:?}")),
        }
    }
    match (has_protocol, ca.url.is_empty()) {
        (false, _) => Err("expected protocol=cfssl,url=URL, found no protocol".to_owned()),
        (true, true) => Err("expected protocol=cfssl,url=URL, found no url".to_owned()),
        (true, false) => Ok(ca),
    }
}

fn read_certificate(path: &str) -> Result<String, String> {
    let pem = File::open(path).and_then(|file| read_text_from(file.take(MAX_CACERT_BYTES)));
    let pem = pem.map_err(|error| format!("cannot read the cacert {path:?}: {error}"))?;
    // Tools such as `openssl x509 -text` write a description before the PEM.
    match pem.find("-----BEGIN") {
        Some(start)
            if pem.contains("PRIVATE KEY-----")
                || !pem[start..].starts_with("-----BEGIN CERTIFICATE-----") =>
        {
            Err(format!(
                "expected only the CA's certificate in {path:?}, found a key or a request"
            ))
        }
        Some(start) => Ok(pem[start..].to_owned()),
        None => Err(format!("expected a certificate in PEM in {path:?}, found none")),
    }
}

fn parse_nanos(text: &str) -> Result<u64, String> {
    u64::try_from(parse_duration(text)?.as_nanos())
        .map_err(|_too_long| format!("expected less than 500 years, found {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_external_ca_like_docker() {
        let ca = parse_external_ca("Protocol=CFSSL,url=https://ca/sign?a=b").unwrap();
        assert_eq!(
            (ca.url.as_str(), ca.certificate.as_str()),
            ("https://ca/sign?a=b", "")
        );
        for (text, expected) in [
            ("url=https://ca", "no protocol"),
            ("protocol=cfssl", "no url"),
            ("protocol=acme,url=https://ca", "found \"protocol=acme\""),
            ("protocol=cfssl,url=https://ca,profile=x", "found \"profile\""),
            ("protocol=cfssl,url=https://ca,cacert=/dev/null", "found none"),
            ("protocol=cfssl,url=https://ca,cacert=", "cannot read"),
        ] {
            let error = parse_external_ca(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }
}
