//! Where our own flags end and a program's begin.
//!
//! As with Docker, everything behind the image or the container is the program's, also what we have a flag for: in
//! `run postgres -c max_connections=200` it is not the processor shares. The parser is told so by a `--`.

use crate::args::Arguments;
use clap::{Arg, Command, CommandFactory};
use std::ffi::OsString;

/// The command line with a `--` in front of a program's words, where it has any.
pub(crate) fn separated(words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words: Vec<OsString> = words.into_iter().collect();
    if let Some(at) = program(&words).filter(|at| words.get(*at).is_some_and(|word| word != "--")) {
        words.insert(at, "--".into());
    }
    words
}

/// The place behind the image or the container of a command that takes a program's words.
fn program(words: &[OsString]) -> Option<usize> {
    let mut command = Arguments::command();
    let mut at = 1;
    while let Some(word) = words.get(at) {
        let word = word.to_string_lossy();
        at += 1;
        if word == "--" {
            return None;
        }
        if let Some(flag) = word.strip_prefix('-').filter(|flag| !flag.is_empty()) {
            at += usize::from(takes_the_next(&command, flag));
        } else if let Some(inner) = command.find_subcommand_mut(word.as_ref()) {
            command = std::mem::take(inner);
            if !command.has_subcommands() {
                // Its flags are deferred.
                command.build();
            }
        } else {
            let last = command.get_positionals().skip(1).last();
            return last.filter(|last| last.is_trailing_var_arg_set()).map(|_| at);
        }
    }
    None
}

/// Is the next word this flag's value? `flag` has lost its first dash.
fn takes_the_next(command: &Command, flag: &str) -> bool {
    let takes = |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    if let Some(long) = flag.strip_prefix('-') {
        let has_name = |arg: &&Arg| {
            let others = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(long) || others.contains(&long)
        };
        return command.get_arguments().find(has_name).is_some_and(takes);
    }
    for (index, short) in flag.char_indices() {
        let has_name = |arg: &&Arg| {
            let others = arg.get_all_short_aliases().unwrap_or_default();
            arg.get_short() == Some(short) || others.contains(&short)
        };
        if command.get_arguments().find(has_name).is_some_and(takes) {
            // What stands behind it in the same word is its value.
            return index + short.len_utf8() == flag.len();
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_behind_the_image_is_the_programs() {
        for (line, expect) in [
            ("run img", None),
            ("run img sh -c x", Some("sh -c x")),
            ("run --rm img -c x=1", Some("-c x=1")),
            ("run -itp 80:80 img --help", Some("--help")),
            ("run -p80:80 --name=a -e A=1 img -d /www", Some("-d /www")),
            ("run --entrypoint sh img -- -c x", None),
            ("run -- img -c x", None),
            (
                "-H /run/x.sock service create --name a img --port 7000",
                Some("--port 7000"),
            ),
            ("create --network net img -p 1", Some("-p 1")),
            ("exec -it web.1 -x", Some("-x")),
            ("top web.1 -o pid", Some("-o pid")),
            ("service update --image img web", None),
            ("ps -q", None),
        ] {
            let words = || ["shoal"].into_iter().chain(line.split(' ')).map(OsString::from);
            let expect = expect.map_or_else(
                || words().collect(),
                |program| {
                    let own = line.strip_suffix(program).unwrap();
                    let line = format!("shoal {own}-- {program}");
                    line.split(' ').map(OsString::from).collect::<Vec<_>>()
                },
            );
            assert_eq!(separated(words()), expect, "{line}");
        }
    }
}
