//! Validates a user's name and rights.

use crate::{
    model::{UserRights, UserRole},
    request::rejection::{Rejection, RejectionCode},
};

/// Maximum number of a user's patterns, port ranges and shared objects together. Every call examines them.
const MAX_GRANTS: usize = 256;

pub(crate) fn check(name: &str, rights: &UserRights) -> Result<(), Rejection> {
    let UserRights {
        role,
        stacks,
        hosts,
        ports,
        shared,
    } = rights;
    let for_operators = hosts.len() + ports.len() + shared.len();
    let count = stacks.len() + for_operators;
    expect(
        count <= MAX_GRANTS,
        "rights",
        &format!("at most {MAX_GRANTS} grants"),
        &count.to_string(),
    )?;
    let is_name = is_word(name, 64, "-_.@") && !name.starts_with('-');
    expect(
        is_name,
        "name",
        "1 to 64 letters, digits and -_.@, without a leading -",
        name,
    )?;
    let conflict = match role {
        UserRole::Admin if count > 0 => {
            "an administrator cannot be limited to stacks, hosts, ports or shared objects"
        }
        UserRole::Viewer if for_operators > 0 => "hosts, ports and shared objects apply only to operators",
        UserRole::Viewer | UserRole::Operator if stacks.is_empty() => {
            "a viewer or operator needs at least one stack; '*' matches all"
        }
        _ => "",
    };
    if !conflict.is_empty() {
        return Err(Rejection::new(RejectionCode::Invalid, conflict).with_field("role"));
    }
    let is_pattern = |text: &str| is_word(text, 253, "-_.*") && text.matches('*').count() <= 1;
    for stack in stacks {
        expect(
            is_pattern(stack),
            "stacks",
            "a stack's name with at most one *",
            stack,
        )?;
    }
    for host in hosts {
        expect(
            is_pattern(host) && *host == host.to_lowercase(),
            "hosts",
            "a lower-case host name with at most one *",
            host,
        )?;
    }
    for port in ports {
        expect(
            (1..=port.last).contains(&port.first),
            "ports",
            "an ascending range within 1-65535",
            &port.to_string(),
        )?;
    }
    shared.iter().try_for_each(|it| {
        expect(
            is_word(&it.name, 255, "-_.*"),
            "shared",
            "an object's name",
            &it.name,
        )
    })
}

fn is_word(text: &str, max_length: usize, symbols: &str) -> bool {
    (1..=max_length).contains(&text.len())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
}

fn expect(is_valid: bool, field: &str, expected: &str, found: &str) -> Result<(), Rejection> {
    if is_valid {
        return Ok(());
    }
    let found: String = found.chars().take(80).collect();
    Err(Rejection::new(
        RejectionCode::Invalid,
        format!("expected {expected}, found {found:?}"),
    )
    .with_field(field))
}
