//! `shoal cp`: copies files between a container and the local filesystem, or a tar archive on standard input
//! or output.
//!
//! Destinations are resolved as by `docker cp`, which follows `cp -a`; see `destination`.

mod destination;
mod download;
pub(super) mod upload;

use super::{Client, NodeArg, resolve::ContainerResolver};
use crate::failure::usage;
use anyhow::Result;
use std::path::Path;

pub(crate) const LONG_ABOUT: &str = "Copy files between a container and the local filesystem\n\nUse '-' as the source to read a tar \
     archive from standard input and extract it to a directory in a container. Use '-' as the destination \
     to write a tar archive of a container's file or directory to standard output.\n\nDirectories are \
     copied recursively. If the destination is an existing directory, the source is copied into it; a \
     source that ends in '/.' copies only its contents.";

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CpArgs {
    /// Preserve file ownership (default: owned by root in a container, by you locally)
    #[arg(short, long)]
    pub(super) archive: bool,
    /// Follow a symlink at the end of the source path
    #[arg(short = 'L', long)]
    pub(super) follow_link: bool,
    /// Suppress the summary of copied bytes
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    node: NodeArg,
    /// CONTAINER:PATH, a local path, or -
    #[arg(value_name = "SOURCE")]
    source: String,
    /// CONTAINER:PATH, a local path, or -
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

impl CpArgs {
    pub(super) fn new(source: String, destination: String) -> Self {
        Self {
            archive: false,
            follow_link: false,
            quiet: true,
            node: NodeArg::default(),
            source,
            destination,
        }
    }

    /// Returns the container that the source or the destination names.
    pub(super) fn container(&self) -> Option<String> {
        [&self.source, &self.destination]
            .into_iter()
            .find_map(|text| match parse_location(text) {
                Location::Container(name, _) => Some(name.to_owned()),
                Location::Local(_) => None,
            })
    }

    pub(super) fn set_container(&mut self, name: &str) {
        for text in [&mut self.source, &mut self.destination] {
            if let Location::Container(_, path) = parse_location(text) {
                *text = format!("{name}:{path}");
            }
        }
    }

    pub(super) fn is_upload(&self) -> bool {
        matches!(parse_location(&self.source), Location::Local(_))
    }

    pub(super) fn reads_input(&self) -> bool {
        self.source == "-"
    }
}

/// The source or destination of a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Location<'a> {
    Local(&'a str),
    Container(&'a str, &'a str),
}

pub(crate) async fn run(client: &Client, args: CpArgs) -> Result<()> {
    match (parse_location(&args.source), parse_location(&args.destination)) {
        (Location::Container(container, path), Location::Local(to)) => {
            let target = ContainerResolver::new(client, args.node.clone())
                .await?
                .resolve(container)
                .await?;
            download::run(&target, (path, to), &args).await
        }
        (Location::Local(from), Location::Container(container, path)) => {
            let target = ContainerResolver::new(client, args.node.clone())
                .await?
                .resolve(container)
                .await?;
            upload::run(&target, (from, path), &args).await
        }
        (Location::Local(_), Location::Local(_)) => Err(usage(
            "neither path is in a container: expected CONTAINER:PATH as the source or the destination",
        )),
        (Location::Container(..), Location::Container(..)) => Err(usage(
            "copying between containers is not supported: copy the files to the local filesystem first",
        )),
    }
}

/// Parses `CONTAINER:PATH` or a local path. An argument that is absolute or starts with `.` is local even if
/// it contains a colon.
fn parse_location(text: &str) -> Location<'_> {
    match text.split_once(':') {
        Some((container, path))
            if !container.is_empty() && !container.starts_with('.') && !Path::new(text).is_absolute() =>
        {
            Location::Container(container, path)
        }
        _ => Location::Local(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn colon_marks_container_path() {
        for (text, expect) in [
            ("web.1:/etc", Location::Container("web.1", "/etc")),
            ("web.1:", Location::Container("web.1", "")),
            ("web.1:a:b", Location::Container("web.1", "a:b")),
            ("/a:b", Location::Local("/a:b")),
            ("./a:b", Location::Local("./a:b")),
            (":a", Location::Local(":a")),
            ("-", Location::Local("-")),
        ] {
            assert_eq!(parse_location(text), expect);
        }
    }
}
