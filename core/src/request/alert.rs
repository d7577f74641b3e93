//! Adds and removes receivers of alerts, and records deliveries.

use super::{
    Response,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{AlertFormat, AlertReceiver, AlertSpec, Cluster},
    request::rejection::{Rejection, RejectionCode},
    store::StoreView,
};
use std::collections::BTreeSet;

/// The limits keep the cluster object small.
const MAX_RECEIVERS: usize = 16;
const MAX_RECIPIENTS: usize = 16;
const MAX_NAME_BYTES: usize = 63;
const MAX_TEXT_BYTES: usize = 2048;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AlertChange {
    Add(AlertSpec),
    Remove,
    /// Records the result of a delivery.
    Record {
        notified: BTreeSet<String>,
        error: String,
        is_partly_delivered: bool,
    },
}

impl AlertChange {
    /// Validates a change to the receiver `name`.
    pub fn check(&self, view: &StoreView, name: &str) -> Result<(), Rejection> {
        let names = Vec::from_iter(view.cluster().into_iter().flat_map(|it| it.status.alerts.keys()));
        let exists = names.iter().any(|it| *it == name);
        let (code, message) = match self {
            Self::Remove | Self::Record { .. } if exists => return Ok(()),
            Self::Remove | Self::Record { .. } => {
                (RejectionCode::NotFound, format!("no such alert: {name:?}"))
            }
            Self::Add(_) if exists => (RejectionCode::Conflict, format!("alert {name:?} already exists")),
            Self::Add(_) if names.len() >= MAX_RECEIVERS => (
                RejectionCode::TooLarge,
                format!("a cluster has at most {MAX_RECEIVERS} alerts"),
            ),
            Self::Add(spec) => {
                return check_spec(name, spec).map_err(|it| Rejection::new(RejectionCode::Invalid, it));
            }
        };
        Err(Rejection::new(code, message))
    }
}

pub(super) fn change(tx: &mut Transaction<'_>, name: &str, change: &AlertChange) -> PlanResult<Response> {
    change.check(tx.base(), name)?;
    let cluster = tx
        .base()
        .cluster()
        .ok_or_else(|| Rejection::new(RejectionCode::NotFound, "there is no cluster"))?;
    let mut cluster = Cluster::clone(cluster);
    let old = cluster.status.alerts.remove(name);
    let new = match change.clone() {
        AlertChange::Add(spec) => Some(AlertReceiver {
            spec,
            notified: BTreeSet::new(),
            error: String::new(),
            is_partly_delivered: false,
        }),
        AlertChange::Remove => None,
        AlertChange::Record {
            notified,
            error,
            is_partly_delivered,
        } => old.map(|old| AlertReceiver {
            notified,
            error,
            is_partly_delivered,
            ..old
        }),
    };
    cluster.status.alerts.extend(new.map(|it| (name.to_owned(), it)));
    tx.put(cluster);
    Ok(Response::Done)
}

/// Validates a new receiver. No error quotes its URL.
fn check_spec(name: &str, spec: &AlertSpec) -> Result<(), String> {
    if !(1..=MAX_NAME_BYTES).contains(&name.len())
        || !name
            .chars()
            .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    {
        return Err(format!(
            "expected a name of 1 to {MAX_NAME_BYTES} letters, digits, '-', '_' and '.', found {name:.80?}"
        ));
    }
    let mut texts = spec.mail_to.iter().chain([&spec.url.0, &spec.mail_from]);
    if texts.any(|it| it.len() > MAX_TEXT_BYTES || it.contains(char::is_control)) {
        return Err(format!(
            "expected the URL and each address to be one line of at most {MAX_TEXT_BYTES} bytes"
        ));
    }
    match (
        spec.format,
        spec.url.0.split_once("://").unwrap_or_default().0,
        spec.mail_to.len(),
    ) {
        (AlertFormat::Mail, "smtp" | "smtps", 1..=MAX_RECIPIENTS) => check_login(&spec.url.0),
        (AlertFormat::Mail, ..) => Err(format!(
            "mail needs an smtp:// or smtps:// URL, and 1 to {MAX_RECIPIENTS} recipients"
        )),
        (_, "http" | "https", 0) => Ok(()),
        _ => Err("expected an http:// or https:// URL; for mail, use --mail-from and --mail-to".to_owned()),
    }
}

/// Rejects a mail server's URL whose login has a character that ends the host, so that a part of it would be taken for the host.
fn check_login(url: &str) -> Result<(), String> {
    let login = url.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    match login.and_then(|(login, _)| login.chars().find(|letter| "/?#".contains(*letter))) {
        Some(letter) => Err(format!(
            "the user or password in the URL contains '{letter}': write it as %{:X}",
            u32::from(letter)
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::check_login;

    #[test]
    fn a_password_that_would_end_the_host_is_named_as_the_cause() {
        assert_eq!(
            check_login("smtps://me@example.com:a%2Fb@mail.test/client.test"),
            Ok(())
        );
        let error = check_login("smtps://AKIA:12/secret@mail.test").unwrap_err();
        assert!(
            error.ends_with("'/': write it as %2F") && !error.contains("secret"),
            "{error}"
        );
    }
}
