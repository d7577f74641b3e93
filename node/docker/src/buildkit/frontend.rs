//! Parses the options of BuildKit's Dockerfile frontend.
//!
//! An unsupported option is rejected under the name of the CLI flag that sets it.

use super::control::HOST_GATEWAY;
use crate::builds::limits::{LIMIT_NAMES, parse_limits};
use shoal_api::v1::{self, image_build_context::Source};
use std::collections::BTreeMap;
use tonic::Status;

/// Frontend images that Shoal's own Dockerfile parser stands in for, as named by `# syntax=` and by clients.
const FRONTENDS: [&str; 2] = ["docker/dockerfile", "docker/dockerfile-upstream"];

/// Options that do not affect the build result.
const IGNORED: [&str; 6] = [
    "cache-from",
    "cache-imports",
    "cmdline",
    "dockerfilekey",
    "frontend.caps",
    "multi-platform",
];

/// Unsupported options, with the flag to name in the error.
const UNSUPPORTED: [(&str, &str); 5] = [
    ("cgroup-parent", "--cgroup-parent"),
    ("cpusetmems", "--cpuset-mems"),
    ("requestid", "--check and --call"),
    ("context", "a URL as the context"),
    ("source", "a frontend other than docker/dockerfile"),
];

/// Build options, without the Dockerfile and the context.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct FrontendOptions {
    pub(super) options: v1::ImageBuildOptions,
    /// Session id by directory name, for directories not served by the build's own session.
    pub(super) sessions: BTreeMap<String, String>,
    /// The client's names of the directories of `--build-context`. They are uploaded after the main context.
    pub(super) directories: Vec<String>,
}

fn unsupported(feature: &str) -> Status {
    Status::unimplemented(format!("{feature} is not supported by Shoal"))
}

pub(super) fn parse(frontend: &str, pairs: BTreeMap<String, String>) -> Result<FrontendOptions, Status> {
    if !matches!(frontend, "dockerfile.v0" | "gateway.v0") {
        return Err(unsupported(&format!("the frontend {frontend:?}")));
    }
    let mut parsed = FrontendOptions::default();
    parsed.options.file = "Dockerfile".to_owned();
    parsed.options.limits = Some(parse_limits(|name| pairs.get(name).cloned().unwrap_or_default()));
    for (key, value) in pairs {
        parsed.set(&key, value)?;
    }
    Ok(parsed)
}

impl FrontendOptions {
    fn set(&mut self, key: &str, value: String) -> Result<(), Status> {
        let options = &mut self.options;
        if let Some((kind, name)) = key.split_once(':') {
            match kind {
                "build-arg" => {
                    options.arguments.insert(name.to_owned(), value);
                }
                "label" => {
                    options.labels.insert(name.to_owned(), value);
                }
                "local-sessionid" => {
                    self.sessions.insert(name.to_owned(), value);
                }
                "context" => return self.add_context(name, &value),
                "attest" if value == "disabled=true" => {}
                "attest" => return Err(unsupported(&format!("--attest type={name}"))),
                "sharedkey" | "vcs" => {}
                _ => return Err(unsupported(&format!("the option {key:?}"))),
            }
            return Ok(());
        }
        match key {
            "filename" => options.file = value,
            "target" => options.target = value,
            "platform" => options.platform = value,
            "no-cache" if value.is_empty() => options.no_cache = true,
            "no-cache" => options.no_cache_stages = value.split(',').map(str::to_owned).collect(),
            "hostname" => {
                options
                    .arguments
                    .insert("BUILDKIT_SANDBOX_HOSTNAME".to_owned(), value);
            }
            "ulimit" => {
                options.limits.get_or_insert_default().ulimits =
                    value.split(',').map(parse_ulimit).collect::<Result<_, _>>()?;
            }
            "image-resolve-mode" => options.pull = value == "pull",
            "force-network-mode" => options.network = value,
            "add-hosts" => options.hosts = value.split(',').map(parse_host).collect::<Result<_, _>>()?,
            "shm-size" => {
                let size = value.parse();
                let size =
                    size.map_err(|_bad| Status::invalid_argument(format!("--shm-size: found {value:?}")))?;
                options.shm_bytes = Some(size);
            }
            "source" if FRONTENDS.contains(&value.split([':', '@']).next().unwrap_or_default()) => {}
            _ if IGNORED.contains(&key) || LIMIT_NAMES.contains(&key) => {}
            _ => {
                let flag = UNSUPPORTED.iter().find(|(known, _)| *known == key);
                return Err(match flag {
                    Some((_, flag)) => unsupported(flag),
                    None => unsupported(&format!("the option {key:?}")),
                });
            }
        }
        Ok(())
    }

