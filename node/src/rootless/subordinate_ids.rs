//! Finds the user's subordinate IDs, and maps them into a new user namespace with `newuidmap` and `newgidmap`.

use super::{RootlessError, failed, find_program, requirements, unmet};
use std::fs::DirBuilder;
use std::io::Write;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Images use IDs up to that of `nobody`.
const MIN_IDS: u64 = 65_536;

/// Programs that are waiting to write this process's ID maps. They are started before the namespace exists, because they
/// must run outside it.
#[derive(Debug)]
pub(super) struct PendingMaps([Child; 2]);

/// A range of the machine's IDs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Range {
    first: u32,
    count: u32,
}

impl PendingMaps {
    pub(super) fn start(state_dir: &Path) -> Result<Self, RootlessError> {
        let uid = nix::unistd::getuid();
        let user = nix::unistd::User::from_uid(uid).ok().flatten();
        let names = [
            user.map_or_else(|| uid.to_string(), |user| user.name),
            uid.to_string(),
        ];
        let start = |(mapper, file, own, flag): (&str, &str, u32, Option<&str>)| {
            let program = find_program(mapper).ok_or_else(|| {
                unmet(
                    format!("containers without root need {mapper}, which is not installed"),
                    "install the package uidmap (on Fedora: shadow-utils), or use `sudo shoal dev up`",
                )
            })?;
            let mut ranges = parse(&read_lossy(file), &names);
            if ranges.is_empty() {
                ranges = ask_directory(&names[0], flag);
            }
            check_count(&ranges, file, &names[0])?;
            keep_ranges(&ranges, file, state_dir, &names[0])?;
            wait_and_run(&program, &map_arguments(own, &ranges))
        };
        Ok(Self([
            start(("newuidmap", "/etc/subuid", uid.as_raw(), None))?,
            start((
                "newgidmap",
                "/etc/subgid",
                nix::unistd::getgid().as_raw(),
                Some("-g"),
            ))?,
        ]))
    }

    /// Lets the programs write the maps. The process must be in its new namespace.
    pub(super) fn write(self) -> Result<(), RootlessError> {
        for mut child in self.0 {
            let released = child
                .stdin
                .take()
                .map_or(Ok(()), |mut input| input.write_all(b"\n"));
            let output = released
                .and_then(|()| child.wait_with_output())
                .map_err(failed("mapping your subordinate IDs"))?;
            if !output.status.success() {
                return Err(unmet(
                    format!(
                        "your subordinate IDs cannot be mapped ({})",
                        String::from_utf8_lossy(&output.stderr).trim()
                    ),
                    "check /etc/subuid and /etc/subgid, and that newuidmap and newgidmap can gain root's privileges",
                ));
            }
        }
        Ok(())
    }
}

fn wait_and_run(program: &Path, map: &[u64]) -> Result<Child, RootlessError> {
    let mut command = Command::new("/bin/sh");
    command
        .args(["-c", r#"read -r _ && exec "$@""#, "sh"])
        .arg(program);
    command
        .arg(std::process::id().to_string())
        .args(map.iter().map(u64::to_string));
    command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(failed("starting /bin/sh"))
}

fn read_lossy(file: impl AsRef<Path>) -> String {
    String::from_utf8_lossy(&std::fs::read(file).unwrap_or_default()).into_owned()
}

/// Returns the user's ranges in the format of subuid(5), without overlaps, which the kernel would reject.
fn parse(text: &str, names: &[String]) -> Vec<Range> {
    let listed = text.lines().filter_map(|line| {
        let [name, first, count] = *line.trim().split(':').collect::<Vec<_>>() else {
            return None;
        };
        names
            .iter()
            .any(|own| own == name)
            .then(|| Range::parse(first, count))?
    });
    let mut ranges: Vec<Range> = Vec::new();
    for range in listed {
        if ranges
            .iter()
            .all(|other| range.end() <= other.first.into() || other.end() <= range.first.into())
        {
            ranges.push(range);
        }
    }
    ranges
}

/// Returns the ranges that a directory service such as FreeIPA assigns. `getsubids` prints `INDEX: USER FIRST COUNT`.
fn ask_directory(user: &str, flag: Option<&str>) -> Vec<Range> {
    let output = Command::new("getsubids").args(flag).arg(user).output();
    let text = output
        .map(|output| String::from_utf8_lossy(&output.stdout).into_owned())
        .unwrap_or_default();
    let ranges = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace().rev();
        let count = words.next()?;
        Range::parse(words.next()?, count)
    });
    ranges.collect()
}

fn check_count(ranges: &[Range], file: &str, user: &str) -> Result<(), RootlessError> {
    let count: u64 = ranges.iter().map(|range| u64::from(range.count)).sum();
    if count >= MIN_IDS {
        return Ok(());
    }
    // Suggest IDs above those of all other users.
    let text = read_lossy("/etc/subuid") + "\n" + &read_lossy("/etc/subgid");
    let ends = text.lines().filter_map(|line| {
        let mut fields = line.trim().split(':').skip(1);
        Some(Range::parse(fields.next()?, fields.next()?)?.end())
    });
    let first = ends.fold(100_000, u64::max);
    let range = format!("{first}-{}", first + MIN_IDS - 1);
    Err(unmet(
        format!("containers without root need {MIN_IDS} subordinate IDs, and {file} gives {user} {count}"),
        format!(
            "run `sudo usermod --add-subuids {range} --add-subgids {range} {user}`, or use `sudo shoal dev up`"
        ),
    ))
}

