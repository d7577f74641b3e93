//! Chains of names that may come back to themselves: services that extend each other, files that include each other.
//!
//! Every member of a circle finds it, and one of them names it.

/// Longest chain; the longest known has 4.
const MAX_CHAIN: usize = 16;

/// How a chain goes on.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Next {
    Fine,
    /// A message, unless another member of the circle gives it.
    Refused(Option<String>),
}

/// May `step` follow on `chain`?
pub(crate) fn next(chain: &[impl AsRef<str>], step: &str) -> Next {
    let Some(begin) = chain.iter().position(|name| name.as_ref() == step) else {
        return match chain.len() < MAX_CHAIN {
            true => Next::Fine,
            false => Next::Refused(Some(format!("a chain of more than {MAX_CHAIN} ends here"))),
        };
    };
    let circle: Vec<&str> = chain[begin..].iter().map(AsRef::as_ref).collect();
    let speaks = circle.iter().min() == Some(&step);
    Next::Refused(speaks.then(|| format!("a circle without an end: {}, {step}", circle.join(", "))))
}

/// Returns why `step` may not follow on `chain`, for a caller that visits each name once and so finds a circle once.
pub(crate) fn refusal(chain: &[&str], step: &str) -> Option<String> {
    match next(chain, step) {
        Next::Fine => None,
        Next::Refused(Some(message)) => Some(message),
        Next::Refused(None) => {
            let circle: Vec<&str> = chain.iter().copied().skip_while(|name| *name != step).collect();
            Some(format!("a circle without an end: {}, {step}", circle.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_names_a_circle() {
        assert_eq!(next(&["a"], "b"), Next::Fine);
        let named = Next::Refused(Some("a circle without an end: a, b, a".to_owned()));
        assert_eq!(next(&["a", "b"], "a"), named);
        assert_eq!(next(&["x", "a", "b"], "a"), named);
        assert_eq!(next(&["b", "a"], "b"), Next::Refused(None));
        let long: Vec<String> = (0..MAX_CHAIN).map(|n| n.to_string()).collect();
        assert!(matches!(next(&long, "x"), Next::Refused(Some(_))));
    }
}
