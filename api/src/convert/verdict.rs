//! The conversion of verdicts, which only managers send.

use crate::v1;
use shoal_core::report::verdict::Verdict;

impl From<Verdict> for v1::Verdict {
    fn from(verdict: Verdict) -> Self {
        Self {
            tone: verdict.tone.name().to_owned(),
            label: verdict.label.to_owned(),
            running: verdict.running,
            desired: verdict.desired,
        }
    }
}
