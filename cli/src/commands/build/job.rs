//! One build request: its options, its context and its progress output.
//!
//! The Dockerfile is parsed locally first, so that errors are reported before anything is sent. The options
//! are sent first, followed by the context as an archive.

use super::context::{Context, ContextSource};
use crate::{
    connect::Connection,
    failure::{hinted, usage},
    output::{escape_controls, note_line},
    registry_login,
    response::rpc_error,
};
use anyhow::{Context as _, Result};
use shoal_api::v1::{self, image_build_progress::Progress, image_build_request::Request};
use shoal_dockerfile::{Dockerfile, IgnorePatterns, MAX_FILE_BYTES, Options, Source, parse};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    path::{Path, PathBuf},
};
use tokio::sync::oneshot;
use tokio_stream::StreamExt;

#[derive(Debug)]
pub(crate) struct BuildJob {
    pub(super) files: ContextSource,
    pub(super) options: v1::ImageBuildOptions,
}

impl BuildJob {
    /// Creates a build of `root` with the Dockerfile `file`, by default `root/Dockerfile`.
    pub(crate) fn in_directory(
        root: PathBuf,
        file: Option<&str>,
        mut options: v1::ImageBuildOptions,
    ) -> Result<Self> {
        check_directory(&root)?;
        (options.file, options.dockerfile) = read_dockerfile(&root, file)?;
        Self::new(root, options)
    }

    /// Creates a build with an inline Dockerfile. `name` identifies it in errors.
    pub(crate) fn inline(
        root: PathBuf,
        (name, dockerfile): (String, Vec<u8>),
        mut options: v1::ImageBuildOptions,
    ) -> Result<Self> {
        check_directory(&root)?;
        (options.file, options.dockerfile) = (name, dockerfile);
        Self::new(root, options)
    }

    fn new(root: PathBuf, options: v1::ImageBuildOptions) -> Result<Self> {
        let ignore = read_ignore(&root, &options.file)?;
        let files = ContextSource::Directory(Context { root, ignore });
        Ok(Self { files, options })
    }

    /// Returns the images that the Dockerfile starts from or copies from.
    pub(crate) fn source_images(&self) -> Result<BTreeSet<String>> {
        Ok(source_images(
            parse(&self.options.file, &self.options.dockerfile)?,
            &self.options,
        ))
    }

    /// Builds the image on the node. Prints progress unless `quiet`.
    pub(crate) async fn execute(mut self, connection: &Connection, quiet: bool) -> Result<v1::ImageDone> {
        if !self.options.file_in_context {
            let images = self.source_images()?;
            let contexts =
                self.options
                    .named_contexts
                    .iter()
                    .filter_map(|context| match context.source.as_ref()? {
                        v1::image_build_context::Source::Image(image) => Some(image),
                        v1::image_build_context::Source::Directory(_) => None,
                    });
            self.options.logins = images
                .iter()
                .chain(contexts)
                .filter_map(|image| registry_login::for_image(image))
                .collect();
        }
        let files = self.files;
        let read = tokio::task::spawn_blocking(move || files.key().map(|key| (files, key)));
        let (files, key) = read.await.context("cannot read the build context")??;
        let (request_files, files_requested) = key.map(|_| oneshot::channel()).unzip();
        self.options.context = key.map(|key| key.to_string()).unwrap_or_default();
        let tags = self.options.references.clone();
        let first = v1::ImageBuildRequest {
            request: Some(Request::Options(self.options)),
        };
        let (upload, stream) = files.send(first, files_requested, |data| v1::ImageBuildRequest {
            request: Some(Request::Data(data)),
        });
        let result = match connection.local().image_build(stream).await {
            Ok(result) => show_progress(result.into_inner(), request_files, quiet).await,
            Err(status) => {
                // The upload waits for this.
                drop(request_files);
                Err(rpc_error(status))
            }
        };
        // A local read error is the cause of any error from the node, so report it first.
        upload.finish().await?;
        let image = result?;
        tags.iter()
            .for_each(|tag| crate::journal::record("image", tag, v1::StackAction::Create, &image.id));
        Ok(image)
    }
}

