//! Parses one statement into an instruction with its flags and arguments.
//!
//! A valid but unsupported flag is recorded in the instruction instead of failing the parse, so that it is
//! harmless in a stage that is not built.

use crate::{
    error::{Problem, quote},
    expand::Variables,
    heredoc::parse_heredoc,
    instruction::{Command, CopySpec, Instruction, MountSpec, RunSpec},
    lines::Statement,
    settings::HealthCheck,
    words::{first_word, is_blank, json_list, plain_words, quoted_words, split_flags},
};
use shoal_core::model::syntax::{nearest, parse_duration};
use std::time::Duration;

const INSTRUCTIONS: [&str; 18] = [
    "ADD",
    "ARG",
    "CMD",
    "COPY",
    "ENTRYPOINT",
    "ENV",
    "EXPOSE",
    "FROM",
    "HEALTHCHECK",
    "LABEL",
    "MAINTAINER",
    "ONBUILD",
    "RUN",
    "SHELL",
    "STOPSIGNAL",
    "USER",
    "VOLUME",
    "WORKDIR",
];

/// An instruction, and the error to report if it is evaluated but unsupported.
pub(crate) type ParsedInstruction = (Instruction, Option<String>);

/// The flags of one instruction.
pub(crate) struct Flags {
    keyword: String,
    given: Vec<(String, Option<String>)>,
}

impl Flags {
    pub(crate) fn new(keyword: &str, given: Vec<String>, known: &[&str]) -> Result<Self, Problem> {
        let given = given.into_iter().map(|flag| {
            let flag = flag.trim_start_matches("--");
            let (name, value) = flag
                .split_once('=')
                .map_or((flag, None), |(name, value)| (name, Some(value)));
            if known.contains(&name) {
                return Ok((name.to_owned(), value.map(str::to_owned)));
            }
            let expected = match nearest(name, known.iter().copied()) {
                Some(suggestion) => format!("did you mean --{suggestion}?"),
                None if known.is_empty() => "it has none".to_owned(),
                None => format!("expected one of --{}", known.join(", --")),
            };
            Err(format!("{keyword} has no flag --{name}; {expected}"))
        });
        Ok(Self {
            keyword: keyword.to_owned(),
            given: given.collect::<Result<_, _>>()?,
        })
    }

    fn all(&self, name: &str) -> Result<Vec<String>, Problem> {
        let matching = self.given.iter().filter(|(known, _)| known == name);
        let missing = || format!("--{name} of {} has no value; write --{name}=…", self.keyword);
        matching
            .map(|(_, value)| value.clone().ok_or_else(missing))
            .collect()
    }

    pub(crate) fn one(&self, name: &str) -> Result<Option<String>, Problem> {
        let mut all = self.all(name)?;
        if all.len() > 1 {
            return Err(format!("{} has --{name} twice; remove one", self.keyword));
        }
        Ok(all.pop())
    }

    /// Parses a boolean flag, which is true without a value.
    fn boolean(&self, name: &str) -> Result<Option<bool>, Problem> {
        let Some((_, value)) = self.given.iter().find(|(known, _)| known == name) else {
            return Ok(None);
        };
        match value.as_deref() {
            None | Some("true" | "1") => Ok(Some(true)),
            Some("false" | "0") => Ok(Some(false)),
            Some(other) => Err(format!(
                "--{name} of {} is true or false, found {}",
                self.keyword,
                quote(other)
            )),
        }
    }

    /// Returns an error message for the first of `names` that is present and not `false`.
    fn unsupported(&self, names: &[&str]) -> Option<String> {
        let on = |value: &Option<String>| value.as_deref() != Some("false");
        let mut given = self.given.iter();
        let (name, _) = given.find(|(name, value)| names.contains(&name.as_str()) && on(value))?;
        Some(format!(
            "{} --{name} is not supported; write this step without it",
            self.keyword
        ))
    }
}

