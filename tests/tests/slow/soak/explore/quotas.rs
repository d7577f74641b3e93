//! The step that tests a stack's quota.

use super::{operator::Operator, project::STACK, steps::Role, testbed::Outcome};
use anyhow::{Result, ensure};

impl Operator<'_> {
    /// Checks that a full quota refuses the operator another replica. The checks after the step find any task that the
    /// quota has stopped or added.
    pub(super) fn exceed_quota(&self, role: Role, service: &str) -> Result<Outcome> {
        let outcome = self
            .testbed
            .run(role, &format!("stack quota set {STACK} --replicas 1"))?;
        if !outcome.has_succeeded {
            return Ok(outcome);
        }
        let service = self.model.expected.service(service)?;
        let line = format!("service scale {}={}", service.full_name(), service.replicas + 2);
        let scaled = self.testbed.run(Role::Operator, &line)?;
        ensure!(
            !scaled.has_succeeded && scaled.stderr.contains("1 allowed"),
            "expected a refusal by the quota: {scaled}"
        );
        let removed = self.testbed.run(role, &format!("stack quota rm {STACK}"))?;
        ensure!(removed.has_succeeded, "{removed}");
        Ok(outcome)
    }
}
