//! Custom seccomp profiles: their size limit, and the checks that need no node.
//!
//! Clients call `Seccomp::from_json`, and managers validate again. Only a node compiles a profile, so
//! capability and architecture names and the compiled filter's size are checked there.

use serde_json::{Map, Value};
use thiserror::Error;

/// Maximum profile size without whitespace. Docker's default is about 10 KiB, and every revision of a service
/// holds a copy.
pub const MAX_PROFILE_BYTES: usize = 64 * 1024;

const PROFILE_KEYS: [&str; 6] = [
    "defaultAction",
    "defaultErrnoRet",
    "architectures",
    "archMap",
    "flags",
    "syscalls",
];
const RULE_KEYS: [&str; 8] = [
    "name", "names", "action", "errnoRet", "args", "comment", "includes", "excludes",
];
const ARGUMENT_KEYS: [&str; 4] = ["index", "value", "valueTwo", "op"];
const CONDITION_KEYS: [&str; 3] = ["caps", "arches", "minKernel"];

/// The supported actions. `SCMP_ACT_NOTIFY` is excluded because it needs a listener.
const ACTIONS: [&str; 8] = [
    "SCMP_ACT_ALLOW",
    "SCMP_ACT_ERRNO",
    "SCMP_ACT_KILL",
    "SCMP_ACT_KILL_THREAD",
    "SCMP_ACT_KILL_PROCESS",
    "SCMP_ACT_TRAP",
    "SCMP_ACT_TRACE",
    "SCMP_ACT_LOG",
];
const OPERATORS: [&str; 7] = [
    "SCMP_CMP_NE",
    "SCMP_CMP_LT",
    "SCMP_CMP_LE",
    "SCMP_CMP_EQ",
    "SCMP_CMP_GE",
    "SCMP_CMP_GT",
    "SCMP_CMP_MASKED_EQ",
];

/// The value of the security option `seccomp`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Seccomp {
    /// Docker's default profile.
    Builtin,
    Unconfined,
    /// Docker's JSON format, without white space.
    Profile(String),
}

/// An invalid seccomp profile.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("the seccomp profile is not valid: {reason}")]
pub struct ProfileError {
    reason: String,
}

impl Seccomp {
    /// Validates a profile and strips its whitespace, so that reformatting the file replaces no task.
    pub fn from_json(json: &str) -> Result<Self, ProfileError> {
        // Parse the original, so that errors have the right line number.
        check_form(json)?;
        let compact = compact(json);
        check_size(&compact)?;
        Ok(Self::Profile(compact))
    }
}

/// Checks the profile of a spec.
pub(crate) fn check(json: &str) -> Result<(), ProfileError> {
    check_size(json)?;
    check_form(json)
}

fn check_size(json: &str) -> Result<(), ProfileError> {
    if json.len() <= MAX_PROFILE_BYTES {
        return Ok(());
    }
    let reason = format!(
        "expected at most 64 KiB without white space, found {} bytes",
        json.len()
    );
    Err(ProfileError { reason })
}

fn check_form(json: &str) -> Result<(), ProfileError> {
    let parsed = serde_json::from_str(json).map_err(|error| format!("expected JSON: {error}"));
    parsed
        .and_then(|value| check_profile(&value))
        .map_err(|reason| ProfileError { reason })
}

fn check_profile(profile: &Value) -> Result<(), String> {
    object("the top level", profile, &PROFILE_KEYS)?;
    one_of("defaultAction", &profile["defaultAction"], &ACTIONS)?;
    let mut rules = list("syscalls", &profile["syscalls"])?.iter().enumerate();
    rules.try_for_each(|(n, rule)| check_rule(&format!("syscalls[{n}]"), rule))
}

fn check_rule(field: &str, rule: &Value) -> Result<(), String> {
    object(field, rule, &RULE_KEYS)?;
    let names = list(&format!("{field}.names"), &rule["names"])?;
    let has_name = rule["name"].as_str().is_some_and(|name| !name.is_empty());
    if has_name != names.is_empty() || !names.iter().all(Value::is_string) {
        return Err(format!(
            "{field}: expected either name or names, with names of system calls"
        ));
    }
    one_of(&format!("{field}.action"), &rule["action"], &ACTIONS)?;
    for (n, argument) in list(&format!("{field}.args"), &rule["args"])?.iter().enumerate() {
        object(&format!("{field}.args[{n}]"), argument, &ARGUMENT_KEYS)?;
        one_of(&format!("{field}.args[{n}].op"), &argument["op"], &OPERATORS)?;
    }
    for key in ["includes", "excludes"] {
        if !rule[key].is_null() {
            object(&format!("{field}.{key}"), &rule[key], &CONDITION_KEYS)?;
        }
    }
    Ok(())
}