/// Parses any instruction other than FROM.
pub(crate) fn parse_instruction(statement: &Statement, escape: char) -> Result<ParsedInstruction, Problem> {
    let (keyword, rest) = first_word(&statement.text);
    let keyword = keyword.to_ascii_uppercase();
    if !INSTRUCTIONS.contains(&keyword.as_str()) {
        let suggestion = nearest(&keyword, INSTRUCTIONS);
        let suggestion = suggestion.map_or_else(
            || {
                "each line must begin with an instruction, unless the previous one ends in a backslash"
                    .to_owned()
            },
            |suggestion| format!("did you mean {suggestion}?"),
        );
        return Err(format!("{} is not an instruction; {suggestion}", quote(&keyword)));
    }
    if keyword == "ONBUILD" {
        return Ok((parse_on_build(statement, rest, escape)?, None));
    }
    let (given, arguments) = split_flags(rest);
    let known: &[&str] = match keyword.as_str() {
        "ADD" => &[
            "chown",
            "chmod",
            "link",
            "keep-git-dir",
            "checksum",
            "exclude",
            "unpack",
        ],
        "COPY" => &["from", "chown", "chmod", "link", "parents", "exclude"],
        "RUN" => &["mount", "network", "security", "device"],
        "HEALTHCHECK" => &["interval", "timeout", "start-period", "start-interval", "retries"],
        _ => &[],
    };
    let flags = Flags::new(&keyword, given, known)?;
    if arguments.is_empty() && !matches!(keyword.as_str(), "CMD" | "ENTRYPOINT" | "RUN") {
        return Err(format!(
            "{keyword} has no arguments; write them after it, or remove the line"
        ));
    }
    let whole = || arguments.trim_end().to_owned();
    Ok((
        match keyword.as_str() {
            "ADD" | "COPY" => return parse_copy(&flags, arguments, statement),
            "RUN" => return parse_run(&flags, arguments, statement),
            "ARG" => Instruction::Arg(parse_args(arguments, escape)?),
            "ENV" => Instruction::Env(parse_pairs(&keyword, arguments, escape)?),
            "LABEL" => Instruction::Label(parse_pairs(&keyword, arguments, escape)?),
            "CMD" => Instruction::Cmd(parse_command(arguments)?),
            "ENTRYPOINT" => Instruction::Entrypoint(parse_command(arguments)?),
            "EXPOSE" => Instruction::Expose(plain_words(arguments)),
            "VOLUME" => Instruction::Volume(parse_volumes(arguments)?),
            "HEALTHCHECK" => Instruction::HealthCheck(parse_health_check(&flags, arguments)?),
            "SHELL" => match json_list(arguments)? {
                Some(shell) if !shell.is_empty() => Instruction::Shell(shell),
                _ => return Err("SHELL is a JSON list, for example [\"/bin/bash\", \"-c\"]".to_owned()),
            },
            "MAINTAINER" => Instruction::Maintainer(whole()),
            "STOPSIGNAL" => Instruction::StopSignal(whole()),
            "USER" => Instruction::User(whole()),
            "WORKDIR" => Instruction::WorkDir(whole()),
            other => return Err(format!("unexpected {other}; expected another instruction")),
        },
        None,
    ))
}

fn parse_command(text: &str) -> Result<Command, Problem> {
    Ok(match json_list(text)? {
        Some(list) => Command::Exec(list),
        None => Command::Shell(text.trim_end().to_owned()),
    })
}

fn parse_list(text: &str) -> Result<Vec<String>, Problem> {
    Ok(json_list(text)?.unwrap_or_else(|| plain_words(text)))
}

fn parse_volumes(text: &str) -> Result<Vec<String>, Problem> {
    let volumes: Vec<String> = parse_list(text)?
        .iter()
        .map(|path| path.trim().to_owned())
        .collect();
    if volumes.is_empty() || volumes.iter().any(String::is_empty) {
        return Err("VOLUME has an empty path; write a directory of the container".to_owned());
    }
    Ok(volumes)
}

/// Parses `name=value …`, or the legacy form `name value`, whose value is the rest of the line.
fn parse_pairs(keyword: &str, text: &str, escape: char) -> Result<Vec<(String, String)>, Problem> {
    let words = quoted_words(text, escape);
    let named = |name: &str, value: &str| {
        if name.is_empty() {
            return Err(format!(
                "{keyword} has a value without a name; write {keyword} name=value"
            ));
        }
        Ok((name.to_owned(), value.to_owned()))
    };
    if !words.first().is_some_and(|first| first.contains('=')) {
        let (name, value) = text
            .split_once(is_blank)
            .ok_or_else(|| format!("{keyword} {text} has no value; write {keyword} {text}=value"))?;
        return Ok(vec![named(name, value.trim_start_matches(is_blank))?]);
    }
    let pair = |pair: &&str| match pair.split_once('=') {
        Some((name, value)) => named(name, value),
        None => Err(format!(
            "expected name=value in {keyword}, found {}; quote a value that contains spaces",
            quote(pair)
        )),
    };
    words.iter().map(pair).collect()
}

