//! Freezes the commands and flags that scripts depend on. Help texts are free to change.
//!
//! After an intended addition, `SHOAL_BLESS=1 cargo test -p shoal-cli golden` rewrites `cli/golden/flags.txt`.

use super::Arguments;
use clap::{Arg, Command, CommandFactory};
use std::{ffi::OsStr, fs, path::Path};

fn describe_flag(flag: &Arg) -> String {
    let text = |value: &OsStr| value.to_string_lossy().into_owned();
    let longs = flag
        .get_long()
        .into_iter()
        .chain(flag.get_all_aliases().unwrap_or_default());
    let shorts = flag
        .get_short()
        .into_iter()
        .chain(flag.get_all_short_aliases().unwrap_or_default());
    let mut words: Vec<String> = longs.map(|long| format!("--{long}")).collect();
    words.extend(shorts.map(|short| format!("-{short}")));
    words.extend(flag.get_index().map(|index| format!("#{index}")));
    words.push(format!("{:?}", flag.get_action()));
    words.extend(flag.get_num_args().map(|count| format!("values={count}")));
    words.extend(flag.is_required_set().then(|| "required".to_owned()));
    words.extend(flag.get_env().map(|name| format!("env={}", text(name))));
    words.extend(
        flag.get_default_values()
            .iter()
            .map(|value| format!("default={}", text(value))),
    );
    words.extend(
        flag.get_possible_values()
            .iter()
            .map(|value| format!("|{}", value.get_name())),
    );
    words.join(" ")
}

fn describe(lines: &mut Vec<String>, parent: &str, command: &Command) {
    let path = format!("{parent} {}", command.get_name());
    let path = path.trim_start();
    lines.push(path.to_owned());
    lines.extend(
        command
            .get_all_aliases()
            .map(|alias| format!("{path}: alias {alias}")),
    );
    let is_inherited = |flag: &Arg| flag.get_id() == "help" || (flag.is_global_set() && path != "shoal");
    let flags = command.get_arguments().filter(|flag| !is_inherited(flag));
    lines.extend(flags.map(|flag| format!("{path}: {}", describe_flag(flag))));
    for subcommand in command.get_subcommands() {
        describe(lines, path, subcommand);
    }
}

#[test]
fn flags_are_unchanged() {
    let mut root = Arguments::command();
    root.build();
    let mut lines = Vec::new();
    describe(&mut lines, "", &root);
    lines.sort();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("golden/flags.txt");
    if std::env::var_os("SHOAL_BLESS").is_some() {
        fs::write(&path, lines.join("\n") + "\n").unwrap();
    }
    let golden = fs::read_to_string(&path).unwrap();
    let golden: Vec<&str> = golden.lines().collect();
    let removed: Vec<_> = golden
        .iter()
        .filter(|line| !lines.iter().any(|new| new == *line))
        .collect();
    let added: Vec<_> = lines
        .iter()
        .filter(|line| !golden.contains(&line.as_str()))
        .collect();
    assert!(
        removed.is_empty() && added.is_empty(),
        "removed: {removed:#?}\nadded: {added:#?}"
    );
}
