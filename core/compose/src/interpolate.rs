//! Variable interpolation: `$V`, `${V}`, and the nestable operators `:-`, `-`, `:?`, `?`, `:+` and `+`. `$$`
//! is a literal `$`.
//!
//! As in Compose, a dollar sign that does not start a variable is literal: `$(date)`, `$1`. Applies to all
//! values (not keys) of a Compose file, and to env files. Unset variables without a default are returned, so
//! that the caller can warn. A default value may contain braces.

mod braces;

use braces::BraceRule;

/// Maximum nesting of `${A:-${B:-…}}`.
const MAX_NESTING: usize = 16;
/// Maximum size of an expanded value. The kernel limits an argument or variable to 128 KiB anyway.
const MAX_RESULT_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Interpolated {
    pub(crate) text: String,
    /// Unset variables, which expanded to the empty string.
    pub(crate) missing: Vec<String>,
    /// The variable whose value starts `text`.
    pub(crate) leading: Option<String>,
    /// Whether `text` would differ if every brace were paired with its partner.
    pub(crate) mispaired: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InterpolateError {
    #[error("{found:?} is not a valid variable; write $$ for a dollar sign")]
    Malformed { found: String },
    #[error("variable {name} is required{}{message}", if message.is_empty() { "" } else { ": " })]
    Required { name: String, message: String },
    #[error("variables are nested deeper than {MAX_NESTING} levels")]
    TooDeep,
    #[error("the expanded value exceeds {MAX_RESULT_BYTES} bytes")]
    TooLong,
}

/// The warning for [`Interpolated::mispaired`].
pub(crate) const MISPAIRED: &str = "as in Docker Compose, `{{` or `{}` in a default value makes the variable end at \
    the wrong brace; move the default into a variable of its own, or put a space between the braces";

/// Returns a variable's value.
pub(crate) type Lookup<'a> = dyn Fn(&str) -> Option<String> + 'a;

/// Expands the variables of `text` as Compose does. If Compose cannot pair its braces, other rules apply.
pub(crate) fn interpolate(text: &str, lookup: &Lookup<'_>) -> Result<Interpolated, InterpolateError> {
    let run = |rule| {
        let mut expansion = Expansion {
            lookup,
            rule,
            result: Interpolated::default(),
        };
        expansion.expand(text, 0).map(|()| expansion.result)
    };
    let or_else = |result, rule| match result {
        Err(InterpolateError::Malformed { .. }) => run(rule),
        result => result,
    };
    match run(BraceRule::Compose) {
        Ok(mut result) if text.contains("{{") || text.contains("{}") => {
            result.mispaired = run(BraceRule::Balanced).is_ok_and(|other| other.text != result.text);
            Ok(result)
        }
        result => or_else(or_else(result, BraceRule::Balanced), BraceRule::VariablesOnly),
    }
}

struct Expansion<'a> {
    lookup: &'a Lookup<'a>,
    rule: BraceRule,
    result: Interpolated,
}

impl Expansion<'_> {
    /// Appends the expansion of `text` to the result.
    fn expand(&mut self, text: &str, nesting: usize) -> Result<(), InterpolateError> {
        if nesting > MAX_NESTING {
            return Err(InterpolateError::TooDeep);
        }
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('$') {
            self.push(before)?;
            if let Some(inner) = after.strip_prefix('{') {
                let close = self.rule.closing_brace(inner);
                let close = close.ok_or_else(|| malformed(&rest[before.len()..]))?;
                self.expand_braced(&inner[..close], nesting)?;
                rest = &inner[close + 1..];
                continue;
            }
            let name = leading_name(after);
            if name.is_empty() {
                self.push("$")?;
                rest = after.strip_prefix('$').unwrap_or(after);
            } else {
                self.push_variable(name, (self.lookup)(name))?;
                rest = &after[name.len()..];
            }
        }
        self.push(rest)
    }

    /// Expands the contents of `${…}`: a name, optionally followed by an operator and its operand.
    fn expand_braced(&mut self, inner: &str, nesting: usize) -> Result<(), InterpolateError> {
        let name = leading_name(inner);
        let tail = &inner[name.len()..];
        if name.is_empty() {
            return Err(malformed(&format!("${{{inner}}}")));
        }
        let value = (self.lookup)(name);
        if tail.is_empty() {
            return self.push_variable(name, value);
        }
        let empty_counts_as_unset = tail.starts_with(':');
        let tail = tail.strip_prefix(':').unwrap_or(tail);
        let operand = tail.get(1..).unwrap_or_default();
        let value = value.filter(|value| !(empty_counts_as_unset && value.is_empty()));
        match (tail.chars().next(), value) {
            (Some('-' | '?'), value @ Some(_)) => self.push_variable(name, value),
            (Some('-'), None) if is_password_hash(operand) => self.push(operand),
            (Some('-'), None) | (Some('+'), Some(_)) => self.expand(operand, nesting + 1),
            (Some('+'), None) => Ok(()),
            (Some('?'), None) => {
                self.result.text.clear();
                self.expand(operand, nesting + 1)?;
                Err(InterpolateError::Required {
                    name: name.to_owned(),
                    message: std::mem::take(&mut self.result.text),
                })
            }
            _ => Err(malformed(&format!("${{{inner}}}"))),
        }
    }

    fn push_variable(&mut self, name: &str, value: Option<String>) -> Result<(), InterpolateError> {
        let Some(value) = value else {
            self.result.missing.push(name.to_owned());
            return Ok(());
        };
        if self.result.text.is_empty() && !value.is_empty() {
            self.result.leading = Some(name.to_owned());
        }
        self.push(&value)
    }

    fn push(&mut self, text: &str) -> Result<(), InterpolateError> {
        if self.result.text.len() + text.len() > MAX_RESULT_BYTES {
            return Err(InterpolateError::TooLong);
        }
        self.result.text.push_str(text);
        Ok(())
    }
}

