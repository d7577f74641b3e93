//! Parses `RUN --mount=…`. Mounted files never become part of a layer.
//!
//! Bind mounts expose files of the context, a stage or an image. Caches persist between builds. Secrets are
//! never stored.

use crate::{
    error::{Problem, quote},
    expand::Expander,
    instruction::MountSpec,
    path,
    plan::Source,
};
use shoal_core::model::syntax::nearest;

/// A mount of a RUN step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mount {
    /// Absolute, normalised path.
    pub target: String,
    pub read_only: bool,
    pub kind: MountKind,
}

/// The type of a mount, with its options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountKind {
    /// Files from the context, a stage or an image. Writes are discarded.
    Bind {
        from: Source,
        /// Path relative to the root of `from`.
        source: String,
    },
    /// A directory that persists between builds under its ID.
    Cache {
        id: String,
        sharing: CacheSharing,
        /// The source of its initial content, if any.
        from: Option<(Source, String)>,
        owner: (u32, u32),
        mode: u32,
    },
    /// A tmpfs. A size of 0 means the kernel's default.
    Tmpfs { size_bytes: u64 },
    /// A secret from the caller, as a file or, with `env`, as an environment variable.
    Secret {
        id: String,
        required: bool,
        env: Option<String>,
        /// Whether the secret is mounted as a file. With `env`, it is only if a target is given.
        is_file: bool,
        owner: (u32, u32),
        mode: u32,
    },
}

/// How concurrent builds share a cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CacheSharing {
    /// Both builds use the same cache directory.
    #[default]
    Shared,
    /// The second build gets a new cache directory.
    Private,
    /// The second build waits.
    Locked,
}

const TYPES: [&str; 5] = ["bind", "cache", "tmpfs", "secret", "ssh"];

const KEYS: [&str; 19] = [
    "type",
    "from",
    "source",
    "src",
    "target",
    "dst",
    "destination",
    "readonly",
    "ro",
    "readwrite",
    "rw",
    "id",
    "env",
    "sharing",
    "required",
    "size",
    "mode",
    "uid",
    "gid",
];

impl MountSpec {
    /// Extracts only `from`, which stage planning needs. The other options may contain variables.
    pub(crate) fn new(text: String) -> Result<Self, Problem> {
        let mut from = None;
        for field in split_fields(&text) {
            if let Some((key, value)) = field.split_once('=')
                && key.eq_ignore_ascii_case("from")
            {
                from = Some(value.to_owned()).filter(|value| !value.is_empty());
            }
        }
        if from.as_ref().is_some_and(|from| from.contains('$')) {
            return Err(
                "from= of --mount takes no variables; write FROM $… AS name, and name here".to_owned(),
            );
        }
        Ok(Self { text, from })
    }
}

impl MountSpec {
    /// Returns the secret ID if this is a secret mount whose ID has no variables.
    pub(crate) fn secret_id(&self) -> Option<String> {
        let fields = split_fields(&self.text);
        let value = |keys: &[&str]| {
            let pairs = fields.iter().filter_map(|field| field.split_once('='));
            let found = pairs.filter(|(key, _)| keys.iter().any(|known| key.eq_ignore_ascii_case(known)));
            found.map(|(_, value)| value).next_back()
        };
        if !value(&["type"])?.eq_ignore_ascii_case("secret") {
            return None;
        }
        let from_target = || value(&["target", "dst", "destination"]).map(file_name);
        let id = value(&["source", "src"]).or_else(|| value(&["id"]));
        let id = id.or_else(from_target)?;
        (!id.is_empty() && !id.contains('$')).then(|| id.to_owned())
    }
}

/// The parsed options of a mount.
#[derive(Debug, Default)]
struct MountOptions {
    kind: String,
    source: String,
    target: String,
    read_only: Option<bool>,
    id: String,
    sharing: Option<CacheSharing>,
    required: bool,
    size_bytes: u64,
    mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
    env: Option<String>,
}

