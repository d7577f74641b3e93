//! Reads the keys for the container's process: image, command, user, capabilities, logging and ulimits.
//!
//! A command given as a string is split into words like a shell would, without any expansion.

use super::Draft;
use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::model::{
    ContainerSpec, LogSpec, Ulimit,
    syntax::{WordStyle, Words, split_words},
};

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key<'a>(
    reader: &mut Reader<'_>,
    draft: &mut Draft<'a>,
    key: &str,
    field: &Field<'a>,
) -> bool {
    let container = &mut draft.container;
    match key {
        "image" => {
            container.image = reader.text(field).unwrap_or_default();
            if container.image.is_empty() {
                reader.error(field, "expected the name of an image, found nothing");
            } else if !is_reference(&container.image) && !reader.report.has_error_within(&field.path) {
                let message = format!(
                    "expected a lowercase image name such as nginx:1.27, found {:?}",
                    container.image
                );
                reader.error(field, message);
            }
        }
        "command" => container.args = read_command(reader, field),
        "entrypoint" => container.command = read_command(reader, field),
        "working_dir" => container.workdir = reader.text(field),
        "user" => container.user = user(reader, field),
        "group_add" => container.groups = reader.texts(field),
        "hostname" => container.hostname = reader.text(field),
        "domainname" => container.domainname = reader.text(field).filter(|domain| !domain.is_empty()),
        "annotations" => container.annotations = reader.plain_pairs(field),
        "read_only" => container.read_only = reader.boolean(field).unwrap_or_default(),
        "init" => container.init = reader.boolean(field).unwrap_or_default(),
        "tty" => container.tty = reader.boolean(field).unwrap_or_default(),
        "stdin_open" => container.stdin_open = reader.boolean(field).unwrap_or_default(),
        "stop_signal" => container.stop_signal = reader.text(field),
        "stop_grace_period" => container.stop_grace = reader.duration(field),
        "logging" => logging(reader, container, field),
        "cap_add" => container.cap_add = reader.texts(field),
        "cap_drop" => container.cap_drop = reader.texts(field),
        "sysctls" => container.sysctls = reader.plain_pairs(field),
        "ulimits" => {
            for (name, inner) in reader.named_entries(field) {
                if let Some(limit) = ulimit(reader, &inner) {
                    container.ulimits.insert(name.to_owned(), limit);
                }
            }
        }
        "oom_score_adj" => match reader.parsed(field, "a number from -1000 to 1000") {
            Some(adjust) if (-1000..=1000).contains(&adjust) => container.oom_score_adj = adjust,
            Some(other) => reader.error(
                field,
                format!("expected a number from -1000 to 1000, found {other}"),
            ),
            None => {}
        },
        _ => return false,
    }
    true
}

