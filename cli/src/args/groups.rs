//! The help of `shoal` itself, which lists the commands in groups.

use super::Arguments;
use clap::CommandFactory;
use std::fmt::Write as _;

const GROUPS: [(&str, &str); 6] = [
    ("Start here", "dev up down compose cluster status dashboard"),
    (
        "Applications",
        "stack service job route secret config volume backup network",
    ),
    (
        "Operations",
        "node address alert user token audit top events plugin system info debug-bundle",
    ),
    (
        "Images",
        "build builder image images pull push tag rmi login logout",
    ),
    (
        "Containers",
        "ps logs exec run create start stop restart rename rm wait update port port-forward attach kill pause unpause stats cp \
         diff commit export inspect",
    ),
    ("Client", "context version completion"),
];

/// Returns the command tree with that help.
pub(crate) fn command() -> clap::Command {
    let root = Arguments::command();
    let mut list = String::new();
    let heading = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();
    for (title, names) in GROUPS {
        let _infallible = writeln!(list, "\n{heading}{title}:{heading:#}");
        for name in names.split(' ') {
            let about = root
                .find_subcommand(name)
                .and_then(clap::Command::get_about)
                .cloned()
                .unwrap_or_default();
            let _infallible = writeln!(list, "  {literal}{name:<14}{literal:#}{about}");
        }
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{list}\n{heading}Options:{heading:#}\n{{options}}"
    );
    root.help_template(template)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_in_one_group() {
        let root = Arguments::command();
        let mut visible = Vec::from_iter(
            root.get_subcommands()
                .filter(|it| !it.is_hide_set())
                .map(clap::Command::get_name),
        );
        let mut listed = Vec::from_iter(GROUPS.iter().flat_map(|(_, names)| names.split(' ')));
        visible.sort_unstable();
        listed.sort_unstable();
        assert_eq!(listed, visible);
    }
}
