//! `shoal build`: builds an image from a Dockerfile on a node.
//!
//! The flags are those of `docker build`. They are converted to a `BuildJob`, as is `build:` in Compose
//! files.

mod context;
mod entries;
mod job;
mod secret;

use super::{Client, NodeArg};
use crate::{failure::usage, output::print};
use anyhow::Result;
use context::{ContextSource, StdinInput};
pub(crate) use job::{BuildJob, parse_size, read_ignore};
pub(crate) use secret::read_file as secret_file;
use shoal_api::v1;
use std::path::PathBuf;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BuildArgs {
    #[command(flatten)]
    node: NodeArg,
    /// Name and optionally a tag for the image: REPOSITORY[:TAG]
    #[arg(short, long, value_name = "NAME")]
    tag: Vec<String>,
    /// Path to the Dockerfile, or - for standard input (default: PATH/Dockerfile)
    #[arg(short, long, value_name = "FILE")]
    file: Option<String>,
    /// Set a build-time variable; NAME alone takes the value from the local environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    build_arg: Vec<String>,
    /// Build stage to build (default: the last one)
    #[arg(long, value_name = "STAGE", default_value = "", hide_default_value = true)]
    target: String,
    /// Do not use the build cache
    #[arg(long)]
    no_cache: bool,
    /// Always pull base images, even if the node has them
    #[arg(long)]
    pull: bool,
    /// Secret to expose to RUN --mount=type=secret: id=NAME[,src=FILE|,env=VARIABLE]
    #[arg(long, value_name = "id=NAME[,src=FILE]")]
    secret: Vec<String>,
    /// Set a label on the image
    #[arg(long, value_name = "KEY=VALUE")]
    label: Vec<String>,
    /// Network mode for RUN instructions
    #[arg(long, default_value = "default", value_parser = ["default", "host", "none"])]
    network: String,
    /// Add a custom host-to-IP mapping for RUN instructions
    #[arg(long, value_name = "NAME:ADDRESS")]
    add_host: Vec<String>,
    /// Size of /dev/shm for RUN instructions (e.g., 64m)
    #[arg(long, value_name = "SIZE")]
    shm_size: Option<String>,
    /// Target platform: os/arch[/variant] (default: the node's)
    #[arg(long, default_value = "", hide_default_value = true)]
    platform: String,
    /// Suppress the build output and print only the image ID
    #[arg(short, long)]
    quiet: bool,
    /// Build context directory, or - to read a Dockerfile or an archive from standard input
    path: String,
}

pub(crate) async fn run(client: &Client, args: BuildArgs) -> Result<()> {
    let node = args.node.clone();
    let quiet = args.quiet;
    let job = job_from_args(args)?;
    let connection = node.apply_to(client).connect().await?;
    let image = job.execute(&connection, quiet).await?;
    print(&format!("{}\n", image.id))
}

fn job_from_args(args: BuildArgs) -> Result<BuildJob> {
    let mut options = v1::ImageBuildOptions {
        references: args.tag,
        arguments: job::parse_build_args(&args.build_arg)?,
        target: args.target,
        no_cache: args.no_cache,
        pull: args.pull,
        secrets: secret::read(&args.secret)?,
        network: args.network,
        platform: args.platform,
        ..v1::ImageBuildOptions::default()
    };
    for label in &args.label {
        let (key, value) = label.split_once('=').unwrap_or((label, ""));
        options.labels.insert(key.to_owned(), value.to_owned());
    }
    for host in &args.add_host {
        options.hosts.push(job::parse_host(host).map_err(usage)?);
    }
    if let Some(size) = &args.shm_size {
        options.shm_bytes = Some(parse_size(size).map_err(usage)?);
    }
    if args.path != "-" {
        return BuildJob::in_directory(PathBuf::from(&args.path), args.file.as_deref(), options);
    }
    if args.file.as_deref() == Some("-") {
        return Err(usage(
            "the Dockerfile and the build context cannot both come from standard input",
        ));
    }
    match StdinInput::read()? {
        StdinInput::Archive(files) => {
            options.file = args.file.unwrap_or_else(|| "Dockerfile".to_owned());
            options.file_in_context = true;
            Ok(BuildJob { files, options })
        }
        StdinInput::Dockerfile(_) if args.file.is_some() => Err(usage(
            "--file names a file in an archive, but standard input is not an archive",
        )),
        StdinInput::Dockerfile(bytes) => {
            options.file = "standard input".to_owned();
            options.dockerfile = bytes;
            let files = ContextSource::None;
            Ok(BuildJob { files, options })
        }
    }
}