fn parse_args(text: &str, escape: char) -> Result<Vec<(String, Option<String>)>, Problem> {
    let words = quoted_words(text, escape).into_iter();
    words
        .map(|word| match word.split_once('=') {
            Some(("", _)) => Err("ARG has a value without a name; write ARG name=value".to_owned()),
            Some((name, value)) => Ok((name.to_owned(), Some(value.to_owned()))),
            None => Ok((word.to_owned(), None)),
        })
        .collect()
}

fn parse_copy(flags: &Flags, arguments: &str, statement: &Statement) -> Result<ParsedInstruction, Problem> {
    let add = flags.keyword == "ADD";
    let mut paths = parse_list(arguments)?;
    let target = paths.pop().filter(|_target| !paths.is_empty());
    let Some(target) = target else {
        let keyword = &flags.keyword;
        return Err(format!(
            "{keyword} needs a source and a target; write {keyword} source target"
        ));
    };
    if parse_heredoc(&target).is_some() {
        return Err("a here-document is a source, and a target follows it".to_owned());
    }
    let from = flags.one("from")?.filter(|from| !from.is_empty());
    if from.as_ref().is_some_and(|from| from.contains('$')) {
        return Err("--from takes no variables; write FROM $… AS name, and --from=name here".to_owned());
    }
    let mut contents = Vec::new();
    if !statement.heredocs.is_empty() {
        paths.retain(|path| {
            let named = parse_heredoc(path).map(|found| found.name);
            let found = statement
                .heredocs
                .iter()
                .find(|known| named.as_ref() == Some(&known.name));
            contents.extend(found.cloned());
            found.is_none()
        });
    }
    let copy = CopySpec {
        add,
        from,
        chown: flags.one("chown")?.unwrap_or_default(),
        chmod: flags.one("chmod")?.unwrap_or_default(),
        checksum: flags.one("checksum")?.unwrap_or_default(),
        exclude: flags.all("exclude")?,
        parents: flags.boolean("parents")?.unwrap_or(false),
        unpack: flags.boolean("unpack")?,
        keep_git_dir: flags.boolean("keep-git-dir")?.unwrap_or(false),
        sources: paths,
        contents,
        target,
    };
    Ok((Instruction::Copy(copy), None))
}

fn parse_run(flags: &Flags, arguments: &str, statement: &Statement) -> Result<ParsedInstruction, Problem> {
    let command = parse_command(arguments)?;
    if matches!(&command, Command::Exec(list) if list.is_empty()) || arguments.is_empty() {
        return Err("RUN has no command; write one, or remove the line".to_owned());
    }
    let network = flags.one("network")?.filter(|network| network != "default");
    if let Some(other) = network
        .as_ref()
        .filter(|network| !matches!(network.as_str(), "none" | "host"))
    {
        return Err(format!(
            "--network of RUN is default, none or host, found {}",
            quote(other)
        ));
    }
    let security = flags.one("security")?.filter(|security| security != "sandbox");
    let unsupported = security.and_then(|_other| flags.unsupported(&["security"]));
    let unsupported = unsupported.or_else(|| flags.unsupported(&["device"]));
    let run = RunSpec {
        command,
        heredocs: statement.heredocs.clone(),
        mounts: flags
            .all("mount")?
            .into_iter()
            .map(MountSpec::new)
            .collect::<Result<_, _>>()?,
        network,
    };
    Ok((Instruction::Run(run), unsupported))
}

