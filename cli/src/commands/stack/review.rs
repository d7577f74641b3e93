//! Decides from the findings of a deploy or rollback whether it may go ahead.
//!
//! A deploy has work to do on the nodes before its request, so one that can be refused first asks for a plan. Its real request
//! then carries a gate, so that the leader also refuses any finding that has appeared since.

use crate::{failure::hinted, journal, output::one_line, progress::Omissions, response::rpc_error};
use anyhow::Result;
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode, FindingLevel},
};
use std::collections::BTreeSet;

const UNCHANGED: &str = "The stack was not changed.";

/// How a command treats a loss.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum OnLoss {
    /// Like any warning.
    #[default]
    Warn,
    Ask,
    /// The user has confirmed all losses in advance.
    Accept,
}

impl OnLoss {
    pub(super) fn on_cluster(is_dev: bool) -> Self {
        if journal::accepts_losses() {
            Self::Accept
        } else if is_dev {
            Self::Warn
        } else {
            Self::Ask
        }
    }
}

/// The findings that a command has shown.
#[derive(Debug, Default)]
pub(super) struct Review {
    pub(super) is_strict: bool,
    on_loss: OnLoss,
    shown: BTreeSet<String>,
    /// The messages of warnings and losses, which are repeated at the end of the output.
    pub(super) warnings: Vec<String>,
    losses: Vec<v1::Finding>,
}

impl Review {
    pub(super) fn new(is_strict: bool, on_loss: OnLoss) -> Self {
        Self {
            is_strict,
            on_loss,
            ..Self::default()
        }
    }

    /// Returns whether the command needs a plan before its real request.
    pub(super) fn needs_plan(&self) -> bool {
        self.is_strict || self.on_loss != OnLoss::Warn
    }

    /// Shows the parts of the project that the client leaves out.
    pub(super) fn add_omissions(&mut self, omissions: Omissions) {
        omissions
            .0
            .into_iter()
            .for_each(|message| self.show(journal::warning(message)));
    }

    /// Shows the findings of a plan. A dry run cannot see which addresses have been released, so such errors are left to
    /// the real request. So are those of images if the real request `has_logins`, which a leader of 0.4 does not use in a plan.
    pub(super) fn add_plan(
        &mut self,
        plan: Result<tonic::Response<v1::DeployStackResponse>, tonic::Status>,
        has_logins: bool,
    ) -> Result<()> {
        match plan {
            Ok(response) => self.add(response.get_ref()),
            Err(status)
                if matches!(
                    error_details(&status).code(),
                    ErrorCode::Exhausted | ErrorCode::InUse | ErrorCode::Conflict
                ) => {}
            Err(status) if has_logins && error_details(&status).code() == ErrorCode::Image => {}
            Err(status) => return Err(rpc_error(status)),
        }
        Ok(())
    }

    /// Shows those findings of a response that are new.
    pub(super) fn add(&mut self, response: &v1::DeployStackResponse) {
        for finding in response.review.iter().flat_map(|review| &review.findings) {
            self.show(finding.clone());
        }
    }

    /// Fails if `--strict` refuses a finding.
    pub(super) fn check_strict(&self) -> Result<()> {
        let accepted = if self.on_loss == OnLoss::Accept {
            self.losses.len()
        } else {
            0
        };
        match self.warnings.len() - accepted {
            _ if !self.is_strict => Ok(()),
            0 => Ok(()),
            1 => Err(hinted("--strict: 1 warning", UNCHANGED)),
            count => Err(hinted(format!("--strict: {count} warnings"), UNCHANGED)),
        }
    }

    /// Returns the gate for the real request, unless `--strict` or the user refuses the findings so far.
    pub(super) fn gate(&self) -> Result<v1::ReviewGate> {
        self.check_strict()?;
        if self.on_loss == OnLoss::Ask && !self.losses.is_empty() {
            journal::confirm_losses(&self.losses)?;
        }
        let refuses = match self.on_loss {
            _ if self.is_strict => FindingLevel::Warning,
            OnLoss::Ask => FindingLevel::Loss,
            OnLoss::Warn | OnLoss::Accept => FindingLevel::Unspecified,
        };
        Ok(v1::ReviewGate {
            refuses: refuses.into(),
            accepted: self.losses.clone(),
        })
    }

    pub(super) fn show(&mut self, finding: v1::Finding) {
        if !self.shown.insert(finding.message.clone()) {
            return;
        }
        journal::show(finding.clone());
        let mut message = one_line(&finding.message);
        match finding.level() {
            FindingLevel::Note => return,
            FindingLevel::Warning | FindingLevel::Unspecified => {}
            FindingLevel::Loss => {
                message.insert_str(0, "loss: ");
                self.losses.push(finding);
            }
        }
        self.warnings.push(message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::review::FindingCode::{DataReplaced, DataSplit, Remark};

    #[test]
    fn force_confirms_losses_but_no_other_warnings() {
        for (is_strict, on_loss, code, refuses) in [
            (false, OnLoss::Warn, DataReplaced, Some(FindingLevel::Unspecified)),
            (false, OnLoss::Ask, DataSplit, Some(FindingLevel::Loss)),
            (true, OnLoss::Warn, Remark, Some(FindingLevel::Warning)),
            (true, OnLoss::Ask, DataReplaced, None),
            (true, OnLoss::Accept, DataReplaced, Some(FindingLevel::Warning)),
            (true, OnLoss::Accept, DataSplit, None),
        ] {
            let mut review = Review::new(is_strict, on_loss);
            review.show(code.about("db", "text").into());
            assert_eq!(
                review.gate().ok().map(|gate| gate.refuses()),
                refuses,
                "{review:?}"
            );
        }
    }
}
