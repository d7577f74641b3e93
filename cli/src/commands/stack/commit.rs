//! Asks Git about a project: for the commit that the timeline shows, and for the evidence by which the leader recognises it.
//!
//! Without Git or a repository, the answers are empty.

use shoal_api::v1;
use shoal_core::model::MAX_ORIGIN_ITEMS;
use std::process::{Command, Stdio};

/// The number of recent commits that identify a shallow clone whose remote is unknown.
const RECENT_COMMITS: usize = 8;

/// The length of an abbreviated commit.
const COMMIT_DIGITS: usize = 12;

/// Maximum length of a part of a remote's name, which keeps the whole within the leader's limit.
const MAX_PART_CHARS: usize = 30;

/// Returns the abbreviated commit of the repository around `dir`, with `-dirty` if tracked files differ from it.
pub(super) fn of_project(dir: &str) -> String {
    git(
        dir,
        &["describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"],
    )
    .concat()
}

/// Describes the project in `dir`. On a laptop, its folder is enough.
pub(super) fn origin(dir: &str, services: Vec<String>, is_local: bool) -> v1::ProjectOrigin {
    let origin = v1::ProjectOrigin {
        folder: dir.to_owned(),
        is_local,
        services,
        ..v1::ProjectOrigin::default()
    };
    let commits = |selection: &str| {
        let lines = git(dir, &["rev-list", "--first-parent", selection, "HEAD", "--"]).into_iter();
        Vec::from_iter(
            lines
                .map(|id| String::from_iter(id.chars().take(COMMIT_DIGITS)))
                .take(MAX_ORIGIN_ITEMS),
        )
    };
    let depth = if is_local {
        Vec::new()
    } else {
        git(dir, &["rev-parse", "--is-shallow-repository"])
    };
    let Some(is_shallow) = depth.first().map(|answer| answer == "true") else {
        return origin;
    };
    let urls = git(dir, &["config", "--get-regexp", r"^remote\..*\.url$"]);
    v1::ProjectOrigin {
        // The oldest commit of a shallow clone only seems to have no parent.
        roots: if is_shallow {
            Vec::new()
        } else {
            commits("--max-parents=0")
        },
        commits: commits(&format!("--max-count={RECENT_COMMITS}")),
        remotes: urls
            .iter()
            .filter_map(|line| remote_name(line.split_once(' ')?.1))
            .take(MAX_ORIGIN_ITEMS)
            .collect(),
        ..origin
    }
}

/// Reduces a remote's URL to the part that does not depend on the protocol, the login or an alias of the host.
fn remote_name(url: &str) -> Option<String> {
    let (path, count) = match url.split_once("://") {
        Some(("file", path)) => (path, 1),
        Some((_, rest)) => (rest.split_once('/')?.1, 2),
        None => match url.split_once(':') {
            Some((host, path)) if host.len() > 1 && !host.contains('/') => (path, 2),
            _ => (url, 1),
        },
    };
    let path = path.split(['?', '#']).next()?.trim_end_matches('/');
    let parts = path.strip_suffix(".git").unwrap_or(path).rsplit(['/', '\\']);
    let mut parts = Vec::from_iter(parts.filter(|part| !matches!(*part, "" | "." | "..")).take(count));
    parts.reverse();
    let parts = parts
        .into_iter()
        .map(|part| String::from_iter(part.to_lowercase().chars().take(MAX_PART_CHARS)));
    Some(Vec::from_iter(parts).join("/")).filter(|name| !name.is_empty())
}

/// Returns the lines that a command prints, or none if it fails.
fn git(dir: &str, arguments: &[&str]) -> Vec<String> {
    let output = Command::new("git")
        // A repository's configuration can name a program that watches its files.
        .args(["-c", "core.fsmonitor=false", "--no-optional-locks", "-C", dir])
        .args(arguments)
        .stdin(Stdio::null())
        .output();
    let output = output.ok().filter(|output| output.status.success());
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_has_one_name_in_every_notation_and_no_login() {
        for (url, expected) in [
            ("git@example.com:Team/shop.git", Some("team/shop")),
            ("work:team/shop", Some("team/shop")),
            (
                "ssh://git@example.com:2222/group/team/shop.git/",
                Some("team/shop"),
            ),
            (
                "https://ci:secret@example.com/team/shop?token=secret",
                Some("team/shop"),
            ),
            ("https://ci:secret@example.com/shop.git", Some("shop")),
            ("file:///srv/git/shop.git", Some("shop")),
            ("../shop/.git", Some("shop")),
            ("/home/me/shop/.", Some("shop")),
            (r"C:\git\shop", Some("shop")),
            ("https://ci:secret@example.com", None),
        ] {
            assert_eq!(remote_name(url).as_deref(), expected, "{url}");
        }
    }
}
