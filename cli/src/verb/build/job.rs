//! One build that is asked of a node: its options, the files that go along, and what is shown of it.
//!
//! The Dockerfile is read here first, so that its mistakes are named before anything is sent. Then the options go ahead,
//! and the files follow as an archive.

use super::context::{Context, Files};
use crate::{
    connect::Connection,
    failure::{hinted, usage},
    output::{note_line, visible},
    registry_login,
    wire::refused,
};
use anyhow::{Context as _, Result};
use shoal_api::v1::{self, image_build_progress::Progress, image_build_request::Request};
use shoal_dockerfile::{Dockerfile, IgnorePatterns, MAX_FILE_BYTES, Options, Platform, Source, parse};
use std::{
    collections::{BTreeMap, BTreeSet},
    io::{Read, Write},
    path::{Path, PathBuf},
};
use tokio::sync::oneshot;
use tokio_stream::StreamExt;

#[derive(Debug)]
pub(crate) struct Job {
    pub(super) files: Files,
    pub(super) options: v1::ImageBuildOptions,
}

impl Job {
    /// A build of a directory with the Dockerfile of this name, else its own.
    pub(crate) fn in_directory(
        root: PathBuf,
        file: Option<&str>,
        mut options: v1::ImageBuildOptions,
    ) -> Result<Self> {
        check_directory(&root)?;
        (options.file, options.dockerfile) = read_dockerfile(&root, file)?;
        Self::of(root, options)
    }

    /// The same with a Dockerfile that stands elsewhere; `name` is its name in errors.
    pub(crate) fn inline(
        root: PathBuf,
        (name, dockerfile): (String, Vec<u8>),
        mut options: v1::ImageBuildOptions,
    ) -> Result<Self> {
        check_directory(&root)?;
        (options.file, options.dockerfile) = (name, dockerfile);
        Self::of(root, options)
    }

    fn of(root: PathBuf, options: v1::ImageBuildOptions) -> Result<Self> {
        let ignore = read_ignore(&root, &options.file)?;
        let files = Files::Directory(Context { root, ignore });
        Ok(Self { files, options })
    }

    /// Has the node build the image. What happens is shown unless `quiet`.
    pub(crate) async fn carry_out(mut self, connection: &Connection, quiet: bool) -> Result<v1::ImageDone> {
        if !self.options.file_in_context {
            let parsed = parse(&self.options.file, &self.options.dockerfile)?;
            self.options.logins = logins(parsed, &self.options);
        }
        let files = self.files;
        let read = tokio::task::spawn_blocking(move || files.key().map(|key| (files, key)));
        let (files, key) = read.await.context("reading the files of the build")??;
        let (want, wanted) = key.map(|_| oneshot::channel()).unzip();
        self.options.context = key.map(|key| key.to_string()).unwrap_or_default();
        let first = v1::ImageBuildRequest {
            request: Some(Request::Options(self.options)),
        };
        let (upload, stream) = files.send(first, wanted, |data| v1::ImageBuildRequest {
            request: Some(Request::Data(data)),
        });
        let answer = match connection.local().image_build(stream).await {
            Ok(answer) => show(answer.into_inner(), want, quiet).await,
            Err(status) => Err(refused(status)),
        };
        // What went wrong here is the cause of what went wrong there.
        upload.finish().await?;
        answer
    }
}

fn check_directory(root: &Path) -> Result<()> {
    if root.is_dir() {
        return Ok(());
    }
    let name = root.display().to_string();
    let what = match name.contains("://") || name.starts_with("git@") || name.ends_with(".git") {
        true => "is an address, which builds do not fetch: clone it, and name the directory",
        false => "is no directory: a build needs one with the files that it may copy",
    };
    Err(usage(format!("{name} {what}")))
}

/// The Dockerfile's name for errors, and its bytes.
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
            "name the Dockerfile with --file, and the directory with its files after it",
        )
    })?;
    let bytes = read_bounded(opened).with_context(|| format!("cannot read {name}"))?;
    Ok((name, bytes))
}