fn parse_health_check(flags: &Flags, arguments: &str) -> Result<HealthCheck, Problem> {
    let (keyword, rest) = first_word(arguments);
    let test = match (keyword.to_ascii_uppercase().as_str(), rest) {
        ("NONE", "") => vec!["NONE".to_owned()],
        ("CMD", rest) if !rest.is_empty() => match parse_command(rest)? {
            Command::Exec(list) if list.is_empty() => return Err("HEALTHCHECK CMD has no command".to_owned()),
            Command::Exec(list) => std::iter::once("CMD".to_owned()).chain(list).collect(),
            Command::Shell(line) => vec!["CMD-SHELL".to_owned(), line],
        },
        _ => return Err("HEALTHCHECK is followed by NONE, or by CMD and a command".to_owned()),
    };
    let duration = |name: &str| -> Result<Option<Duration>, Problem> {
        let Some(text) = flags.one(name)? else {
            return Ok(None);
        };
        let found =
            parse_duration(&text).filter(|found| found.is_zero() || *found >= Duration::from_millis(1));
        let bad = || {
            format!(
                "--{name} of HEALTHCHECK is for example 30s or 1m30s, found {}",
                quote(&text)
            )
        };
        Ok(Some(found.ok_or_else(bad)?).filter(|found| !found.is_zero()))
    };
    let retries = flags.one("retries")?.map(|text| {
        let bad = |_bad| format!("--retries of HEALTHCHECK is a number, found {}", quote(&text));
        text.parse::<u32>().map_err(bad)
    });
    Ok(HealthCheck {
        test,
        interval: duration("interval")?,
        timeout: duration("timeout")?,
        start_period: duration("start-period")?,
        start_interval: duration("start-interval")?,
        retries: retries.transpose()?.filter(|retries| *retries > 0),
    })
}

/// Parses ONBUILD and keeps its trigger as text. The trigger is also validated now, so that an error in it
/// fails this build rather than a later one.
fn parse_on_build(statement: &Statement, rest: &str, escape: char) -> Result<Instruction, Problem> {
    let (keyword, _) = first_word(rest);
    if ["ONBUILD", "FROM", "MAINTAINER"]
        .iter()
        .any(|not| keyword.eq_ignore_ascii_case(not))
    {
        return Err(format!(
            "ONBUILD {keyword} is not possible; write another instruction after ONBUILD"
        ));
    }
    let inner = Statement {
        text: rest.to_owned(),
        ..statement.clone()
    };
    parse_instruction(&inner, escape)?;
    let mut text = rest.to_owned();
    for heredoc in &statement.heredocs {
        text.push_str(&format!("\n{}{}", heredoc.content, heredoc.name));
    }
    Ok(Instruction::OnBuild(text))
}

/// Expands `80`, `53/udp` or `8000-8010` to the `port/protocol` entries of an image configuration.
pub(crate) fn parse_ports(word: &str) -> Result<Vec<String>, Problem> {
    let bad = || {
        format!(
            "{} is not a port: expected for example 80, 53/udp or 8000-8010",
            quote(word)
        )
    };
    let (numbers, protocol) = word.split_once('/').unwrap_or((word, "tcp"));
    let protocol = protocol.to_ascii_lowercase();
    let protocol = match protocol.as_str() {
        "" => "tcp",
        known @ ("tcp" | "udp" | "sctp") => known,
        _ => return Err(bad()),
    };
    // Docker accepts `host:container` here and keeps the container port.
    let numbers = numbers.rsplit(':').next().unwrap_or(numbers);
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let parse = |text: &str| text.parse::<u16>().ok().ok_or_else(bad);
    let first = parse(first)?;
    let last = parse(last)?;
    if last < first {
        return Err(bad());
    }
    Ok((first..=last).map(|port| format!("{port}/{protocol}")).collect())
}

/// The build arguments that apply without ARG, in either case, and are not stored in the image.
const PROXY_ARGUMENTS: [&str; 5] = ["HTTP_PROXY", "HTTPS_PROXY", "FTP_PROXY", "NO_PROXY", "ALL_PROXY"];

pub(crate) fn is_proxy_argument(name: &str) -> bool {
    PROXY_ARGUMENTS
        .iter()
        .any(|known| name.eq_ignore_ascii_case(known))
}

/// Returns the proxy variables of RUN steps. Each is set in both spellings, because programs differ in the
/// one that they read.
pub(crate) fn proxy_variables(build_arguments: &Variables) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for upper in PROXY_ARGUMENTS {
        let mut given = build_arguments.iter();
        let Some((_, any)) =
            given.find(|(name, value)| name.eq_ignore_ascii_case(upper) && !value.is_empty())
        else {
            continue;
        };
        for name in [upper.to_owned(), upper.to_ascii_lowercase()] {
            let value = build_arguments.get(&name).filter(|value| !value.is_empty());
            variables.push((name, value.unwrap_or(any).clone()));
        }
    }
    variables
}
