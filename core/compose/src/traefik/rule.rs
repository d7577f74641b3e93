//! Parses the rules of Traefik's routers, as far as routes can express them.

use shoal_core::model::ANY_HOST;

/// The limits of nested parentheses, and of the routes that one rule yields.
const MAX_DEPTH: usize = 16;
const MAX_ALTERNATIVES: usize = 256;

#[derive(Clone, Copy)]
struct Alternative<'a> {
    host: Option<&'a str>,
    path: Option<(&'a str, bool)>,
}

/// A set of requests that one route can match.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pattern {
    /// [`ANY_HOST`] if the rule names none.
    pub(super) host: String,
    /// A prefix of characters, unless it is exact.
    pub(super) path: String,
    pub(super) is_exact: bool,
}

impl Pattern {
    /// Returns whether all paths of `other` match.
    pub(super) fn covers(&self, other: &Self) -> bool {
        if self.is_exact {
            other.is_exact && other.path == self.path
        } else {
            other.path.starts_with(&self.path)
        }
    }
}

/// The rest of the rule.
struct Parser<'a>(&'a str);

type Parsed<'a> = Result<Vec<Alternative<'a>>, String>;

/// Returns the patterns that a rule matches.
pub(super) fn parse(rule: &str) -> Result<Vec<Pattern>, String> {
    let mut parser = Parser(rule);
    let alternatives = parser.any_of(0)?;
    if !parser.0.trim().is_empty() {
        return Err(parser.expected("&& or ||"));
    }
    let pairs = alternatives.into_iter().map(|it| {
        let (path, is_exact) = it.path.unwrap_or(("/", false));
        // Traefik takes these literally, and a route would match more.
        if !path.starts_with('/') || path.contains('*') || it.host.is_some_and(|host| host.contains('*')) {
            return Err("expected a host and a path without `*`, and a slash before the path".to_owned());
        }
        Ok(Pattern {
            host: it
                .host
                .unwrap_or(ANY_HOST)
                .trim_end_matches('.')
                .to_ascii_lowercase(),
            path: path.to_owned(),
            is_exact,
        })
    });
    pairs.collect()
}

impl<'a> Parser<'a> {
    fn any_of(&mut self, depth: usize) -> Parsed<'a> {
        let mut all = self.all_of(depth)?;
        while self.take("||") {
            all.extend(self.all_of(depth)?);
            check_count(all.len())?;
        }
        Ok(all)
    }

    fn all_of(&mut self, depth: usize) -> Parsed<'a> {
        let mut all = self.term(depth)?;
        while self.take("&&") {
            let others = self.term(depth)?;
            check_count(all.len() * others.len())?;
            let pairs = all
                .iter()
                .flat_map(|one| others.iter().map(|other| one.and(*other)));
            all = pairs
                .collect::<Option<_>>()
                .ok_or("a route has only one Host and one path")?;
        }
        Ok(all)
    }

    fn term(&mut self, depth: usize) -> Parsed<'a> {
        let all = if depth < MAX_DEPTH && self.take("(") {
            self.any_of(depth + 1)?
        } else if self.take("Host(") {
            self.arguments(|host| Alternative {
                host: Some(host),
                path: None,
            })?
        } else if self.take("PathPrefix(") {
            self.arguments(|path| Alternative {
                host: None,
                path: Some((path, false)),
            })?
        } else if self.take("Path(") {
            self.arguments(|path| Alternative {
                host: None,
                path: Some((path, true)),
            })?
        } else {
            return Err(self.expected("the matcher Host, Path or PathPrefix"));
        };
        if self.take(")") {
            Ok(all)
        } else {
            Err(self.expected(")"))
        }
    }

    fn arguments(&mut self, make: fn(&'a str) -> Alternative<'a>) -> Parsed<'a> {
        let mut all = Vec::new();
        while all.is_empty() || self.take(",") {
            let quote = ["`", "\""].into_iter().find(|quote| self.take(quote));
            let (value, rest) = quote
                .and_then(|quote| self.0.split_once(quote))
                .ok_or_else(|| self.expected("a quoted value"))?;
            self.0 = rest;
            all.push(make(value));
            check_count(all.len())?;
        }
        Ok(all)
    }

    fn take(&mut self, token: &str) -> bool {
        self.0
            .trim_start()
            .strip_prefix(token)
            .map(|rest| self.0 = rest)
            .is_some()
    }

    fn expected(&self, what: &str) -> String {
        format!("expected {what}, found {:?}", format!("{:.40}", self.0.trim()))
    }
}

impl Alternative<'_> {
    fn and(self, other: Self) -> Option<Self> {
        let overlaps = self.host.and(other.host).is_some() || self.path.and(other.path).is_some();
        (!overlaps).then_some(Self {
            host: self.host.or(other.host),
            path: self.path.or(other.path),
        })
    }
}

fn check_count(count: usize) -> Result<(), String> {
    match count {
        ..=MAX_ALTERNATIVES => Ok(()),
        _ => Err(format!("expected at most {MAX_ALTERNATIVES} alternatives")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn and_binds_more_tightly_than_or() {
        let routes = parse("Host(`A`) || (Host(`b`, \"c\")) && PathPrefix(`/x/`)").unwrap();
        assert_eq!(
            Vec::from_iter(routes.iter().map(|it| format!("{}{}", it.host, it.path))),
            ["a/", "b/x/", "c/x/"]
        );
        for rule in [
            "Host(`a`) && !PathPrefix(`/x`)",
            "Host(`a`) && Host(`b`)",
            "Host(`*`)",
            &"(".repeat(100_000),
        ] {
            assert!(parse(rule).is_err(), "{rule}");
        }
    }

    proptest::proptest! {
        #[test]
        fn a_restriction_is_never_ignored(rule in r"(Host\(`a`\)|PathPrefix\(`/ä`\)|ClientIP\(`1`\)|&&|\|\||[()!`, ]){0,9}") {
            assert!(parse(&rule).is_err() || !(rule.contains("ClientIP") || rule.contains('!')));
        }
    }
}
