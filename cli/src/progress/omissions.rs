//! Collects what a command left out of the user's request, although the services converge.
//!
//! Each omission is a warning with its remedy. With `--strict`, any omission fails the command.

use super::Progress;
use crate::{connect::Connection, failure::hinted, response::rpc_error};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::model::{PortMode, WaitCode};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Omissions(pub(crate) Vec<String>);

impl Omissions {
    pub(crate) fn push(&mut self, message: String) {
        self.0.push(message);
    }

    /// Prints the warnings. If `strict`, fails on any, with `consequence` as the hint.
    pub(crate) fn report(&self, strict: bool, consequence: &str) -> Result<()> {
        for message in &self.0 {
            crate::journal::warn(message);
        }
        let count = self.0.len();
        if !strict || count == 0 {
            return Ok(());
        }
        let noun = if count == 1 { "warning" } else { "warnings" };
        Err(hinted(
            format!("--strict: {count} {noun} about what the deploy leaves out"),
            consequence,
        ))
    }
}

/// Returns the ways in which converged services differ from the request.
pub(super) async fn of_services(connection: &Connection, progress: &Progress) -> Omissions {
    let mut omissions = Omissions::default();
    for (id, watched) in progress.services.iter().filter(|(_, watched)| !watched.removed) {
        let name = watched.name();
        if watched.superseded {
            omissions.push(format!(
                "another command changed {name} meanwhile, so it runs that revision instead; see `shoal service history {name}`"
            ));
        }
        if let Some(slot) = watched.unreached_slot() {
            omissions.push(format!(
                "{} may still run, because its node does not respond; the change applies when the node returns (see `shoal node ls`)",
                watched.slot_name(slot)
            ));
        }
        let mut ports = watched.service.iter().flat_map(|service| &service.endpoint.ports);
        if !ports.any(|port| port.mode == PortMode::Ingress) {
            continue;
        }
        let request = v1::ServiceWhyRequest {
            reference: id.clone(),
        };
        match connection.control().service_why(request).await {
            Ok(response) => {
                let reasons = response.into_inner().reasons.into_iter();
                for reason in reasons.filter(|reason| reason.code == WaitCode::PortTaken.name()) {
                    omissions.push(format!("a port of {name} is not published: {}", reason.detail));
                }
            }
            Err(status) => omissions.push(format!(
                "cannot check that all nodes publish the ports of {name}; run `shoal service why {name}`: {}",
                rpc_error(status)
            )),
        }
    }
    omissions
}