/// Rejects unknown keys, because a misspelt condition would silently allow more.
fn object(field: &str, value: &Value, keys: &[&str]) -> Result<(), String> {
    let found = value.as_object().map(Map::keys);
    let mut found = found.ok_or_else(|| format!("{field}: expected an object"))?;
    match found.find(|key| !keys.contains(&key.as_str())) {
        Some(key) => Err(format!(
            "{field}: expected the keys {}, found \"{key:.64}\"",
            keys.join(", ")
        )),
        None => Ok(()),
    }
}

fn list<'a>(field: &str, value: &'a Value) -> Result<&'a [Value], String> {
    match value {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(format!("{field}: expected a list")),
    }
}

fn one_of(field: &str, value: &Value, allowed: &[&str]) -> Result<(), String> {
    if value.as_str().is_some_and(|word| allowed.contains(&word)) {
        return Ok(());
    }
    let found = value.to_string();
    Err(format!(
        "{field}: expected one of {}, found {found:.64}",
        allowed.join(", ")
    ))
}

/// Removes the white space outside the strings of valid JSON. The order of keys stays, as with Docker's client.
fn compact(json: &str) -> String {
    let mut in_string = false;
    let mut escaped = false;
    let mut text = json.to_owned();
    text.retain(|c| {
        if c == '"' && !escaped {
            in_string = !in_string;
        }
        escaped = c == '\\' && !escaped;
        in_string || !c.is_ascii_whitespace()
    });
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_rule(rule: &str) -> String {
        format!(r#"{{"defaultAction":"SCMP_ACT_ALLOW","syscalls":[{rule}]}}"#)
    }

    #[test]
    fn white_space_is_removed_outside_strings() {
        let spaced = with_rule(r#" { "name": "mkdir", "action": "SCMP_ACT_LOG", "comment": "a \" b \\" } "#);
        let expect = with_rule(r#"{"name":"mkdir","action":"SCMP_ACT_LOG","comment":"a \" b \\"}"#);
        let padded = spaced + &"\n".repeat(MAX_PROFILE_BYTES);
        assert_eq!(Seccomp::from_json(&padded), Ok(Seccomp::Profile(expect)));
    }

    #[test]
    fn errors_name_the_invalid_field() {
        let rule = |more: &str| {
            with_rule(&format!(
                r#"{{"names":["mkdir"],"action":"SCMP_ACT_LOG",{more}}}"#
            ))
        };
        for (json, expect) in [
            (String::new(), "expected JSON"),
            ("[]".to_owned(), "the top level: expected an object"),
            ("{}".to_owned(), "defaultAction: expected one of"),
            (
                r#"{"defaultAction":"SCMP_ACT_NOTIFY"}"#.to_owned(),
                "found \"SCMP_ACT_NOTIFY\"",
            ),
            (
                with_rule(r#"{"action":"SCMP_ACT_LOG"}"#),
                "syscalls[0]: expected either name or names",
            ),
            (
                with_rule(r#"{"name":"mkdir","action":"deny"}"#),
                "syscalls[0].action",
            ),
            (rule(r#""name":"rmdir""#), "either name or names"),
            (rule(r#""arg":[]"#), "found \"arg\""),
            (rule(r#""args":7"#), "args: expected a list"),
            (rule(r#""args":[{"index":0,"value":1,"op":"=="}]"#), "args[0].op"),
            (rule(r#""includes":{"cap":[]}"#), "syscalls[0].includes"),
            (
                rule(&format!(r#""comment":"{}""#, "x".repeat(MAX_PROFILE_BYTES))),
                "at most 64 KiB",
            ),
        ] {
            for error in [Seccomp::from_json(&json).unwrap_err(), check(&json).unwrap_err()] {
                assert!(error.to_string().contains(expect), "{json:.200}: {error}");
            }
        }
    }
}
