//! Interprets a request's path, so that no spelling of it reaches a task through the wrong route.

use crate::{
    body::Refusal,
    table::{Route, Site},
};
use http::StatusCode;
use percent_encoding::percent_decode_str;
use shoal_core::model::{HttpRoute, PathMatch};
use std::{borrow::Cow, sync::Arc};

/// Resolves the segments `.` and `..`, even if they are percent-encoded. Everything else keeps its spelling.
pub(crate) fn resolve_dots(path: &str) -> Cow<'_, str> {
    if !path.split('/').any(|segment| dots(segment) > 0) {
        return path.into();
    }
    let mut segments = Vec::new();
    let mut last = 0;
    for segment in path.split('/').skip(1) {
        last = dots(segment);
        match last {
            0 => segments.push(segment),
            1 => {}
            _ => drop(segments.pop()),
        }
    }
    segments.extend((last > 0).then_some(""));
    format!("/{}", segments.join("/")).into()
}

/// Returns the route for a path without dot segments.
///
/// Some servers decode `%2F`, split at backslashes, drop `;parameters` and empty segments, or ignore case or a final slash. The
/// request is refused if it would leave its route, or enter a restricted one, when read in that way.
pub(crate) fn select<'a>(site: &'a Site, path: &str) -> Result<&'a Arc<Route>, Refusal> {
    let route = site
        .route(path)
        .ok_or(Refusal(StatusCode::NOT_FOUND, "no route matches this path"))?;
    if site.has_paths() {
        let decoded = percent_decode_str(path).decode_utf8_lossy();
        let segments = decoded
            .split(['/', '\\'])
            .filter_map(|segment| segment.split(';').next());
        let is_empty = |segment: &&str| matches!(*segment, "" | ".");
        let slash = segments.clone().next_back().filter(is_empty).map(|_| "");
        let segments: Vec<_> = segments.filter(|it| !is_empty(it)).chain(slash).collect();
        let lenient = format!("/{}", segments.join("/"));
        if segments.contains(&"..") || site.routes_before(route).any(|it| claims(it, &lenient)) {
            return Err(Refusal(StatusCode::BAD_REQUEST, "the path is ambiguous"));
        }
    }
    Ok(route)
}

/// Returns whether no other route may serve a request that a lenient server reads as `path`.
fn claims(route: &HttpRoute, path: &str) -> bool {
    match path.split_at_checked(route.path.len()) {
        Some((start, rest)) if route.is_restricted() && start.eq_ignore_ascii_case(&route.path) => {
            rest == "/" || route.covers(&[&route.path, rest].concat())
        }
        // Traefik, whose rules become such routes, matches the decoded path.
        _ => route.options.matching != PathMatch::Segments && route.covers(path),
    }
}

/// Returns 1 for `.`, 2 for `..`, and otherwise 0.
fn dots(segment: &str) -> usize {
    let is_dots = |count: &usize| percent_decode_str(segment).eq(std::iter::repeat_n(b'.', *count));
    (1..=2).find(is_dots).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dot_segments_change() {
        for (path, resolved) in [
            ("/a/b/../c", "/a/c"),
            ("/a/%2E%2e/../../b/.", "/b/"),
            ("/..", "/"),
            ("//a%2Fb/.../.x", "//a%2Fb/.../.x"),
        ] {
            assert_eq!(resolve_dots(path), resolved);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_dot_segment_remains(path in "/([/.%aä]|%2e|%2F){0,16}") {
            let resolved = resolve_dots(&path).replace("%2e", ".") + "/";
            assert!(resolved.starts_with('/') && !resolved.contains("/../") && !resolved.contains("/./"));
        }
    }
}
