//! Parses the short volume syntax, `[SOURCE:]TARGET[:OPTION,…]`.
//!
//! The caller decides whether the source is a host path or a volume name, and resolves it.

use crate::model::Propagation;

/// The colon-separated fields of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeFields<'a> {
    /// A host path or a volume name; `None` for an anonymous volume.
    pub source: Option<&'a str>,
    pub target: &'a str,
    /// The input of [`VolumeOptions::parse`].
    pub options: &'a str,
}

impl<'a> VolumeFields<'a> {
    /// Splits `text`. Returns `None` if the source is empty or there are more than three fields.
    pub fn split(text: &'a str) -> Option<Self> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => (None, target, ""),
            [source, target] => (Some(source), target, ""),
            [source, target, options] => (Some(source), target, options),
            _ => return None,
        };
        (source != Some("")).then_some(Self {
            source,
            target,
            options,
        })
    }
}

/// The options of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeOptions<'a> {
    pub read_only: bool,
    pub no_copy: bool,
    /// The propagation modes in the order given. If they conflict, the caller chooses one.
    pub propagation: Vec<Propagation>,
    /// Options that the caller must reject or report.
    pub unknown: Vec<&'a str>,
}

impl<'a> VolumeOptions<'a> {
    /// Parses comma-separated options.
    pub fn parse(text: &'a str) -> Self {
        let mut options = Self::default();
        for option in text.split(',') {
            match option {
                "ro" => options.read_only = true,
                "nocopy" => options.no_copy = true,
                // Defaults.
                "" | "rw" | "bind" | "rbind" | "volume" => {}
                // Consistency modes only apply on macOS.
                "cached" | "consistent" | "delegated" => {}
                // SELinux relabelling is unnecessary, because containers have no label.
                "z" | "Z" => {}
                _ => match Propagation::from_name(option) {
                    Some(propagation) => options.propagation.push(propagation),
                    None => options.unknown.push(option),
                },
            }
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, sample::select};

    proptest! {
        #[test]
        fn fields_join_to_the_input(text in "[a/ä,:]{0,12}") {
            if let Some(fields) = VolumeFields::split(&text) {
                let parts: Vec<_> = fields.source.into_iter().chain([fields.target, fields.options]).collect();
                let joined = parts.join(":");
                prop_assert!(joined == text || joined.strip_suffix(':') == Some(text.as_str()));
            } else {
                prop_assert!(text.starts_with(':') || text.matches(':').count() > 2);
            }
        }

        #[test]
        fn unknown_options_do_not_hide_known_ones(odd in "x[^,]{0,5}", (name, mode) in select(Propagation::NAMES.to_vec())) {
            let text = format!("z,{odd},{name},,ro");
            let expected = VolumeOptions { read_only: true, no_copy: false, propagation: vec![mode], unknown: vec![&odd] };
            prop_assert_eq!(VolumeOptions::parse(&text), expected);
        }
    }
}