/// Expands and parses a `--mount`. `from` is the resolved source of its `from=`.
pub(crate) fn parse(
    spec: &MountSpec,
    from: Option<Source>,
    expander: Expander<'_>,
    directory: &str,
) -> Result<Mount, Problem> {
    let mut options = MountOptions {
        kind: "bind".to_owned(),
        ..MountOptions::default()
    };
    for field in split_fields(&spec.text) {
        let (key, value) = match field.split_once('=') {
            Some((key, value)) => (key, Some(expander.word(value)?)),
            None => (field.as_str(), None),
        };
        options.set(&key.to_ascii_lowercase(), value)?;
    }
    options.check()?;
    let owner = (options.uid.unwrap_or(0), options.gid.unwrap_or(0));
    let source = path::clean(&options.source);
    let (read_only, kind) = match options.kind.as_str() {
        "cache" => {
            // As in BuildKit, an owner or a mode without `source` asks for a new, empty directory.
            let is_seeded = !source.is_empty() || options.uid.or(options.gid).or(options.mode).is_none();
            let kind = MountKind::Cache {
                id: match options.id.as_str() {
                    "" => path::join(directory, &options.target),
                    id => id.to_owned(),
                },
                sharing: options.sharing.unwrap_or_default(),
                from: if is_seeded {
                    from.map(|from| (from, source))
                } else {
                    None
                },
                owner,
                mode: options.mode.unwrap_or(0o755),
            };
            (false, kind)
        }
        "tmpfs" => {
            let size_bytes = options.size_bytes;
            (false, MountKind::Tmpfs { size_bytes })
        }
        "secret" => return options.into_secret_mount(owner, directory),
        "ssh" => return Err("--mount=type=ssh is not supported; use a secret with the key".to_owned()),
        _ => {
            let from = from.unwrap_or(Source::Context);
            (true, MountKind::Bind { from, source })
        }
    };
    let target = path::join(directory, &options.target);
    if target == "/" {
        return Err("--mount would cover everything; write target= and a directory other than /".to_owned());
    }
    Ok(Mount {
        target,
        read_only: options.read_only.unwrap_or(read_only),
        kind,
    })
}

impl MountOptions {
    fn set(&mut self, key: &str, value: Option<String>) -> Result<(), Problem> {
        let parse_bool = |value: Option<String>| match value.as_deref() {
            None | Some("1" | "t" | "T" | "true" | "TRUE" | "True") => Ok(true),
            Some("0" | "f" | "F" | "false" | "FALSE" | "False") => Ok(false),
            Some(other) => Err(format!(
                "{key}= of --mount is true or false, found {}",
                quote(other)
            )),
        };
        match key {
            "readonly" | "ro" => self.read_only = Some(parse_bool(value)?),
            "readwrite" | "rw" => self.read_only = Some(!parse_bool(value)?),
            "required" => self.required = parse_bool(value)?,
            _ => return self.set_value(key, value),
        }
        Ok(())
    }

    fn set_value(&mut self, key: &str, value: Option<String>) -> Result<(), Problem> {
        let Some(value) = value else {
            return Err(format!("{key} of --mount has no value; write {key}=…"));
        };
        let number = |radix| {
            u32::from_str_radix(&value, radix)
                .map_err(|_bad| format!("{key}= of --mount is a number, found {}", quote(&value)))
        };
        match key {
            "type" => {
                self.kind = one_of(&value.to_ascii_lowercase(), &TYPES, "a type of --mount")?.to_owned();
            }
            "from" => {}
            "source" | "src" => self.source = value,
            "target" | "dst" | "destination" => self.target = value,
            "id" => self.id = value,
            "env" => self.env = Some(value),
            "mode" => self.mode = Some(number(8)? & 0o7777),
            "uid" => self.uid = Some(number(10)?),
            "gid" => self.gid = Some(number(10)?),
            "size" => {
                self.size_bytes = parse_size(&value)
                    .ok_or_else(|| format!("size= of --mount is for example 64m, found {}", quote(&value)))?;
            }
            "sharing" => {
                let known = ["shared", "private", "locked"];
                self.sharing = Some(
                    match one_of(&value.to_ascii_lowercase(), &known, "sharing= of --mount")? {
                        "private" => CacheSharing::Private,
                        "locked" => CacheSharing::Locked,
                        _ => CacheSharing::Shared,
                    },
                );
            }
            other => {
                one_of(other, &KEYS, "an option of --mount")?;
            }
        }
        Ok(())
    }

    /// Rejects options that do not apply to the mount's type.
    fn check(&self) -> Result<(), Problem> {
        let kind = self.kind.as_str();
        let owned = matches!(kind, "cache" | "secret" | "ssh");
        for (given, allowed, key) in [
            (self.sharing.is_some(), kind == "cache", "sharing"),
            (self.size_bytes > 0, kind == "tmpfs", "size"),
            (self.required, matches!(kind, "secret" | "ssh"), "required"),
            (self.env.is_some(), kind == "secret", "env"),
            (self.mode.is_some(), owned, "mode"),
            (self.uid.is_some(), owned, "uid"),
            (self.gid.is_some(), owned, "gid"),
        ] {
            if given && !allowed {
                return Err(format!("--mount=type={kind} has no option {key}; remove it"));
            }
        }
        Ok(())
    }

