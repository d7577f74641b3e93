//! Substitutes environment variables in an instruction: `$NAME`, `${NAME}`, `${NAME:-default}` and
//! `${NAME:+alternative}`.
//!
//! Values are escaped, so that splitting the result into words does not interpret them.

/// Returns `text` with the variables of `env` substituted, except in single quotes or after a backslash.
pub(super) fn substitute(text: &str, env: &[String]) -> Result<String, String> {
    let mut out = String::new();
    let mut rest = text;
    let mut quote = None;
    while let Some(next) = rest.chars().next() {
        rest = &rest[next.len_utf8()..];
        if next == '$'
            && quote != Some('\'')
            && let Some((value, after)) = reference(rest, env)?
        {
            out.extend(value.chars().flat_map(|char| ['\\', char]));
            rest = after;
            continue;
        }
        out.push(next);
        match (quote, next) {
            (None, '"' | '\'') => quote = Some(next),
            (Some(open), _) if open == next => quote = None,
            (None | Some('"'), '\\') => {
                let mut chars = rest.chars();
                out.extend(chars.next());
                rest = chars.as_str();
            }
            _ => {}
        }
    }
    Ok(out)
}

/// Reads the reference that follows a `$`. Returns its value and the remaining text, or `None` if the `$`
/// stands for itself.
fn reference<'a>(text: &'a str, env: &'a [String]) -> Result<Option<(&'a str, &'a str)>, String> {
    let lookup = |name: &str| {
        let mut values = env
            .iter()
            .filter_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
        values.next().unwrap_or_default()
    };
    let Some(braced) = text.strip_prefix('{') else {
        let (name, after) = split_name(text);
        return Ok((!name.is_empty()).then(|| (lookup(name), after)));
    };
    let (inner, after) = braced.split_once('}').ok_or("a `${` is not closed")?;
    let (name, modifier) = split_name(inner);
    let value = match (lookup(name), modifier.split_at_checked(2)) {
        (value, _) if modifier.is_empty() => value,
        ("", Some((":-", default))) => default,
        (value, Some((":-", _))) | (value @ "", Some((":+", _))) => value,
        (_, Some((":+", alternative))) => alternative,
        _ => {
            return Err(format!(
                "expected `:-` or `:+` after a variable, found {modifier:?}"
            ));
        }
    };
    Ok(Some((value, after)))
}

fn split_name(text: &str) -> (&str, &str) {
    let end = text.find(|char: char| !char.is_ascii_alphanumeric() && char != '_');
    text.split_at(end.unwrap_or(text.len()))
}

#[cfg(test)]
mod tests {
    use crate::image::{ImageConfig, apply_changes};
    use proptest::prelude::*;

    fn label(value_of_a: &str, text: &str) -> Option<String> {
        let mut config = ImageConfig {
            env: vec![format!("A={value_of_a}")],
            ..ImageConfig::default()
        };
        apply_changes(&mut config, &[format!("LABEL k={text}")]).ok()?;
        config.labels.remove("k")
    }

    #[test]
    fn substitutes_variables_outside_single_quotes() {
        for (text, expected) in [
            ("/bin:$A", Some("/bin:x y")),
            ("\"${A}z\"$B", Some("x yz")),
            ("'$A'\\$A$", Some("$A$A$")),
            ("${B:-d}${A:+e}${B:+f}${A:-g}", Some("dex y")),
            ("${A", None),
            ("${A%x}", None),
        ] {
            assert_eq!(label("x y", text).as_deref(), expected, "{text}");
        }
    }

    proptest! {
        #[test]
        fn a_value_is_never_interpreted(value in "[ -~é]{0,12}") {
            prop_assert_eq!(label(&value, "$A"), Some(value.clone()));
            prop_assert_eq!(label(&value, "\"${A}\""), Some(value));
        }
    }
}
