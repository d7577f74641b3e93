//! Evaluates the instructions of one stage into steps, expanding variables.
//!
//! Image settings are updated here; file system changes are returned as actions for the builder. Steps are
//! produced lazily to keep memory use flat.

use crate::{
    action::{Action, AddedFile, Copy, CopyOptions, MakeDirectory, Run, Script, Step},
    command::{parse_ports, proxy_variables},
    error::{Error, Problem, at_line, quote},
    expand::Expander,
    heredoc::parse_heredoc,
    history,
    ignore::IgnorePatterns,
    instruction::{Command, CopySpec, Instruction, LocatedInstruction, RunSpec},
    mode::ModeChange,
    mount,
    parse::parse_trigger,
    path,
    plan::{Plan, Source},
    repository::{Repository, without_login},
    settings::StageSettings,
};
use std::collections::{BTreeSet, VecDeque};

/// Maximum total size of all variables: Linux's limit for a process, minus room for its arguments.
const MAX_ENVIRONMENT_BYTES: usize = 1 << 20;

/// An iterator over the steps of a stage. Afterwards, [`Evaluation::finish`] returns the image settings.
#[derive(Clone, Debug)]
pub struct Evaluation<'p> {
    plan: &'p Plan,
    stage: usize,
    settings: StageSettings,
    /// The base image's ONBUILD triggers, which run first.
    triggers: VecDeque<LocatedInstruction>,
    next: usize,
    /// Whether this stage has set CMD. If not, ENTRYPOINT clears the CMD inherited from the base image.
    has_cmd: bool,
    /// The names that this stage's ARGs have declared, in order.
    declared: Vec<String>,
    failed: bool,
}

impl Iterator for Evaluation<'_> {
    type Item = Result<Step, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let plan = self.plan;
        let trigger = self.triggers.pop_front();
        let step = match &trigger {
            Some(trigger) => trigger,
            None => {
                self.next += 1;
                plan.dockerfile.stages[self.stage]
                    .instructions
                    .get(self.next - 1)?
            }
        };
        let result = self.step(step).map_err(at_line(&plan.dockerfile.file, step.line));
        self.failed = result.is_err();
        Some(result)
    }
}

impl<'p> Evaluation<'p> {
    pub(crate) fn new(plan: &'p Plan, stage: usize, mut settings: StageSettings) -> Result<Self, Error> {
        let line = plan.line(stage);
        let on_build = std::mem::take(&mut settings.image.on_build);
        let triggers = on_build.into_iter().map(|text| {
            let (instruction, unsupported) = parse_trigger(&text)
                .map_err(|problem| {
                    format!(
                        "invalid ONBUILD trigger {} in the base image: {problem}",
                        quote(&text)
                    )
                })
                .map_err(at_line(&plan.dockerfile.file, line))?;
            Ok(LocatedInstruction {
                line,
                text,
                instruction,
                unsupported,
            })
        });
        Ok(Self {
            triggers: triggers.collect::<Result<_, Error>>()?,
            plan,
            stage,
            settings,
            next: 0,
            has_cmd: false,
            declared: Vec::new(),
            failed: false,
        })
    }

    /// Returns the settings for the stage's image and for stages based on it.
    #[must_use]
    pub fn finish(self) -> StageSettings {
        self.settings
    }

    fn step(&mut self, step: &LocatedInstruction) -> Result<Step, Problem> {
        if let Some(unsupported) = &step.unsupported {
            return Err(unsupported.clone());
        }
        let (created_by, action) = match &step.instruction {
            Instruction::Copy(copy) => self.copy(copy)?,
            Instruction::Run(run) => self.run(run)?,
            Instruction::WorkDir(path) => self.work_dir(path)?,
            other => (self.configure(other)?, Action::Configure),
        };
        let variables = self.settings.variables.iter();
        if variables
            .map(|(name, value)| name.len() + value.len())
            .sum::<usize>()
            > MAX_ENVIRONMENT_BYTES
        {
            return Err(format!(
                "all variables together have more than {MAX_ENVIRONMENT_BYTES} bytes"
            ));
        }
        Ok(Step {
            line: step.line,
            text: step.text.clone(),
            created_by: Some(created_by).filter(|entry| !entry.is_empty()),
            action,
        })
    }

