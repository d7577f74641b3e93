//! The patterns of the paths that a backup leaves out: the syntax of `.gitignore`, without `!`, `[…]` and `\`.

use regex::RegexSet;

/// The patterns are stored in each policy, and matched against every path of a volume.
const MAX_PATTERNS: usize = 64;
const MAX_PATTERN_BYTES: usize = 256;

/// Parsed patterns. The default excludes nothing.
#[derive(Clone, Debug, Default)]
pub struct Excludes(Option<RegexSet>);

impl Excludes {
    pub fn parse(patterns: &[String]) -> Result<Self, String> {
        match patterns.len() {
            0 => Ok(Self::default()),
            count if count > MAX_PATTERNS => {
                Err(format!("expected at most {MAX_PATTERNS} patterns, found {count}"))
            }
            _ => {
                let expressions: Result<Vec<_>, _> =
                    patterns.iter().map(|pattern| to_regex(pattern)).collect();
                let set = RegexSet::new(expressions?)
                    .map_err(|error| format!("expected simpler patterns: {error}"))?;
                Ok(Self(Some(set)))
            }
        }
    }

    /// Returns whether a path relative to the volume's top is excluded. The caller skips a directory's content too.
    pub fn matches(&self, path: &str, is_directory: bool) -> bool {
        let kind = if is_directory { "/" } else { "" };
        self.0
            .as_ref()
            .is_some_and(|set| set.is_match(&format!("/{path}{kind}")))
    }
}

/// Translates a pattern to match paths that start with a slash, and end with one if they are directories.
fn to_regex(pattern: &str) -> Result<String, String> {
    let expected = |what: &str| Err(format!("expected {what}, found {pattern:.64?}"));
    let path = pattern.strip_suffix('/').unwrap_or(pattern);
    let relative = path.strip_prefix("./").or(path.strip_prefix('/'));
    let names: Vec<&str> = relative.unwrap_or(path).split('/').collect();
    if pattern.len() > MAX_PATTERN_BYTES || pattern.contains(char::is_control) {
        return expected("a pattern of one line and at most 256 bytes");
    }
    if pattern.starts_with('!') || pattern.contains(['[', '\\']) {
        return expected("a pattern with no special characters but *, ** and ?");
    }
    if names.iter().any(|name| matches!(*name, "" | "." | "..")) {
        return expected("a path within the volume, such as /cache or *.tmp");
    }
    if names.iter().all(|name| name.trim_matches('*').is_empty()) {
        return expected("a pattern that does not match every name");
    }
    let mut expression = String::from(if path.contains('/') { "^" } else { "" });
    for (index, name) in names.iter().enumerate() {
        expression += &match *name {
            "**" if index + 1 < names.len() => "(?:/[^/]+)*".to_owned(),
            "**" => "(?:/[^/]+)+".to_owned(),
            _ if name.trim_matches('*').is_empty() => "/[^/]+".to_owned(),
            _ => format!(
                "/{}",
                regex::escape(name).replace(r"\*", "[^/]*").replace(r"\?", "[^/]")
            ),
        };
    }
    Ok(expression + if path == pattern { "/?$" } else { "/$" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_gitignore() {
        for (pattern, excluded, kept) in [
            ("cache", "cache cache/ a/cache/", "caches mycache"),
            ("/cache", "cache/", "a/cache/"),
            ("./cache", "cache/", "a/cache/"),
            ("cache/", "cache/ a/cache/", "cache"),
            ("cache/*", "cache/a cache/b/", "cache/ a/cache/b"),
            ("cache/**", "cache/a cache/a/b", "cache/"),
            ("*.tmp", ".tmp a/b.tmp", "atmp a.tmp2"),
            ("a/**/?+", "a/é+ a/b/c/d+", "b/a/c+ a/cc"),
        ] {
            let excludes = Excludes::parse(&[pattern.to_owned()]).unwrap();
            let matches = |path: &str| excludes.matches(path.trim_end_matches('/'), path.ends_with('/'));
            assert!(excluded.split(' ').all(matches), "{pattern}");
            assert!(!kept.split(' ').any(matches), "{pattern}");
        }
    }

    #[test]
    fn unsupported_and_all_matching_patterns_are_rejected() {
        for pattern in [
            "", "/", ".", "*", "./*", "**/*", "../a", "a//b", "!a", "[ab]", "a\\*", "a\nb",
        ] {
            assert!(Excludes::parse(&[pattern.to_owned()]).is_err(), "{pattern}");
        }
    }
}
