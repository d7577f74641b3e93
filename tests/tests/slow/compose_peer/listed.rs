//! Recognises the differences that `docs/from-compose.md` lists. The two sides diverge with most, which ends the seed.

use super::side::Outcome;
use std::collections::BTreeSet;

/// Returns the difference that explains the outcomes of a command, if there is one.
pub(super) fn in_outcomes(command: &str, docker: &Outcome, shoal: &Outcome) -> Option<&'static str> {
    let starts = command.contains(" start ") || command.contains(" restart ");
    let has_nothing = docker.code == 0 && shoal.text.contains("there is no container to start");
    let is_passed_over = shoal.text.is_empty() && docker.text.contains("Restarting");
    let is_lost_network =
        |line: &str| line.contains("daemon: network ") && line.trim_end().ends_with("not found");
    if starts
        && (docker.text.contains("is missing dependency")
            || has_nothing
            || (is_passed_over && lacks_named(command, docker)))
    {
        Some("a container is missing")
    } else if command.contains(" scale ") && docker.text.contains("No such image") && shoal.code == 0 {
        Some("Shoal builds a missing image")
    } else if shoal.code == 0 && docker.text.lines().any(is_lost_network) {
        Some("Compose has removed a container's network")
    } else {
        let is_guarded =
            shoal.text.contains("must not both write") && shoal.text.contains("no longer includes");
        is_guarded.then_some("an orphan writes to the same data")
    }
}

/// Returns whether the command ends with a service's name, and Compose has restarted no container of that service.
fn lacks_named(command: &str, docker: &Outcome) -> bool {
    let last = command.rsplit(' ').next().unwrap_or_default();
    !last.is_empty() && !docker.text.contains(&format!("-{last}-"))
}

/// Removes the volumes that Compose has created for services that it has not started. Shoal has none of them yet.
pub(super) fn without_unused_volumes(theirs: &str, ours: &str, used: &mut BTreeSet<String>) -> String {
    let is_volume = |line: &&str| !line.contains(' ');
    used.retain(|volume| theirs.lines().any(|line| line == volume));
    used.extend(ours.lines().filter(is_volume).map(str::to_owned));
    let lines = theirs
        .lines()
        .filter(|line| !is_volume(line) || used.contains(*line));
    lines
        .flat_map(|line| {
            [
                line, "
",
            ]
        })
        .collect()
}

/// Returns whether Compose may have discarded anonymous volumes that Shoal keeps.
pub(super) fn may_renew_volumes(command: &str, docker: &Outcome, has_had_replicas: bool) -> bool {
    let is_named_renewal = command.contains(" -V ") && !command.trim_end().ends_with("-V");
    let discards = command.contains(" run ") || command.contains(" scale ") || is_named_renewal;
    has_had_replicas || (discards && docker.text.contains("Recreated"))
}

/// Returns whether two observations differ only in that Shoal's anonymous volumes have seen more starts.
pub(super) fn has_kept_volumes(theirs: &str, ours: &str) -> bool {
    let [theirs, ours] = [theirs, ours].map(without_anonymous_volumes);
    theirs.0 == ours.0 && theirs.1 < ours.1
}

/// Returns the sorted lines without the counts of anonymous volumes, and the sum of those.
fn without_anonymous_volumes(observation: &str) -> (Vec<Vec<&str>>, u64) {
    let count = |word: &str| {
        let number = word.strip_prefix("anonymous=").or(word.strip_prefix("image="));
        number?.parse::<u64>().ok()
    };
    let words = observation.lines().map(|line| line.split(' '));
    let mut lines =
        Vec::from_iter(words.map(|words| Vec::from_iter(words.filter(|word| count(word).is_none()))));
    lines.sort();
    (lines, observation.split_whitespace().filter_map(count).sum())
}