/// Prefixes of password hash methods, from crypt(5) and similar tools.
const HASH_METHODS: [&str; 13] = [
    "1", "2a", "2b", "2x", "2y", "5", "6", "7", "apr1", "argon2i", "argon2id", "gy", "y",
];

/// Returns whether `text` looks like a password hash such as `$2y$05$abc…`. As in `docker stack deploy`, such
/// a default in `${VAR:-default}` is used verbatim instead of being expanded.
fn is_password_hash(text: &str) -> bool {
    let method = text.strip_prefix('$').and_then(|rest| rest.split_once('$'));
    method.is_some_and(|(method, rest)| HASH_METHODS.contains(&method) && !rest.starts_with('{'))
}

fn malformed(found: &str) -> InterpolateError {
    InterpolateError::Malformed {
        found: found.chars().take(40).collect(),
    }
}

fn leading_name(text: &str) -> &str {
    let length = text
        .bytes()
        .enumerate()
        .find(|(index, byte)| {
            !(byte.is_ascii_alphabetic() || *byte == b'_' || *index > 0 && byte.is_ascii_digit())
        })
        .map_or(text.len(), |(index, _)| index);
    &text[..length]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expect: &str) {
        let lookup = |name: &str| match name {
            "V" => Some("v".to_owned()),
            "EMPTY" => Some(String::new()),
            "_9" => Some("nine".to_owned()),
            _ => None,
        };
        let got = match interpolate(text, &lookup) {
            Ok(result) if result.mispaired => format!("{} mispaired", result.text),
            Ok(result) if result.missing.is_empty() => result.text,
            Ok(result) => format!("{} missing {}", result.text, result.missing.join(",")),
            Err(error) => error.to_string(),
        };
        assert_eq!(got, expect, "{text}");
    }

    #[test]
    fn expands_every_form() {
        for (text, expect) in [
            ("plain", "plain"),
            ("$V", "v"),
            ("a$V-b", "av-b"),
            ("${V}x", "vx"),
            ("$_9", "nine"),
            ("$$V", "$V"),
            ("$${V}", "${V}"),
            ("$$$V", "$v"),
            ("${V:-d}", "v"),
            ("${EMPTY:-d}", "d"),
            ("${EMPTY-d}", ""),
            ("${NO-d}", "d"),
            ("${NO:-}", ""),
            ("${NO:-a:b-c}", "a:b-c"),
            ("${NO:-${V}}", "v"),
            ("${NO:-${NOT:-${V}!}}", "v!"),
            ("${NO:-$$}", "$"),
            ("${V:+r}", "r"),
            ("${V+r$V}", "rv"),
            ("${EMPTY:+r}", ""),
            ("${EMPTY+r}", "r"),
            ("${NO+r}", ""),
            ("${V:?e}", "v"),
            ("${NO}", " missing NO"),
            ("$NO and ${NOT}", " and  missing NO,NOT"),
            ("${NO:?set it}", "variable NO is required: set it"),
            ("${EMPTY:?}", "variable EMPTY is required"),
            ("${EMPTY?x}", ""),
            ("ä${V}ö", "ävö"),
            ("$", "$"),
            ("a$ $1 $(date) $-", "a$ $1 $(date) $-"),
            ("${NO:-$2y$05$abc}", "$2y$05$abc"),
            ("${NO-$apr1$V$x}", "$apr1$V$x"),
            ("${NO:-$V$NOT}", "v missing NOT"),
            ("${V:-$2y$05$abc}", "v"),
            ("${", "\"${\" is not a valid variable; write $$ for a dollar sign"),
            (
                "${}",
                "\"${}\" is not a valid variable; write $$ for a dollar sign",
            ),
            (
                "${V",
                "\"${V\" is not a valid variable; write $$ for a dollar sign",
            ),
            (
                "${V/x/y}",
                "\"${V/x/y}\" is not a valid variable; write $$ for a dollar sign",
            ),
            (
                "${V:ä}",
                "\"${V:ä}\" is not a valid variable; write $$ for a dollar sign",
            ),
        ] {
            check(text, expect);
        }
    }

    #[test]
    fn default_values_contain_braces() {
        for (text, expect) in [
            ("${V:-http://h/e/{id}}", "v"),
            ("${NO:-http://h/e/{id}}/$V", "http://h/e/{id}/v"),
            (r#"${V:-{"a":{"b":[]}}}!"#, "v!"),
            ("${NO:+{a}}${V:?{a}}", "v"),
            ("${NO:-${V:-{a}}}", "v"),
            ("${V:-{}}", "v"),
            ("{${V:-a}}", "{v}"),
            ("${NO:-a{b}", "a{b"),
            ("${NO:-{{.Node.ID}}}", "{{.Node.ID}}"),
            ("${V:-{{.Node.ID}}}", "v} mispaired"),
            ("${V:-{}} ${V}", "v mispaired"),
            // Compose rejects these.
            ("${NO:-{}} ${V}", "{} v"),
            ("${V:-{a\n}}", "v"),
            ("${NO:-a{b}-${V}", "a{b-v"),
        ] {
            check(text, expect);
        }
    }

    #[test]
    fn limits_nesting_and_size() {
        let deep = format!("{}x{}", "${NO:-".repeat(40), "}".repeat(40));
        check(&deep, "variables are nested deeper than 16 levels");
        let long = "x".repeat(MAX_RESULT_BYTES);
        let lookup = |_: &str| Some(long.clone());
        assert_eq!(interpolate("$A$A", &lookup), Err(InterpolateError::TooLong));
    }
}