/// Fails if the ranges of `file` no longer give the stored files their owners. Otherwise records them in the state directory.
fn keep_ranges(ranges: &[Range], file: &str, state_dir: &Path, user: &str) -> Result<(), RootlessError> {
    let record = state_dir.join(Path::new(file).file_name().unwrap_or_default());
    let recorded = parse(&read_lossy(&record), &[String::new()]);
    let lines = |ranges: &[Range], user: &str, separator: &str| {
        Vec::from_iter(
            ranges
                .iter()
                .map(|it| format!("{user}:{}:{}", it.first, it.count)),
        )
        .join(separator)
    };
    if !extends(ranges, &recorded) {
        return Err(unmet(
            format!(
                "the files in {} belong to the subordinate IDs {}, but {file} now gives you {}",
                state_dir.display(),
                lines(&recorded, user, " and "),
                lines(ranges, user, " and ")
            ),
            "restore the earlier IDs, or start with new data after removing that directory as root",
        ));
    }
    if ranges == recorded {
        return Ok(());
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(state_dir);
    created
        .and_then(|()| std::fs::write(record, lines(ranges, "", "\n")))
        .map_err(|error| requirements::unwritable(state_dir, &error))
}

/// Returns whether `ranges` map every ID as `earlier` did.
fn extends(ranges: &[Range], earlier: &[Range]) -> bool {
    let Some((last, others)) = earlier.split_last() else {
        return true;
    };
    let covers = |range: &Range| range.first == last.first && range.count >= last.count;
    ranges.starts_with(others) && ranges.get(others.len()).is_some_and(covers)
}

/// Returns the triples of `newuidmap`. The user becomes root, and the ranges follow from ID 1. Their order must not change
/// between starts, because the owners on the disk depend on it.
fn map_arguments(own: u32, ranges: &[Range]) -> Vec<u64> {
    let mut arguments = vec![0, own.into(), 1];
    let mut next = 1;
    for range in ranges {
        arguments.extend([next, range.first.into(), range.count.into()]);
        next += u64::from(range.count);
    }
    arguments
}

impl Range {
    fn parse(first: &str, count: &str) -> Option<Self> {
        Some(Self {
            first: first.parse().ok()?,
            count: count.parse().ok().filter(|count| *count > 0)?,
        })
    }

    fn end(self) -> u64 {
        u64::from(self.first) + u64::from(self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::{Rng, SeedableRng, rngs::StdRng};

    fn names() -> [String; 2] {
        ["me".to_owned(), "1000".to_owned()]
    }

    #[test]
    fn maps_the_users_ranges_in_the_order_of_the_file() {
        let text = "# ours\nother:100000:65536\r\nme:300000:60000\r\n1000:200000:6000\nme:300000:60000\nme:x:1\nmee:1:1";
        let ranges = parse(text, &names());
        assert_eq!(
            map_arguments(1000, &ranges),
            [0, 1000, 1, 1, 300_000, 60_000, 60_001, 200_000, 6000]
        );
        check_count(&ranges, "/etc/subuid", "me").unwrap();
        let error = check_count(&ranges[..1], "/etc/subuid", "me")
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("gives me 60000") && error.contains("--add-subuids"),
            "{error}"
        );
    }

    #[test]
    fn ranges_may_grow_at_their_end_only() {
        let dir = tempfile::tempdir().unwrap();
        let keep = |text: &str| keep_ranges(&parse(text, &names()), "/etc/subuid", dir.path(), "me");
        for text in ["me:500:10", "me:500:20", "me:500:20\nme:100:5"] {
            keep(text).unwrap();
        }
        for text in [
            "me:500:20",
            "me:500:21\nme:100:5",
            "me:100:5\nme:500:20",
            "me:600:25",
        ] {
            let error = keep(text).unwrap_err().to_string();
            assert!(error.contains("me:500:20 and me:100:5, but"), "{error}");
        }
    }

    #[test]
    fn random_files_yield_ranges_that_do_not_overlap() {
        let pieces = [
            "me:",
            "\nme:",
            "1:",
            "7",
            "40",
            "4294967295",
            ":",
            "\n",
            "0",
            "\u{feff}",
            "-",
        ];
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..5000 {
            let text: String = (0..30)
                .map(|_| pieces[random.random_range(0..pieces.len())])
                .collect();
            let mut ranges = parse(&text, &names());
            ranges.sort();
            assert!(
                ranges
                    .windows(2)
                    .all(|pair| pair[0].end() <= pair[1].first.into()),
                "{text:?}"
            );
        }
    }
}
