//! `--chmod` values: an octal mode, or symbolic changes such as `+x` and `u=rwX,go=rX`.
//!
//! A symbolic change depends on each file's mode, so it is applied while copying.

use crate::error::{Problem, quote};

/// A change to a file's permission bits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModeChange {
    clauses: Vec<Clause>,
    /// The original text.
    text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Clause {
    operation: Operation,
    /// The bits that the clause may change.
    mask: u32,
    bits: u32,
    /// `X`: execute permission for directories and for files that already have any.
    execute_if_any: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Add,
    Remove,
    Set,
}

const ALL: u32 = 0o7777;

impl ModeChange {
    pub(crate) fn parse(text: &str) -> Result<Self, Problem> {
        let bad = || {
            format!(
                "--chmod is for example 755, +x or u=rwX,go=rX, found {}",
                quote(text)
            )
        };
        if text.starts_with(|first: char| first.is_ascii_digit()) {
            let bits = u32::from_str_radix(text, 8).ok().filter(|bits| *bits <= ALL);
            let whole = Clause {
                operation: Operation::Set,
                mask: ALL,
                bits: bits.ok_or_else(bad)?,
                execute_if_any: false,
            };
            return Ok(Self {
                clauses: vec![whole],
                text: text.to_owned(),
            });
        }
        let clauses = text.split(',').map(|part| parse_clause(part).ok_or_else(bad));
        Ok(Self {
            clauses: clauses.collect::<Result<_, _>>()?,
            text: text.to_owned(),
        })
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns `mode` with the change applied.
    #[must_use]
    pub fn apply(&self, mode: u32, is_directory: bool) -> u32 {
        self.clauses.iter().fold(mode & ALL, |mode, clause| {
            let mut bits = clause.bits;
            if clause.execute_if_any && (is_directory || mode & 0o111 != 0) {
                bits |= 0o111;
            }
            let bits = bits & clause.mask;
            match clause.operation {
                Operation::Add => mode | bits,
                Operation::Remove => mode & !bits,
                Operation::Set => mode & !clause.mask | bits,
            }
        })
    }
}

/// Parses one symbolic clause, such as `go-rwx`.
fn parse_clause(text: &str) -> Option<Clause> {
    let at = text.find(['+', '-', '='])?;
    let (who, rest) = text.split_at(at);
    let mut touched = 0;
    for who in who.chars() {
        touched |= match who {
            'u' => 0o4700,
            'g' => 0o2070,
            'o' => 0o1007,
            'a' => ALL,
            _ => return None,
        };
    }
    let mut clause = Clause {
        operation: match rest.as_bytes().first()? {
            b'+' => Operation::Add,
            b'-' => Operation::Remove,
            _ => Operation::Set,
        },
        mask: if touched == 0 { ALL } else { touched },
        bits: 0,
        execute_if_any: false,
    };
    for permission in rest[1..].chars() {
        match permission {
            'r' => clause.bits |= 0o444,
            'w' => clause.bits |= 0o222,
            'x' => clause.bits |= 0o111,
            's' => clause.bits |= 0o6000,
            't' => clause.bits |= 0o1000,
            'X' => clause.execute_if_any = true,
            _ => return None,
        }
    }
    Some(clause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_octal_and_symbolic_modes() {
        for (text, mode, is_directory, expect) in [
            ("755", 0o600, false, 0o755),
            ("04711", 0o600, false, 0o4711),
            ("+x", 0o644, false, 0o755),
            ("go-rwx", 0o755, false, 0o700),
            ("u=rwX,go=rX", 0o600, false, 0o644),
            ("u=rwX,go=rX", 0o700, false, 0o755),
            ("u=rwX,go=rX", 0o600, true, 0o755),
            ("u+s", 0o755, false, 0o4755),
            ("a=", 0o755, false, 0),
        ] {
            let change = ModeChange::parse(text).unwrap();
            assert_eq!(change.apply(mode, is_directory), expect, "{text}");
        }
        for bad in ["x", "+y", "q+x", "8", "77777", "u+x,", "0x1"] {
            assert!(ModeChange::parse(bad).is_err(), "{bad}");
        }
    }
}