    fn add_context(&mut self, name: &str, value: &str) -> Result<(), Status> {
        let source = if let Some(image) = value.strip_prefix("docker-image://") {
            Source::Image(image.to_owned())
        } else if let Some(directory) = value.strip_prefix("local:") {
            self.directories.push(directory.to_owned());
            Source::Directory(self.directories.len().to_string())
        } else {
            return Err(unsupported(&format!(
                "--build-context {name} with anything but a directory or an image"
            )));
        };
        self.options.named_contexts.push(v1::ImageBuildContext {
            name: name.to_owned(),
            source: Some(source),
        });
        Ok(())
    }
}

/// Parses `NAME=SOFT:HARD` or `NAME=LIMIT`. A negative limit is unlimited.
fn parse_ulimit(text: &str) -> Result<(String, v1::Ulimit), Status> {
    let limit = |text: &str| Some(u64::try_from(text.parse::<i64>().ok()?).unwrap_or(u64::MAX));
    let parsed = text.split_once('=').and_then(|(name, limits)| {
        let (soft, hard) = limits.split_once(':').unwrap_or((limits, limits));
        let soft = limit(soft)?;
        let hard = limit(hard)?;
        Some((name.to_owned(), v1::Ulimit { soft, hard }))
    });
    parsed
        .ok_or_else(|| Status::invalid_argument(format!("--ulimit: expected NAME=SOFT:HARD, found {text:?}")))
}

fn parse_host(text: &str) -> Result<v1::ImageBuildHost, Status> {
    let (name, address) = text.split_once('=').ok_or_else(|| {
        Status::invalid_argument(format!("--add-host: expected NAME=ADDRESS, found {text:?}"))
    })?;
    let address = match address.trim_matches(['[', ']']) {
        HOST_GATEWAY => "host-gateway",
        address => address,
    };
    Ok(v1::ImageBuildHost {
        name: name.to_owned(),
        address: address.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_pairs(pairs: &[(&str, &str)]) -> Result<FrontendOptions, Status> {
        let pairs = pairs
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        parse("dockerfile.v0", pairs.collect())
    }

    #[test]
    fn parses_buildx_options() {
        let parsed = parse_pairs(&[
            ("filename", "Other"),
            ("build-arg:V", "7"),
            ("build-arg:BUILDKIT_INLINE_CACHE", "1"),
            ("label:a", "b"),
            ("no-cache", ""),
            ("image-resolve-mode", "local"),
            ("add-hosts", "db=10.0.0.1,here=192.0.2.254"),
            ("sharedkey:localdir:context", "x"),
            ("vcs:revision", "y"),
            ("local-sessionid:context", "s1"),
            ("shm-size", "64"),
            ("context:files", "local:files"),
            ("ulimit", "nofile=7:8"),
        ]);
        let parsed = parsed.unwrap();
        assert_eq!(parsed.directories, ["files"]);
        assert_eq!(
            parsed.options.named_contexts[0].source,
            Some(Source::Directory("1".to_owned()))
        );
        assert_eq!(parsed.options.limits.as_ref().unwrap().ulimits["nofile"].hard, 8);
        let options = &parsed.options;
        assert_eq!((options.file.as_str(), options.arguments.len()), ("Other", 2));
        assert!(options.no_cache && !options.pull && options.labels["a"] == "b");
        let hosts: Vec<&str> = options
            .hosts
            .iter()
            .map(|parse_host| parse_host.address.as_str())
            .collect();
        assert_eq!(hosts, ["10.0.0.1", "host-gateway"]);
        assert_eq!(
            (parsed.sessions["context"].as_str(), options.shm_bytes),
            ("s1", Some(64))
        );
    }

    #[test]
    fn unsupported_option_names_its_flag() {
        for (key, value, expect) in [
            ("requestid", "frontend.lint", "--check"),
            ("context:other", "input:other", "--build-context other with"),
            ("context", "https://example.invalid/a.git", "a URL as the context"),
            ("source", "example/frontend:1", "a frontend other"),
            ("unheard-of", "1", "the option \"unheard-of\" is"),
        ] {
            let error = parse_pairs(&[(key, value)]).unwrap_err();
            assert!(error.message().starts_with(expect), "{error}");
        }
        assert!(parse_pairs(&[("source", "docker/dockerfile:1")]).is_ok());
        assert!(parse("other.v0", BTreeMap::new()).is_err());
    }
}
