//! Hides private text in the problems and logs that leave the cluster.

/// What follows these is a token, or the command or output of a health check or hook.
const PRIVATE_AFTER: [&str; 3] = ["SHOAL-", "unhealthy:", "] ("];

/// Cuts a line before private text, and hides words that may hold a password, such as a URL with a user or a query.
pub fn redact(line: &str) -> String {
    let end = PRIVATE_AFTER
        .iter()
        .filter_map(|it| Some(line.find(it)? + it.len()))
        .min();
    let is_private =
        |word: &str| (word.contains("://") && word.contains(['@', '?'])) || word.contains("password=");
    let words = line[..end.unwrap_or(line.len())]
        .split(' ')
        .map(|it| if is_private(it) { "[hidden]" } else { it });
    Vec::from_iter(words).join(" ") + end.map_or("", |_| "[hidden]")
}

#[cfg(test)]
mod tests {
    use super::redact;

    #[test]
    fn tokens_passwords_and_the_output_of_containers_are_hidden() {
        for (line, expected) in [
            ("bad token SHOAL-1-abc", "bad token SHOAL-[hidden]"),
            ("pre_stop[0] (psql -p abc) exited", "pre_stop[0] ([hidden]"),
            ("unhealthy: abc", "unhealthy:[hidden]"),
            (
                "proxy http://a:b@c for http://d/e",
                "proxy [hidden] for http://d/e",
            ),
        ] {
            assert_eq!(redact(line), expected);
        }
    }
}