    fn expander(&self) -> Expander<'_> {
        Expander {
            variables: &self.settings.variables,
            escape: self.plan.dockerfile.escape,
        }
    }

    fn expand_all(&self, words: &[String]) -> Result<Vec<String>, Problem> {
        words.iter().map(|word| self.expander().word(word)).collect()
    }

    fn expand_pairs(&self, pairs: &[(String, String)]) -> Result<Vec<(String, String)>, Problem> {
        let expander = self.expander();
        let pair = |(name, value): &(String, String)| Ok((expander.word(name)?, expander.word(value)?));
        pairs.iter().map(pair).collect()
    }

    /// Applies an instruction that only changes settings. Returns its history entry.
    fn configure(&mut self, instruction: &Instruction) -> Result<String, Problem> {
        Ok(match instruction {
            Instruction::Arg(arguments) => return self.declare(arguments),
            Instruction::Env(pairs) => {
                let pairs = self.expand_pairs(pairs)?;
                for (name, value) in &pairs {
                    self.settings.image.set_env(name, value);
                    self.settings.variables.insert(name.clone(), value.clone());
                }
                format!("ENV {}", history::pairs(&pairs))
            }
            Instruction::Label(pairs) => {
                let pairs = self.expand_pairs(pairs)?;
                let line = format!("LABEL {}", history::pairs(&pairs));
                self.settings.image.labels.extend(pairs);
                line
            }
            Instruction::Expose(words) => {
                let words = self.expand_all(words)?;
                let mut found = BTreeSet::new();
                // A variable may expand to several ports.
                for word in words.iter().flat_map(|word| word.split_whitespace()) {
                    found.extend(parse_ports(word)?);
                }
                let line = history::expose(&found);
                self.settings.image.exposed_ports.extend(found);
                line
            }
            Instruction::Volume(paths) => {
                let paths = self.expand_all(paths)?;
                if paths.iter().any(String::is_empty) {
                    return Err("VOLUME has an empty path; give its variable a value".to_owned());
                }
                let line = format!("VOLUME [{}]", paths.join(" "));
                self.settings.image.volumes.extend(paths);
                line
            }
            Instruction::User(user) => {
                let user = self.expander().word(user)?;
                self.settings.image.user.clone_from(&user);
                format!("USER {user}")
            }
            Instruction::StopSignal(signal) => {
                let signal = self.expander().word(signal)?;
                if !shoal_core::request::validate::signal(&signal).is_empty() {
                    return Err(format!(
                        "expected a signal such as SIGQUIT or 3, found {}",
                        quote(&signal)
                    ));
                }
                self.settings.image.stop_signal.clone_from(&signal);
                format!("STOPSIGNAL {signal}")
            }
            other => self.configure_literal(other),
        })
    }

    /// Applies the instructions that do not expand variables.
    fn configure_literal(&mut self, instruction: &Instruction) -> String {
        match instruction {
            Instruction::Cmd(command) => {
                let arguments = self.arguments(command);
                self.has_cmd = true;
                let line = format!("CMD {}", history::quoted_list(&arguments));
                self.settings.image.cmd = Some(arguments).filter(|arguments| !arguments.is_empty());
                line
            }
            Instruction::Entrypoint(command) => {
                let arguments = self.arguments(command);
                let line = format!("ENTRYPOINT {}", history::quoted_list(&arguments));
                self.settings.image.entrypoint = Some(arguments).filter(|arguments| !arguments.is_empty());
                if !self.has_cmd {
                    self.settings.image.cmd = None;
                }
                line
            }
            Instruction::HealthCheck(check) => {
                self.settings.image.health_check = Some(check.clone());
                history::health_check(check)
            }
            Instruction::Maintainer(author) => {
                self.settings.image.author.clone_from(author);
                format!("MAINTAINER {author}")
            }
            Instruction::OnBuild(text) => {
                self.settings.image.on_build.push(text.clone());
                String::new()
            }
            Instruction::Shell(shell) => {
                self.settings.image.shell = Some(shell.clone());
                format!("SHELL [{}]", shell.join(" "))
            }
            // The caller has already handled the other instructions, which expand variables or change files.
            _ => String::new(),
        }
    }

    fn arguments(&self, command: &Command) -> Vec<String> {
        match command {
            Command::Exec(arguments) => arguments.clone(),
            Command::Shell(line) => self.settings.image.shell_command(line.clone()),
        }
    }

    /// Applies ARG. The value is the build argument, else the default, else the global ARG of that name.
    fn declare(&mut self, arguments: &[(String, Option<String>)]) -> Result<String, Problem> {
        let mut line = "ARG".to_owned();
        for (name, default) in arguments {
            let given = self.plan.build_arguments.get(name).cloned();
            let default = match default.as_ref().map(|text| self.expander().word(text)) {
                Some(Err(_unused)) if given.is_some() => None,
                expanded => expanded.transpose()?,
            };
            // The history shows the default, not the value that was given.
            line.push_str(&format!(" {name}"));
            line.extend(default.iter().map(|default| format!("={default}")));
            if let Some(value) = given.or(default).or_else(|| self.plan.global.get(name).cloned()) {
                self.settings.variables.insert(name.clone(), value);
            }
            self.declared.push(name.clone());
        }
        Ok(line)
    }

    fn work_dir(&mut self, path: &str) -> Result<(String, Action), Problem> {
        let written = self.expander().word(path)?;
        let image = &mut self.settings.image;
        let path = path::join(&image.working_dir, &written);
        // As in BuildKit, the image records an absolute path as it was written.
        image.working_dir = if written.starts_with('/') {
            written
        } else {
            path.clone()
        };
        let line = format!("WORKDIR {}", image.working_dir);
        if path == "/" {
            return Ok((line, Action::Configure));
        }
        let user = image.user.clone();
        Ok((line, Action::MakeDirectory(MakeDirectory { path, user })))
    }

    fn source(&self, name: &str) -> Result<Source, Problem> {
        let source = self.plan.source(self.stage, name)?;
        if !self.plan.contains(&source) {
            return Err(format!(
                "the base image copies from stage {name}, which this stage does not name; write COPY --from={name} in it"
            ));
        }
        Ok(source)
    }

    fn copy(&self, copy: &CopySpec) -> Result<(String, Action), Problem> {
        let expander = self.expander();
        let keyword = match (copy.add, copy.parents) {
            (true, _) => "ADD",
            (false, true) => "COPY --parents",
            (false, false) => "COPY",
        };
        let given = self.expand_all(&copy.sources)?;
        let sources = CopySources::classify(copy, &given, &expander.word(&copy.checksum)?)?;
        let file = |content: &crate::heredoc::Heredoc| {
            let text = content.text();
            Ok(AddedFile {
                name: content.name.clone(),
                content: if content.expand {
                    expander.content(&text)?
                } else {
                    text
                },
            })
        };
        let target = expander.word(&copy.target)?;
        let chown = expander.word(&copy.chown)?;
        let chmod = expander.word(&copy.chmod)?;
        let options = CopyOptions {
            exclude: self.expand_all(&copy.exclude)?,
            parents: copy
                .parents
                .then(|| sources.paths.iter().map(|path| path.1).collect()),
            unpack: copy.unpack,
        };
        // Parse the `--exclude` patterns only to report errors early.
        IgnorePatterns::parse("--exclude", options.exclude.join("\n").as_bytes())
            .map_err(|error| error.message)?;
        let mut line = keyword.to_owned();
        for (flag, value) in [("chown", &chown), ("chmod", &chmod)] {
            if !value.is_empty() {
                line.push_str(&format!(" --{flag}={value}"));
            }
        }
        let names = copy.contents.iter().map(|content| format!("<<{}", content.name));
        for part in given
            .iter()
            .map(|source| without_login(source))
            .chain(names)
            .chain([target.clone()])
        {
            line.push_str(&format!(" {part}"));
        }
        let chmod = Some(chmod).filter(|chmod| !chmod.is_empty());
        let copy = Copy {
            add: copy.add,
            from: match &copy.from {
                Some(name) => self.source(name)?,
                None => Source::Context,
            },
            sources: sources.paths.into_iter().map(|(source, _)| source).collect(),
            urls: sources.urls,
            checksum: sources.checksum,
            repositories: sources.repositories,
            files: copy.contents.iter().map(file).collect::<Result<_, Problem>>()?,
            target: path::join_target(&self.settings.image.working_dir, &target),
            chown,
            chmod: chmod.map(|chmod| ModeChange::parse(&chmod)).transpose()?,
            options,
        };
        Ok((line + history::FILES_SUFFIX, Action::Copy(copy)))
    }

    fn run(&self, run: &RunSpec) -> Result<(String, Action), Problem> {
        let image = &self.settings.image;
        let mut arguments = self.arguments(&run.command);
        let mut script = None;
        if let (Command::Shell(line), [first, ..]) = (&run.command, run.heredocs.as_slice()) {
            if parse_heredoc(line).is_none() {
                // Pass the whole text to the shell, which handles the here-documents itself.
                let bodies = run
                    .heredocs
                    .iter()
                    .map(|doc| format!("\n{}{}", doc.content, doc.name));
                arguments = image.shell_command(line.clone() + &bodies.collect::<String>());
            } else if first.text().starts_with("#!") {
                let name = first.name.clone();
                arguments = image.shell_command(format!("{}/{name}", Script::DIRECTORY));
                let content = first.text();
                script = Some(Script { name, content });
            } else {
                arguments = image.shell_command(first.text());
            }
        }
        let mut mounts = Vec::new();
        for mount in &run.mounts {
            let from = mount.from.as_ref().map(|name| self.source(name)).transpose()?;
            mounts.push(mount::parse(mount, from, self.expander(), &image.working_dir)?);
        }
        let variables = &self.settings.variables;
        let line = history::run(&arguments, &self.declared, variables);
        let run = Run {
            arguments,
            script,
            environment: variables
                .iter()
                .map(|(name, value)| (name.clone(), value.clone()))
                .collect(),
            proxies: proxy_variables(&self.plan.build_arguments),
            user: image.user.clone(),
            directory: path::join("/", &image.working_dir),
            mounts,
            network: run.network.clone().unwrap_or_default(),
            hosts: Vec::new(),
        };
        Ok((line, Action::Run(run)))
    }
}