    fn into_secret_mount(self, owner: (u32, u32), directory: &str) -> Result<Mount, Problem> {
        let names = [self.source.as_str(), &self.id, file_name(&self.target)];
        let id = names.into_iter().find(|name| !name.is_empty());
        let id = id
            .ok_or("--mount=type=secret has no id; write id= and the secret's name")?
            .to_owned();
        let target = match self.target.as_str() {
            "" => format!("/run/secrets/{}", file_name(&id)),
            target => path::join(directory, target),
        };
        Ok(Mount {
            target,
            read_only: true,
            kind: MountKind::Secret {
                id,
                required: self.required,
                is_file: self.env.is_none() || !self.target.is_empty(),
                env: self.env,
                owner,
                mode: self.mode.unwrap_or(0o400),
            },
        })
    }
}

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn one_of<'a>(word: &str, known: &[&'a str], description: &str) -> Result<&'a str, Problem> {
    known.iter().copied().find(|known| *known == word).ok_or_else(|| {
        let list = known.join(", ");
        let suggestion = nearest(word, known.iter().copied());
        let suggestion = suggestion
            .map(|suggestion| format!("; did you mean {suggestion}?"))
            .unwrap_or_default();
        format!(
            "{} is not {description}: expected one of {list}{suggestion}",
            quote(word)
        )
    })
}

/// Splits at commas outside double quotes.
fn split_fields(text: &str) -> Vec<String> {
    let mut fields = vec![String::new()];
    let mut quoted = false;
    for next in text.chars() {
        match next {
            '"' => quoted = !quoted,
            ',' if !quoted => fields.push(String::new()),
            other => fields.last_mut().into_iter().for_each(|field| field.push(other)),
        }
    }
    fields.retain(|field| !field.is_empty());
    fields
}

/// Parses a size such as `64m`, `1g` or `4096`, in binary units.
fn parse_size(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let shift = match text[digits.len()..].to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return None,
    };
    digits.parse::<u64>().ok()?.checked_mul(1 << shift)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn mount(text: &str) -> Result<Mount, Problem> {
        let variables = BTreeMap::from([("ID".to_owned(), "one".to_owned())]);
        let expander = Expander {
            variables: &variables,
            escape: '\\',
        };
        parse(&MountSpec::new(text.to_owned())?, None, expander, "/srv")
    }

    #[test]
    fn parses_mount_types() {
        let found = mount("type=cache,target=/c,id=$ID,sharing=locked,uid=5,mode=0700").unwrap();
        let expect = MountKind::Cache {
            id: "one".into(),
            sharing: CacheSharing::Locked,
            from: None,
            owner: (5, 0),
            mode: 0o700,
        };
        assert_eq!(
            (found.target.as_str(), found.read_only, found.kind),
            ("/c", false, expect)
        );
        let found = mount("source=a/../b,dst=c,rw").unwrap();
        let source = "b".to_owned();
        let from = Source::Context;
        assert_eq!((found.target.as_str(), found.read_only), ("/srv/c", false));
        assert_eq!(found.kind, MountKind::Bind { from, source });
        let found = mount("type=tmpfs,size=64m,target=/t").unwrap();
        assert_eq!(found.kind, MountKind::Tmpfs { size_bytes: 64 << 20 });
        let found = mount("type=secret,id=token").unwrap();
        assert_eq!(
            (found.target.as_str(), found.read_only),
            ("/run/secrets/token", true)
        );
    }

    #[test]
    fn extracts_secret_id_before_expansion() {
        for (text, expect) in [
            ("type=secret,id=token", Some("token")),
            ("type=secret,target=/root/.netrc", Some(".netrc")),
            ("type=secret,id=$ID", None),
            ("type=cache,id=token,target=/c", None),
            ("target=/a", None),
        ] {
            let spec = MountSpec::new(text.to_owned()).unwrap();
            assert_eq!(spec.secret_id().as_deref(), expect, "{text}");
        }
    }

    #[test]
    fn reports_errors() {
        for (text, expect) in [
            ("type=cahce,target=/a", "did you mean cache?"),
            ("type=cache,target=..", "other than /"),
            ("target=/", "other than /"),
            ("target", "no value"),
            ("type=bind,target=/a,sharing=locked", "no option sharing"),
            ("type=tmpfs,target=/a,size=x", "64m"),
            ("type=secret", "no id"),
            ("from=$A,target=/a", "no variables"),
            ("tagret=/a", "did you mean target?"),
            ("type=secret,id=a,evn=A", "did you mean env?"),
            ("type=ssh", "not supported"),
            ("type=cache,target=/a,uid=x", "number"),
        ] {
            let problem = mount(text).unwrap_err();
            assert!(problem.contains(expect), "{text}: {problem}");
        }
    }
}
