//! Validates names of services, stacks and volumes, and container spec strings with a fixed syntax.
//!
//! Service and network names must also be DNS names, because services are resolved as `service` and
//! `service.network`.

use super::FieldErrors;

/// The maximum length of a DNS label, as in Swarm.
pub(super) const MAX_NAME: usize = 63;

/// Maximum length of a standalone container's name. Docker sets none; this is the length of a path.
const MAX_CONTAINER_NAME: usize = 4096;

/// Returns whether a standalone container may have this name. As in Docker, it need not be a valid DNS name.
/// Such a name does not resolve, but the container's short id and aliases do.
pub fn is_container_name(name: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.len() <= MAX_CONTAINER_NAME
        && name.chars().all(is_allowed)
}

pub(super) fn check_container(errors: &mut FieldErrors, field: &str, name: &str) {
    if !is_container_name(name) {
        errors.expected(
            field,
            "a letter or digit, then letters, digits, '-', '_' and '.', 4096 in all at most",
            format!("{name:.300?}"),
        );
    }
}

pub(super) fn check(errors: &mut FieldErrors, field: &str, name: &str) {
    check_up_to(errors, field, name, MAX_NAME);
}

pub(super) fn check_up_to(errors: &mut FieldErrors, field: &str, name: &str, max_length: usize) {
    let edges = |c: Option<char>| c.is_some_and(|c| c.is_ascii_alphanumeric());
    let inside = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let valid = name.len() <= max_length
        && edges(name.chars().next())
        && edges(name.chars().last())
        && name.chars().all(inside);
    if !valid {
        errors.expected(
            field,
            &format!(
                "1 to {max_length} letters, digits, '-', '_' and '.', with a letter or digit at both ends"
            ),
            format!("{name:?}"),
        );
    }
}

/// Validates an object name that is also resolved through DNS.
pub(super) fn check_resolvable(errors: &mut FieldErrors, field: &str, name: &str) {
    let before = errors.list.len();
    check(errors, field, name);
    if errors.list.len() == before {
        check_dns(errors, field, name);
    }
}

/// Validates a DNS name. Labels may contain letters, digits, '-' and '_', as is common in practice.
pub(super) fn check_dns(errors: &mut FieldErrors, field: &str, name: &str) {
    let inside = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    // Resolvers reject a label that starts or ends with a hyphen (RFC 1123, 2.1).
    let ends = |label: &str| !label.starts_with('-') && !label.ends_with('-');
    let label =
        |label: &str| (1..=MAX_NAME).contains(&label.len()) && label.chars().all(inside) && ends(label);
    if name.len() > 253 || !name.split('.').all(label) {
        errors.expected(
            field,
            "a name of letters, digits, '-', '_' and '.', 63 between two dots and 253 in all at most, no '-' beside a dot or at an end",
            format!("{name:.300?}"),
        );
    }
}

/// Validates a volume name, which becomes a directory name.
pub(super) fn check_volume(errors: &mut FieldErrors, field: &str, name: &str) {
    let first = name.chars().next().is_some_and(|c| c.is_ascii_alphanumeric());
    let rest = name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'));
    if !first || !rest || name.len() > 255 {
        errors.expected(
            field,
            "a letter or digit, then letters, digits, '-', '_' and '.', 255 in all at most",
            format!("{name:?}"),
        );
    }
}

pub(super) fn check_absolute(errors: &mut FieldErrors, field: &str, path: &str) {
    let dots = path.split('/').any(|part| part == "..");
    if !path.starts_with('/') || path.contains('\0') || dots {
        errors.expected(field, "an absolute path without '..'", format!("{path:?}"));
    }
}

/// Validates a relative path that must stay inside its base directory.
pub(super) fn check_relative(errors: &mut FieldErrors, field: &str, path: &str) {
    let dots = path.split('/').any(|part| part == "..");
    if path.is_empty() || path.starts_with('/') || path.contains('\0') || dots {
        errors.expected(field, "a relative path without '..'", format!("{path:?}"));
    }
}

/// Rejects NUL in a string that is passed to exec, where it would truncate the value.
pub(super) fn check_no_nul(errors: &mut FieldErrors, field: &str, text: &str) {
    if text.contains('\0') {
        errors.expected(field, "text without NUL", format!("{text:?}"));
    }
}

/// Validates `name|uid[:group|gid]`.
pub(super) fn check_user(errors: &mut FieldErrors, field: &str, user: &str) {
    let part = |part: &str| !part.is_empty() && !part.contains([' ', '\t', '\n', '\0', '/']);
    let mut parts = user.split(':');
    let valid = parts.next().is_some_and(part) && parts.next().is_none_or(part) && parts.next().is_none();
    if !valid {
        errors.expected(field, "user or uid, with :group or :gid", format!("{user:?}"));
    }
}

/// The signal names that Linux has on every architecture.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
    "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

pub(super) fn check_signal(errors: &mut FieldErrors, field: &str, signal: &str) {
    let upper = signal.to_ascii_uppercase();
    let name = upper.strip_prefix("SIG").unwrap_or(&upper);
    let realtime = name
        .strip_prefix("RTMIN+")
        .or_else(|| name.strip_prefix("RTMAX-"))
        .and_then(|offset| offset.parse::<u8>().ok())
        .is_some_and(|offset| offset <= 30)
        || matches!(name, "RTMIN" | "RTMAX");
    let number = signal
        .parse::<u8>()
        .is_ok_and(|number| (1..=64).contains(&number));
    if !(realtime || number || SIGNALS.contains(&name)) {
        errors.expected(
            field,
            "a signal such as SIGTERM, or 1 to 64",
            format!("{signal:?}"),
        );
    }
}