/// The sources of a COPY or ADD, grouped by kind.
#[derive(Default)]
struct CopySources {
    /// Each path with the number of leading directories that `--parents` strips.
    paths: Vec<(String, usize)>,
    urls: Vec<String>,
    /// Checksum of the single URL.
    checksum: Option<String>,
    repositories: Vec<Repository>,
}

impl CopySources {
    fn classify(copy: &CopySpec, given: &[String], checksum: &str) -> Result<Self, Problem> {
        let checksum = Some(checksum).filter(|checksum| !checksum.is_empty());
        let mut sorted = Self::default();
        for source in given {
            let is_url = source.starts_with("http://") || source.starts_with("https://");
            if copy.add
                && let Some(repository) = Repository::parse(source, checksum, copy.keep_git_dir)?
            {
                sorted.repositories.push(repository);
                continue;
            }
            match (is_url, copy.add) {
                (true, true) => sorted.urls.push(source.clone()),
                (true, false) => return Err(format!("COPY cannot fetch URLs; write ADD {source}")),
                (false, _) => sorted
                    .paths
                    .push((path::clean(source), stripped_components(source))),
            }
        }
        let is_one_repository = given.len() == 1 && sorted.repositories.len() == 1;
        if let Some(checksum) = checksum
            && !is_one_repository
        {
            validate_checksum(checksum, (given.len(), sorted.urls.len()))?;
            sorted.checksum = Some(checksum.to_owned());
        }
        Ok(sorted)
    }
}

/// Checks that `--checksum` is SHA-256, the only kind that BuildKit accepts, and applies to a single URL.
fn validate_checksum(checksum: &str, (sources, urls): (usize, usize)) -> Result<(), Problem> {
    let digits = checksum.strip_prefix("sha256:").unwrap_or_default();
    if digits.len() != 64
        || !digits
            .bytes()
            .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    {
        return Err(format!(
            "--checksum is sha256: and 64 hexadecimal digits, found {}",
            quote(checksum)
        ));
    }
    match (sources, urls) {
        (1, 1) => Ok(()),
        _ => Err("--checksum is for an ADD of one URL; write a line for each".to_owned()),
    }
}

/// Returns the number of directories that `--parents` strips from `source`: those before `/./`.
fn stripped_components(source: &str) -> usize {
    let before = source.find("/./").map_or("", |index| &source[..index]);
    path::clean(before)
        .split('/')
        .filter(|name| !name.is_empty())
        .count()
}