/// Reads `USER:GROUP`. As in Docker, either part may be empty, and an empty user means root. For example,
/// `${UID}:${GID}` becomes `:` if both variables are unset.
pub(super) fn user(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<String> {
    let text = reader.text(field)?;
    Some(match text.split_once(':') {
        Some(("", "")) => "0".to_owned(),
        Some(("", group)) => format!("0:{group}"),
        Some((user, "")) => user.to_owned(),
        Some(_) | None => text,
    })
}

/// Returns whether `text` is a valid `[HOST[:PORT]/]NAME[:TAG][@DIGEST]`.
fn is_reference(text: &str) -> bool {
    let (named, _) = text.split_once('@').unwrap_or((text, ""));
    let (host, path) = match named.split_once('/') {
        Some((host, path)) if host.contains(['.', ':']) || host == "localhost" => (host, path),
        _ => ("registry", named),
    };
    let (path, tag) = path.split_once(':').unwrap_or((path, "latest"));
    let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "._-".contains(c);
    let part =
        |part: &str| part.starts_with(|c: char| c.is_ascii_alphanumeric()) && part.chars().all(is_name_char);
    let is_tag_char = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || ".:-[]".contains(c);
    host.chars().all(is_host_char)
        && path.split('/').all(part)
        && !tag.is_empty()
        && tag.chars().all(is_tag_char)
}

/// Reads `logging`. The node stores and rotates logs like Docker's file-based drivers; drivers that forward
/// logs are not supported.
fn logging(reader: &mut Reader<'_>, container: &mut ContainerSpec, field: &Field<'_>) {
    for (key, inner) in reader.entries(field, keys::LOGGING) {
        if key != "driver" {
            container.log = log_options(reader, &inner);
            continue;
        }
        let driver = reader.text(&inner).unwrap_or_default();
        if driver == "none" {
            reader.warn(
                &inner,
                "ignored: the node stores the logs of every container; limit them with max-size",
            );
        } else if !matches!(driver.as_str(), "" | "json-file" | "local" | "journald") {
            let message = format!(
                "ignored: logs are stored on the node and not sent to {driver}; view them with `shoal \
                 service logs`"
            );
            reader.warn(&inner, message);
        }
    }
}

/// Reads the rotation options. Other options only get a note, since they do not affect how the service runs.
fn log_options(reader: &mut Reader<'_>, field: &Field<'_>) -> LogSpec {
    let mut log = LogSpec::default();
    for (key, value) in reader.named_entries(field) {
        match key {
            "max-size" if is_unbounded(&value) => {
                reader.note(&value, "no effect: the node always limits the size of a log");
            }
            "max-size" => log.max_size = reader.bytes(&value),
            "max-file" => log.max_files = reader.parsed(&value, "a number of files"),
            _ => reader.note(
                &value,
                "no effect: the node's logs have only the options max-size and max-file",
            ),
        }
    }
    log.max_size = log.max_size.filter(|size| size.0 > 0);
    log
}

fn is_unbounded(field: &Field<'_>) -> bool {
    matches!(&field.node.value, Value::Scalar(scalar) if scalar.text.trim().starts_with('-'))
}

/// Reads a command: a list verbatim, or a string split into words. An empty result explicitly clears the
/// command.
pub(super) fn read_command(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Vec<String>> {
    if matches!(field.node.value, Value::Sequence(_)) {
        return Some(reader.texts(field));
    }
    let text = reader.text(field)?;
    match split_words(&text, WordStyle::File) {
        Ok(Words { words, operator }) => {
            if let Some(operator) = operator {
                let message = format!(
                    "this is not run by a shell: {operator} and the rest are passed as arguments, \
                     whereas Docker Compose drops them; use sh -c '…' for a shell, or quote them"
                );
                reader.warn(field, message);
            }
            Some(words)
        }
        Err(error) => {
            reader.error(field, error.to_string());
            None
        }
    }
}

fn ulimit(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Ulimit> {
    if !field.is_mapping() {
        let both = limit(reader, field)?;
        return Some(Ulimit {
            soft: both,
            hard: both,
        });
    }
    let mut soft = None;
    let mut hard = None;
    for (key, inner) in reader.entries(field, keys::ULIMIT) {
        let value = limit(reader, &inner);
        match key {
            "soft" => soft = value,
            _ => hard = value,
        }
    }
    match (soft, hard) {
        (Some(soft), Some(hard)) if soft <= hard => Some(Ulimit { soft, hard }),
        (Some(soft), Some(hard)) => {
            reader.error(
                field,
                format!("the soft limit {soft} exceeds the hard limit {hard}"),
            );
            None
        }
        _ => {
            reader.error(field, "expected a soft and a hard limit");
            None
        }
    }
}

/// Reads a ulimit value. -1 means unlimited.
fn limit(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<u64> {
    let value: i64 = reader.parsed(field, "a number, or -1 for no limit")?;
    match value {
        -1 => Some(u64::MAX),
        _ => match u64::try_from(value) {
            Ok(value) => Some(value),
            Err(_) => {
                reader.error(
                    field,
                    format!("expected a number, or -1 for no limit, found {value}"),
                );
                None
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_image_references() {
        for (text, expect) in [
            ("nginx", true),
            ("nginx:1.27-Alpine", true),
            ("ghcr.io/a/b__c:x", true),
            ("localhost:5000/a", true),
            ("Registry.example.com:443/a/b@sha256:00", true),
            ("localhost/a", true),
            ("Nginx", false),
            ("a/B", false),
            ("ｎginx", false),
            ("nginx:", false),
            (":latest", false),
            ("a//b", false),
            ("a:b:c", false),
        ] {
            assert_eq!(is_reference(text), expect, "{text}");
        }
    }
}
