//! Recognises the differences that `docs/projects.md` lists. The two sides diverge there, so a seed ends with one.

use super::side::Outcome;

/// Returns whether `start` or `restart` has failed on one side only because a service has no container.
pub(super) fn is_missing_container(command: &str, docker: &Outcome, shoal: &Outcome) -> bool {
    let starts = command.contains(" start ") || command.contains(" restart ");
    starts
        && (docker.text.contains("is missing dependency")
            || (docker.code == 0 && shoal.text.contains("there is no container to start")))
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