/// One byte more than a Dockerfile may have says that there are more.
pub(super) fn read_bounded(source: impl Read) -> std::io::Result<Vec<u8>> {
    let limit = u64::try_from(MAX_FILE_BYTES)
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    let mut bytes = Vec::new();
    source.take(limit).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// The ignore file of this Dockerfile, else that of the directory.
fn read_ignore(root: &Path, dockerfile: &str) -> Result<IgnorePatterns> {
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

/// Build arguments as they are given: `NAME=VALUE`, or `NAME` for that of the environment.
pub(super) fn arguments(given: &[String]) -> Result<BTreeMap<String, String>> {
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
        // As in Docker, a name that the environment lacks too leaves the default.
        arguments.extend(value.map(|value| (name.to_owned(), value)));
    }
    Ok(arguments)
}

/// `NAME:ADDRESS` or `NAME=ADDRESS`; an IPv6 address has colons itself.
pub(super) fn host(text: &str) -> Result<v1::ImageBuildHost, String> {
    let (name, address) = text
        .split_once('=')
        .or_else(|| text.split_once(':'))
        .ok_or_else(|| format!("--add-host {text} has no address: expected NAME:ADDRESS"))?;
    Ok(v1::ImageBuildHost {
        name: name.to_owned(),
        address: address.trim_matches(['[', ']']).to_owned(),
    })
}

/// A size with its unit: `64m`, `1g`.
pub(super) fn bytes(text: &str) -> Result<u64, String> {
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
        .ok_or_else(|| format!("{text} is no size: expected a number and a unit, as 64m"))
}

/// The caller's logins for the registries of the images that are built on.
fn logins(dockerfile: Dockerfile, asked: &v1::ImageBuildOptions) -> Vec<v1::RegistryLogin> {
    let options = Options {
        build_arguments: asked.arguments.clone(),
        target: Some(asked.target.clone()).filter(|target| !target.is_empty()),
        platform: Platform::default(),
    };
    // What is wrong with the plan is said by the node, which knows its platform.
    let Ok(plan) = dockerfile.plan(&options) else {
        return Vec::new();
    };
    let sources = plan
        .stages()
        .flat_map(|stage| plan.sources(stage).chain([plan.base(stage)]));
    let images: BTreeSet<&String> = sources
        .filter_map(|source| match source {
            Source::Image(name) => Some(name),
            Source::Scratch | Source::Context | Source::Stage(_) => None,
        })
        .collect();
    images
        .into_iter()
        .filter_map(|image| registry_login::known(image))
        .collect()
}

/// Everything until the build has ended; its image.
async fn show(
    mut stream: tonic::Streaming<v1::ImageBuildProgress>,
    mut want: Option<oneshot::Sender<()>>,
    quiet: bool,
) -> Result<v1::ImageDone> {
    let mut done = None;
    // Of a step that fails nothing was shown yet.
    let mut hidden = Vec::new();
    while let Some(message) = stream.next().await {
        let message = match message {
            Ok(message) => message,
            Err(status) => {
                show_output(&hidden);
                return Err(refused(status));
            }
        };
        match message.progress {
            Some(Progress::Status(_)) if quiet => hidden.clear(),
            Some(Progress::Status(status)) => note_line(&status),
            Some(Progress::Output(output)) if quiet => hidden.extend(output),
            Some(Progress::Output(output)) => show_output(&output),
            Some(Progress::Done(image)) => done = Some(image),
            Some(Progress::FilesWanted(_)) => {
                if !quiet {
                    note_line("sending the files of the build");
                }
                if let Some(want) = want.take() {
                    // Whoever reads them may have failed; that is said at the end.
                    let _read = want.send(());
                }
            }
            None => {}
        }
    }
    done.context("the daemon ended the build without a result; its log may say why")
}

fn show_output(output: &[u8]) {
    let text = String::from_utf8_lossy(output);
    // A terminal that is gone is no reason to stop a build.
    drop(std::io::stderr().lock().write_all(visible(&text).as_bytes()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_arguments_come_from_the_environment_too() {
        let given = ["A=1=2", "B=", "PATH", "NO_SUCH_NAME_HERE"].map(str::to_owned);
        let found = arguments(&given).unwrap();
        assert_eq!((found["A"].as_str(), found["B"].as_str()), ("1=2", ""));
        assert_eq!(found["PATH"], std::env::var("PATH").unwrap());
        assert_eq!(found.len(), 3);
        assert!(arguments(&["=x".to_owned()]).is_err());
    }

    #[test]
    fn hosts_and_sizes() {
        for (text, expect) in [
            ("db:10.0.0.1", Some(("db", "10.0.0.1"))),
            ("db=::1", Some(("db", "::1"))),
            ("db:[fd00::2]", Some(("db", "fd00::2"))),
            ("db", None),
        ] {
            let found = host(text).ok().map(|host| (host.name, host.address));
            let expect = expect.map(|(name, address)| (name.to_owned(), address.to_owned()));
            assert_eq!(found, expect, "{text}");
        }
        let sizes = ["64m", "4096", "1G", "x", "1x", "99999999999g"].map(|text| bytes(text).ok());
        assert_eq!(
            sizes,
            [Some(64 << 20), Some(4096), Some(1 << 30), None, None, None]
        );
    }

    #[test]
    fn an_address_is_no_directory() {
        for (name, expect) in [
            ("https://example.com/x.git", "clone it"),
            ("/nosuch", "no directory"),
        ] {
            let error = check_directory(Path::new(name)).unwrap_err().to_string();
            assert!(error.contains(expect), "{error}");
        }
    }
}