fn check_directory(root: &Path) -> Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    let name = root.display().to_string();
    let problem = if name.contains("://") || name.starts_with("git@") || name.ends_with(".git") {
        "is a URL, and remote build contexts are not supported: clone it and specify the directory"
    } else {
        "is not a directory: a build needs a context directory"
    };
    Err(usage(format!("{name} {problem}")))
}

/// Returns the Dockerfile's name, for errors, and its contents.
fn read_dockerfile(root: &Path, file: Option<&str>) -> Result<(String, Vec<u8>)> {
    if file == Some("-") {
        let bytes = read_bounded(std::io::stdin().lock()).context("cannot read standard input")?;
        return Ok(("standard input".to_owned(), bytes));
    }
    let path = file.map_or_else(|| root.join("Dockerfile"), PathBuf::from);
    let name = path.display().to_string();
    let opened = std::fs::File::open(&path);
    let opened = opened.map_err(|error| {
        hinted(
            format!("cannot open {name}: {error}"),
            "Specify the Dockerfile with --file, followed by the build context directory.",
        )
    })?;
    let bytes = read_bounded(opened).with_context(|| format!("cannot read {name}"))?;
    Ok((name, bytes))
}

/// Reads up to one byte over the size limit, so that the parser detects an oversized Dockerfile.
pub(super) fn read_bounded(source: impl Read) -> std::io::Result<Vec<u8>> {
    let limit = u64::try_from(MAX_FILE_BYTES)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let mut bytes = Vec::new();
    source.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads the Dockerfile's own ignore file, or else the directory's `.dockerignore`.
pub(crate) fn read_ignore(root: &Path, dockerfile: &str) -> Result<IgnorePatterns> {
    for path in [
        PathBuf::from(format!("{dockerfile}.dockerignore")),
        root.join(".dockerignore"),
    ] {
        match std::fs::read(&path) {
            Ok(bytes) => return Ok(IgnorePatterns::parse(&path.display().to_string(), &bytes)?),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }
    Ok(IgnorePatterns::default())
}

/// Parses build arguments: `NAME=VALUE`, or `NAME` to use the local environment.
pub(super) fn parse_build_args(given: &[String]) -> Result<BTreeMap<String, String>> {
    let mut arguments = BTreeMap::new();
    for argument in given {
        let (name, value) = match argument.split_once('=') {
            Some((name, value)) => (name, Some(value.to_owned())),
            None => (argument.as_str(), std::env::var(argument).ok()),
        };
        if name.is_empty() {
            return Err(usage(format!(
                "--build-arg {argument} has no name: expected NAME=VALUE"
            )));
        }
        // As in Docker, a name that is not in the environment keeps its default.
        arguments.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(arguments)
}

/// Parses `NAME:ADDRESS` or `NAME=ADDRESS`. `=` is tried first, because IPv6 addresses contain colons.
pub(super) fn parse_host(text: &str) -> Result<v1::ImageBuildHost, String> {
    let (name, address) = text
        .split_once('=')
        .or_else(|| text.split_once(':'))
        .ok_or_else(|| format!("--add-host {text} has no address: expected NAME:ADDRESS"))?;
    Ok(v1::ImageBuildHost {
        name: name.to_owned(),
        address: address.trim_matches(['[', ']']).to_owned(),
    })
}

/// Parses a size with a unit, such as `64m` or `1g`.
pub(crate) fn parse_size(text: &str) -> Result<u64, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => Some(0),
        "k" | "kb" => Some(10),
        "m" | "mb" => Some(20),
        "g" | "gb" => Some(30),
        _ => None,
    };
    let number = digits.parse::<u64>().ok();
    shift
        .and_then(|shift: u32| number?.checked_mul(1 << shift))
        .ok_or_else(|| format!("expected a size such as 64m, found {text}"))
}

fn source_images(dockerfile: Dockerfile, build_options: &v1::ImageBuildOptions) -> BTreeSet<String> {
    let options = Options {
        build_arguments: build_options.arguments.clone(),
        target: Some(build_options.target.clone()).filter(|target| !target.is_empty()),
        ..Options::default()
    };
    // Leave planning errors to the node, which knows its platform.
    let Ok(plan) = dockerfile.plan(&options) else {
        return BTreeSet::new();
    };
    let sources = plan
        .stages()
        .flat_map(|stage| plan.sources(stage).chain([plan.base(stage)]));
    sources
        .filter_map(|source| match source {
            Source::Image(name) => Some(name.clone()),
            Source::Scratch | Source::Context | Source::Directory(_) | Source::Stage(_) => None,
        })
        .collect()
}

/// Prints progress until the build ends, and returns the image.
async fn show_progress(
    mut stream: tonic::Streaming<v1::ImageBuildProgress>,
    mut request_files: Option<oneshot::Sender<()>>,
    quiet: bool,
) -> Result<v1::ImageDone> {
    let mut done = None;
    // With `quiet`, buffer the current step's output to print it if the step fails.
    let mut buffered = Vec::new();
    while let Some(message) = stream.next().await {
        let message = match message {
            Ok(message) => message,
            Err(status) => {
                show_output(&buffered);
                return Err(rpc_error(status));
            }
        };
        match message.progress {
            Some(Progress::Status(_)) if quiet => buffered.clear(),
            Some(Progress::Status(status)) => note_line(&status),
            Some(Progress::Output(output)) if quiet => buffered.extend(output),
            Some(Progress::Output(output)) => show_output(&output),
            Some(Progress::Done(image)) => done = Some(image),
            Some(Progress::FilesWanted(_)) => {
                if !quiet {
                    note_line("sending the files of the build");
                }
                if let Some(request_files) = request_files.take() {
                    // Tell the upload task to send the files. If it has already failed, its error is reported
                    // when the build ends.
                    let _read = request_files.send(());
                }
            }
            Some(Progress::Exported(_) | Progress::StageImage(_)) | None => {}
        }
    }
    done.context("the daemon ended the build without a result; see its log")
}

fn show_output(output: &[u8]) {
    let text = String::from_utf8_lossy(output);
    // Ignore errors: a closed terminal should not abort the build.
    drop(
        std::io::stderr()
            .lock()
            .write_all(escape_controls(&text).as_bytes()),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_arguments_come_from_the_environment_too() {
        let given = ["A=1=2", "B=", "PATH", "NO_SUCH_NAME_HERE"].map(str::to_owned);
        let found = parse_build_args(&given).unwrap();
        assert_eq!((found["A"].as_str(), found["B"].as_str()), ("1=2", ""));
        assert_eq!(found["PATH"], std::env::var("PATH").unwrap());
        assert_eq!(found.len(), 3);
        assert!(parse_build_args(&["=x".to_owned()]).is_err());
    }

    #[test]
    fn parses_hosts_and_sizes() {
        for (text, expect) in [
            ("db:10.0.0.1", Some(("db", "10.0.0.1"))),
            ("db=::1", Some(("db", "::1"))),
            ("db:[fd00::2]", Some(("db", "fd00::2"))),
            ("db", None),
        ] {
            let found = parse_host(text).ok().map(|host| (host.name, host.address));
            let expect = expect.map(|(name, address)| (name.to_owned(), address.to_owned()));
            assert_eq!(found, expect, "{text}");
        }
        let sizes = ["64m", "4096", "1G", "x", "1x", "99999999999g"].map(|text| parse_size(text).ok());
        assert_eq!(
            sizes,
            [Some(64 << 20), Some(4096), Some(1 << 30), None, None, None]
        );
    }

    #[test]
    fn rejects_url_and_missing_directory() {
        for (name, expect) in [
            ("https://example.com/x.git", "clone it"),
            ("/nosuch", "not a directory"),
        ] {
            let error = check_directory(Path::new(name)).unwrap_err().to_string();
            assert!(error.contains(expect), "{error}");
        }
    }
}
