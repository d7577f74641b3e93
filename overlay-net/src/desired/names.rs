//! Validated ids and names. A value of one of these types is always well formed.
//!
//! The text is reference-counted, so clones are cheap.

use std::borrow::Borrow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// An error from parsing an id or name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    /// The text is empty or too long.
    #[error("{kind} `{given}` has {length} characters, expected 1 to {max}")]
    Length {
        /// The kind of id or name.
        kind: &'static str,
        /// The input, truncated.
        given: String,
        /// The length in characters.
        length: usize,
        /// The maximum length.
        max: usize,
    },
    /// The text contains an invalid character.
    #[error("{kind} `{given}` contains the invalid character {character:?}; expected {allowed}")]
    Character {
        /// The kind of id or name.
        kind: &'static str,
        /// The input.
        given: String,
        /// The first invalid character.
        character: char,
        /// A description of the allowed characters.
        allowed: &'static str,
    },
    /// A label of a host name is empty, too long, or starts or ends with a hyphen.
    #[error(
        "the name `{given}` has the part `{label}`; each part has 1 to 63 characters and no hyphen at its ends"
    )]
    Label {
        /// The host name.
        given: String,
        /// The invalid label.
        label: String,
    },
}

macro_rules! word {
    ($(#[$doc:meta])* $name:ident, $what:literal, $check:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(try_from = "String", into = "String")]
        pub struct $name(Arc<str>);

        impl $name {
            /// Returns the text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = NameError;

            fn from_str(text: &str) -> Result<Self, NameError> {
                let check: fn(&'static str, &str) -> Result<(), NameError> = $check;
                check($what, text)?;
                Ok(Self(text.into()))
            }
        }

        impl TryFrom<String> for $name {
            type Error = NameError;

            fn try_from(text: String) -> Result<Self, NameError> {
                text.parse()
            }
        }

        impl From<$name> for String {
            fn from(word: $name) -> Self {
                word.as_str().to_owned()
            }
        }

        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, f)
            }
        }
    };
}

word!(
    /// Identifies one Shoal installation on a machine: eight hexadecimal digits, stored in its data
    /// directory.
    Tag,
    "tag",
    |what, text| {
        length(what, text, 8)?;
        characters(what, text, "lower-case hexadecimal digits", |c| c.is_ascii_digit() || ('a'..='f').contains(&c))
    }
);
word!(
    /// A network's id.
    NetworkId,
    "network id",
    |what, text| id(what, text)
);
word!(
    /// An endpoint's id.
    EndpointId,
    "endpoint id",
    |what, text| id(what, text)
);
word!(
    /// A backend group's id. It is long enough to hold two other ids.
    GroupId,
    "group id",
    |what, text| {
        length(what, text, 160)?;
        characters(what, text, ID_OR_PATH, |c| plain(c) || c == '/')
    }
);
word!(
    /// A DNS name: lower case, without a trailing dot.
    Name,
    "name",
    |what, text| host_name(what, text)
);

impl Name {
    /// Returns a bound for range queries, which sorts before every name.
    pub(super) fn lowest() -> Self {
        Self(Arc::default())
    }
}

const ID: &str = "lower-case letters, digits, hyphens";
const ID_OR_PATH: &str = "lower-case letters, digits, hyphens, slashes";

fn plain(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'
}

fn id(kind: &'static str, text: &str) -> Result<(), NameError> {
    length(kind, text, 64)?;
    characters(kind, text, ID, plain)
}

fn host_name(kind: &'static str, text: &str) -> Result<(), NameError> {
    length(kind, text, 253)?;
    let allowed = "lower-case letters, digits, hyphens, underscores, dots";
    characters(kind, text, allowed, |c| plain(c) || c == '_' || c == '.')?;
    let is_invalid =
        |label: &&str| label.is_empty() || label.len() > 63 || label.starts_with('-') || label.ends_with('-');
    match text.split('.').find(is_invalid) {
        None => Ok(()),
        Some(label) => Err(NameError::Label {
            given: text.to_owned(),
            label: label.to_owned(),
        }),
    }
}

fn length(kind: &'static str, text: &str, max: usize) -> Result<(), NameError> {
    let length = text.chars().count();
    if (1..=max).contains(&length) {
        return Ok(());
    }
    Err(NameError::Length {
        kind,
        given: text.chars().take(40).collect(),
        length,
        max,
    })
}

fn characters(
    kind: &'static str,
    text: &str,
    allowed: &'static str,
    is_allowed: fn(char) -> bool,
) -> Result<(), NameError> {
    match text.chars().find(|c| !is_allowed(*c)) {
        None => Ok(()),
        Some(character) => Err(NameError::Character {
            kind,
            given: text.to_owned(),
            character,
            allowed,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::{EndpointId, Name, Tag};

    #[test]
    fn validates_ids_and_names() {
        fn check<T: std::str::FromStr<Err = super::NameError>>(text: &str, expected_error: &str) {
            match text.parse::<T>() {
                Ok(_) => assert_eq!(expected_error, "", "{text}"),
                Err(error) => assert!(
                    !expected_error.is_empty() && error.to_string().contains(expected_error),
                    "{error}"
                ),
            }
        }
        check::<Name>("web", "");
        check::<Name>("tasks.my_web-3", "");
        check::<Name>("Web", "'W'");
        check::<Name>("a..b", "the part ``");
        check::<Name>("-a.b", "the part `-a`");
        check::<Name>(&"a".repeat(64), "1 to 63");
        check::<Name>(&"a.".repeat(127), "254 characters");
        check::<Tag>("0123abcd", "");
        check::<Tag>("0123abcg", "'g'");
        check::<EndpointId>("", "0 characters");
        check::<EndpointId>("a/b", "'/'");
    }
}
