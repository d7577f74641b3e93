//! Checks that the network code runs no external program except `shoal-net`.
//!
//! Running `ip` or `nft` takes milliseconds and yields only textual errors. The network code uses netlink
//! instead.

use super::{Finding, Source, files::without_comments};

/// The directories that the rule applies to: the overlay and the worker.
const WITHOUT_PROGRAMS: [&str; 2] = ["overlay-net/src/", "worker/src/"];

/// The file that starts `shoal-net`.
const START: &str = "overlay-net/src/process/start.rs";

/// Patterns that start a program. A bare `Command` may be an unrelated type.
const SPAWN_PATTERNS: [&str; 6] = [
    "process::Command",
    "Command::new",
    "posix_spawn",
    "execv",
    "fork(",
    "libc::system",
];

pub(super) fn check(sources: &[Source]) -> Vec<Finding> {
    sources.iter().flat_map(check_one).collect()
}

fn check_one(source: &Source) -> Vec<Finding> {
    let ours = WITHOUT_PROGRAMS.iter().any(|dir| source.path.starts_with(dir));
    if !ours || source.path == START || is_test(&source.path) {
        return Vec::new();
    }
    let product = source.text.split("\n#[cfg(test)]\n").next();
    let code = without_comments(product.unwrap_or_default());
    let found = SPAWN_PATTERNS.iter().filter(|pattern| code.contains(**pattern));
    let finding = |pattern: &&str| Finding {
        location: source.path.clone(),
        message: format!("has {pattern}: the network runs no program but shoal-net, which {START} starts"),
        fatal: true,
    };
    found.map(finding).collect()
}

fn is_test(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_spawns_only_in_network_code() {
        let start = "fn f() { std::process::Command::new(\"nft\"); }\n";
        let tested = format!("fn g() {{}}\n\n#[cfg(test)]\nmod tests {{ {start} }}\n");
        for (path, text, expect) in [
            ("overlay-net/src/engine.rs", start, true),
            ("worker/src/network/hub.rs", start, true),
            ("worker/src/worker.rs", "use tokio::process::Command;\n", true),
            ("overlay-net/src/sys.rs", "libc::execve(a, b, c)", true),
            (START, start, false),
            ("overlay-net/src/engine.rs", "// Not by Command::new.\n", false),
            ("overlay-net/src/engine.rs", "enum Command { Apply }\n", false),
            ("overlay-net/src/engine.rs", tested.as_str(), false),
            ("overlay-net/src/plan/tests.rs", start, false),
            ("overlay-net/tests/net/world.rs", start, false),
            ("agent-runtime/src/shim.rs", start, false),
        ] {
            let source = Source {
                path: path.to_owned(),
                text: text.to_owned(),
            };
            assert_eq!(!check_one(&source).is_empty(), expect, "{path}: {text}");
        }
    }
}
