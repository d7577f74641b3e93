//! Separates Shoal's flags from the arguments of the container's command.
//!
//! As in Docker, everything after the image or container belongs to the command, even if it looks like one of
//! our flags: in `run postgres -c max_connections=200`, `-c` is not `--cpu-shares`. Inserting `--` makes clap
//! parse it that way.

use crate::args::Arguments;
use clap::{Arg, Command, CommandFactory};
use std::ffi::OsString;

/// Returns the command line with `--` inserted before the container's arguments, if there are any.
pub(crate) fn insert_separator(args: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut args: Vec<OsString> = args.into_iter().collect();
    if let Some(index) =
        trailing_args_start(&args).filter(|index| args.get(*index).is_some_and(|token| token != "--"))
    {
        args.insert(index, "--".into());
    }
    args
}

/// The flags of `shoal` itself that may also follow the command, and whether each has a value.
const GLOBAL_FLAGS: [(&str, bool); 3] = [("--to", true), ("--report", true), ("--accept-loss", false)];

/// Moves the global flags before the command, unless that has a flag of the same name.
pub(crate) fn hoist_global_flags(mut args: Vec<OsString>) -> Vec<OsString> {
    for index in 1..args.len() {
        let name = args[index].as_encoded_bytes().split(|byte| *byte == b'=').next();
        let Some((flag, has_value)) = GLOBAL_FLAGS
            .into_iter()
            .find(|(flag, _)| name == Some(flag.as_bytes()))
        else {
            continue;
        };
        let is_unknown = |error: clap::Error| {
            error.kind() == clap::error::ErrorKind::UnknownArgument
                && error
                    .get(clap::error::ContextKind::InvalidArg)
                    .is_some_and(|name| name.to_string() == flag)
        };
        if Arguments::command()
            .try_get_matches_from(insert_separator(args[..=index].to_vec()))
            .is_err_and(is_unknown)
        {
            let end = args
                .len()
                .min(index + if has_value && args[index] == flag { 2 } else { 1 });
            args[1..end].rotate_right(end - index);
        }
    }
    args
}

/// Returns the index after the image or container, if the command takes trailing arguments.
fn trailing_args_start(args: &[OsString]) -> Option<usize> {
    let mut command = Arguments::command();
    let mut position = 1;
    while let Some(token) = args.get(position) {
        let token = token.to_string_lossy();
        position += 1;
        if token == "--" {
            return None;
        }
        if let Some(flag) = token.strip_prefix('-').filter(|flag| !flag.is_empty()) {
            position += usize::from(consumes_next_arg(&command, flag));
        } else if let Some(inner) = command.find_subcommand_mut(token.as_ref()) {
            command = std::mem::take(inner);
            if !command.has_subcommands() {
                // Clap adds a subcommand's flags lazily (`defer`), so build them before looking them up.
                command.build();
            }
        } else {
            let last = command.get_positionals().skip(1).last();
            return last
                .filter(|last| last.is_trailing_var_arg_set())
                .map(|_| position);
        }
    }
    None
}

/// Returns whether the next argument is this flag's value. `flag` is passed without its first dash.
fn consumes_next_arg(command: &Command, flag: &str) -> bool {
    let takes = |arg: &Arg| arg.get_action().takes_values() && !arg.is_require_equals_set();
    if let Some(long) = flag.strip_prefix('-') {
        let has_name = |arg: &&Arg| {
            let aliases = arg.get_all_aliases().unwrap_or_default();
            arg.get_long() == Some(long) || aliases.contains(&long)
        };
        return command.get_arguments().find(has_name).is_some_and(takes);
    }
    for (index, short) in flag.char_indices() {
        let has_name = |arg: &&Arg| {
            let aliases = arg.get_all_short_aliases().unwrap_or_default();
            arg.get_short() == Some(short) || aliases.contains(&short)
        };
        if command.get_arguments().find(has_name).is_some_and(takes) {
            // Any remaining characters in the same argument are the value.
            return index + short.len_utf8() == flag.len();
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_after_image_belong_to_container() {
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
            let args = || ["shoal"].into_iter().chain(line.split(' ')).map(OsString::from);
            let expect = expect.map_or_else(
                || args().collect(),
                |program| {
                    let own = line.strip_suffix(program).unwrap();
                    let line = format!("shoal {own}-- {program}");
                    line.split(' ').map(OsString::from).collect::<Vec<_>>()
                },
            );
            assert_eq!(insert_separator(args()), expect, "{line}");
        }
    }

    #[test]
    fn a_target_moves_unless_the_flag_belongs_to_another() {
        for (line, expected) in [
            ("shoal up -d --to prod", "shoal --to prod up -d"),
            (
                "shoal service update web --accept-loss --report r --to prod",
                "shoal --to prod --report r --accept-loss service update web",
            ),
            ("shoal exec --to=prod web sh", "shoal --to=prod exec web sh"),
            ("shoal exec web mail --to me", "shoal exec web mail --to me"),
            (
                "shoal volume backup db --to far",
                "shoal volume backup db --to far",
            ),
        ] {
            assert_eq!(
                hoist_global_flags(line.split(' ').map(Into::into).collect()),
                Vec::from_iter(expected.split(' '))
            );
        }
    }
}
