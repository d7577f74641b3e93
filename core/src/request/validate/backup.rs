//! Validates backup stores, policies and hooks.

use super::{FieldErrors, MAX_NAME_BYTES, MAX_TEXT_BYTES, automation, hooks, names};
use crate::{
    model::{
        BackupHooks, BackupPolicy, BackupStore, MAX_HOST_PATH_BYTES, S3Bucket, StackSpec, StoreLocation,
        syntax::backup::Excludes,
    },
    request::rejection::FieldError,
};
use std::{net::Ipv4Addr, time::Duration};

/// The shortest interval between scheduled backups. The leader examines the schedules once a second.
const MIN_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause that a policy may allow. A longer one is an outage, for which `stop` is better.
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// Maximum length of a password, a key, an endpoint or a path in a store.
const MAX_VALUE_BYTES: usize = 1024;

/// Minimum length of a password. A node could otherwise guess it from the password of its own repository.
const MIN_PASSWORD_CHARS: usize = 8;

pub fn check_store(store: &BackupStore) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    names::check(&mut errors, "name", &store.name);
    line(&mut errors, "password", &store.password.0);
    let length = store.password.0.chars().count();
    if length < MIN_PASSWORD_CHARS {
        errors.expected("password", "at least 8 characters", length);
    }
    errors.list.extend(check_location(&store.location));
    errors.list
}

pub fn check_location(location: &StoreLocation) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    match location {
        StoreLocation::Folder(path) => {
            names::check_absolute(&mut errors, "folder", path);
            line(&mut errors, "folder", path);
        }
        StoreLocation::S3(s3) => bucket(&mut errors, s3),
    }
    errors.list
}

/// Validates a policy. Field paths start with `field`.
pub fn check_policy(field: &str, policy: &BackupPolicy) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    names::check(&mut errors, &format!("{field}.to"), &policy.store);
    if let Some(every) = policy.every.filter(|every| *every < MIN_INTERVAL) {
        errors.expected(format!("{field}.every"), "at least 1s", format!("{every:?}"));
    }
    if let Some(cron) = &policy.cron {
        automation::cron(&mut errors, field, cron);
        if policy.every.is_some() {
            errors.expected(format!("{field}.cron"), "either `every` or `cron`", "both");
        }
    }
    if let Err(message) = Excludes::parse(&policy.exclude) {
        errors.invalid(format!("{field}.exclude"), message);
    }
    if policy.max_pause.is_zero() || policy.max_pause > MAX_PAUSE {
        let found = format!("{:?}", policy.max_pause);
        errors.expected(format!("{field}.max_pause"), "more than 0 and at most 1h", found);
    }
    errors.list
}

/// Validates hooks. Field paths start with `prefix`.
pub fn check_hooks(prefix: &str, backup_hooks: &BackupHooks) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    hooks::check_list(&mut errors, &format!("{prefix}pre_backup"), &backup_hooks.pre);
    hooks::check_list(&mut errors, &format!("{prefix}post_backup"), &backup_hooks.post);
    errors.list
}

/// Validates the name of a volume, or the path of a directory that is treated as one.
pub fn check_volume_name(name: &str) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    if !name.starts_with('/') {
        names::check_volume(&mut errors, "name", name);
    } else if name.len() > MAX_HOST_PATH_BYTES || name.ends_with('/') {
        let found = format!("{name:.64?}");
        errors.expected(
            "name",
            "a path of at most 512 bytes without a trailing slash",
            found,
        );
    } else {
        names::check_absolute(&mut errors, "name", name);
    }
    errors.list
}

pub(super) fn check_stack(errors: &mut FieldErrors, spec: &StackSpec) {
    let backups = &spec.backups;
    if let Some(policy) = &backups.default {
        errors.list.extend(check_policy("x-shoal.backup", policy));
    }
    for (name, policy) in &backups.volumes {
        let field = format!("volumes.{name:.MAX_NAME_BYTES$}.x-shoal.backup");
        errors.list.extend(check_policy(&field, policy));
    }
    for (name, service_hooks) in &backups.hooks {
        if !spec.services.contains_key(name) {
            errors.expected("backups.hooks", "a service of the stack", format!("{name:.64?}"));
        }
        let prefix = format!("services.{name:.MAX_NAME_BYTES$}.x-shoal.");
        errors.list.extend(check_hooks(&prefix, service_hooks));
    }
}

fn bucket(errors: &mut FieldErrors, s3: &S3Bucket) {
    let host = ["https://", "http://"]
        .iter()
        .find_map(|scheme| s3.endpoint.strip_prefix(scheme));
    if host.is_none_or(|host| host.is_empty() || host.contains(['@', '?', '#', ' '])) {
        errors.invalid(
            "endpoint",
            "expected a URL such as https://s3.example.com, without credentials or a query",
        );
    }
    let name = host
        .and_then(|host| host.split([':', '/']).next())
        .unwrap_or_default();
    if s3.virtual_host && (name.starts_with('[') || name.parse::<Ipv4Addr>().is_ok()) {
        errors.expected(
            "endpoint",
            "a host name for virtual-host addressing",
            "an IP address",
        );
    }
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    for (field, text) in [("bucket", &s3.bucket), ("region", &s3.region)] {
        if text.is_empty() || text.len() > MAX_NAME_BYTES || !text.chars().all(is_allowed) {
            errors.expected(field, "letters, digits, '-', '.' and '_'", format!("{text:.64?}"));
        }
    }
    if !s3.prefix.is_empty() && s3.prefix.split('/').any(|part| matches!(part, "" | "." | "..")) {
        errors.expected(
            "prefix",
            "a path without '//', '.' or '..'",
            format!("{:.64?}", s3.prefix),
        );
    }
    for (field, key) in [("access_key", &s3.access_key), ("secret_key", &s3.secret_key.0)] {
        if key.is_empty() {
            errors.expected(field, "a key", "none");
        }
        line(errors, field, key);
    }
    line(errors, "endpoint", &s3.endpoint);
    line(errors, "prefix", &s3.prefix);
    if s3.ca_certificates.len() > MAX_TEXT_BYTES {
        errors.expected("ca_certificates", "at most 64 KiB", s3.ca_certificates.len());
    }
}

/// Checks that the text is one short line, without showing it.
fn line(errors: &mut FieldErrors, field: &str, text: &str) {
    if text.len() > MAX_VALUE_BYTES || text.chars().any(char::is_control) {
        errors.invalid(field, "expected one line of at most 1024 bytes");
    }
}
