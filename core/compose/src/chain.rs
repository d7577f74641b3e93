//! Detects cycles and overlong chains of references, such as `extends` and `include`.
//!
//! A cycle is found once from each of its members. Only the member with the smallest name reports it.

/// Maximum chain length. The longest seen in practice is 4.
const MAX_CHAIN_LENGTH: usize = 16;

/// The result of checking the next step of a chain.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum StepCheck {
    Allowed,
    /// An error message, or `None` if another member of the cycle reports it.
    Rejected(Option<String>),
}

/// Checks whether `step` may be appended to `chain`.
pub(crate) fn check_step(chain: &[impl AsRef<str>], step: &str) -> StepCheck {
    let Some(begin) = chain.iter().position(|name| name.as_ref() == step) else {
        return if chain.len() < MAX_CHAIN_LENGTH {
            StepCheck::Allowed
        } else {
            StepCheck::Rejected(Some(format!(
                "the chain of references is longer than {MAX_CHAIN_LENGTH}"
            )))
        };
    };
    let cycle: Vec<&str> = chain[begin..].iter().map(AsRef::as_ref).collect();
    let is_reporter = cycle.iter().min() == Some(&step);
    StepCheck::Rejected(is_reporter.then(|| format!("circular reference: {}, {step}", cycle.join(", "))))
}

/// Like [`check_step`], but always returns the error message. For callers that visit each name once, and so
/// find each cycle once.
pub(crate) fn step_error(chain: &[&str], step: &str) -> Option<String> {
    match check_step(chain, step) {
        StepCheck::Allowed => None,
        StepCheck::Rejected(Some(message)) => Some(message),
        StepCheck::Rejected(None) => {
            let cycle: Vec<&str> = chain.iter().copied().skip_while(|name| *name != step).collect();
            Some(format!("circular reference: {}, {step}", cycle.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_member_reports_a_cycle() {
        assert_eq!(check_step(&["a"], "b"), StepCheck::Allowed);
        let named = StepCheck::Rejected(Some("circular reference: a, b, a".to_owned()));
        assert_eq!(check_step(&["a", "b"], "a"), named);
        assert_eq!(check_step(&["x", "a", "b"], "a"), named);
        assert_eq!(check_step(&["b", "a"], "b"), StepCheck::Rejected(None));
        let long: Vec<String> = (0..MAX_CHAIN_LENGTH).map(|n| n.to_string()).collect();
        assert!(matches!(check_step(&long, "x"), StepCheck::Rejected(Some(_))));
    }
}
