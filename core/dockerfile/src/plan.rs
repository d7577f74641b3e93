//! Determines which stages a build needs, and the base of each.
//!
//! A stage can only refer to earlier ones, so file order is a valid build order and there are no cycles.
//! Stages that the target does not need are skipped, along with their evaluation errors.

use crate::{
    action::Action,
    command::is_proxy_argument,
    contexts::{NamedContext, replacement},
    error::{Error, Problem, at_line, quote},
    evaluation::Evaluation,
    expand::{Expander, Variables},
    instruction::{Instruction, MountSpec, Stage},
    mount::MountKind,
    parse::{Dockerfile, parse_trigger},
    platform::Platform,
    settings::StageSettings,
};
use shoal_core::model::syntax::nearest;
use std::collections::{BTreeMap, BTreeSet};

/// The options of a build.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The `--build-arg` values by name.
    pub build_arguments: BTreeMap<String, String>,
    /// Name or index of the target stage. Defaults to the last one.
    pub target: Option<String>,
    /// The platform of the building node.
    pub platform: Platform,
    /// The `--build-context` values by name.
    pub contexts: BTreeMap<String, NamedContext>,
    /// Whether to also build the earlier stages that the target does not need.
    pub all_stages: bool,
}

/// The source of copied files, or the base of a stage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The empty image.
    Scratch,
    /// The build context.
    Context,
    /// A named context, by its directory among the uploaded files.
    Directory(String),
    /// An earlier stage, by index.
    Stage(usize),
    /// An image, by name.
    Image(String),
}

/// The stages that a build needs.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(crate) dockerfile: Dockerfile,
    pub(crate) build_arguments: Variables,
    /// The global ARGs and the predefined platform arguments.
    pub(crate) global: Variables,
    contexts: BTreeMap<String, NamedContext>,
    /// The needed stages by index, which is also the build order. The last is the target.
    needed: BTreeMap<usize, NeededStage>,
}

#[derive(Clone, Debug)]
struct NeededStage {
    base: Source,
    sources: BTreeSet<Source>,
}

impl Dockerfile {
    /// Plans the build of the target stage.
    ///
    /// # Errors
    /// Fails if the target does not exist, or a needed stage refers to a later one or to another platform.
    pub fn plan(self, options: &Options) -> Result<Plan, Error> {
        let target = self
            .target(options.target.as_deref())
            .map_err(at_line(&self.file, 0))?;
        let mut global = options.platform.arguments();
        let name = self.stages[target].name.as_deref().unwrap_or("default");
        global.insert("TARGETSTAGE".to_owned(), name.to_owned());
        for (name, value) in &options.build_arguments {
            if let Some(known) = global.get_mut(name) {
                value.clone_into(known);
            }
        }
        for (line, name, value) in &self.arguments {
            let value = match (options.build_arguments.get(name), value) {
                (Some(given), _) => given.clone(),
                (None, Some(value)) => {
                    let expander = Expander {
                        variables: &global,
                        escape: self.escape,
                    };
                    expander.word(value).map_err(at_line(&self.file, *line))?
                }
                (None, None) => continue,
            };
            global.insert(name.clone(), value);
        }
        let mut plan = Plan {
            dockerfile: self,
            build_arguments: options.build_arguments.clone(),
            global,
            contexts: options.contexts.clone(),
            needed: BTreeMap::new(),
        };
        let first = if options.all_stages { 0 } else { target };
        let mut pending: Vec<usize> = (first..=target).collect();
        while let Some(number) = pending.pop() {
            if plan.needed.contains_key(&number) {
                continue;
            }
            let needed = plan.stage_dependencies(number, &options.platform)?;
            let stages = needed.sources.iter().chain([&needed.base]);
            pending.extend(stages.filter_map(|source| match source {
                Source::Stage(number) => Some(*number),
                _ => None,
            }));
            plan.needed.insert(number, needed);
        }
        Ok(plan)
    }

    fn target(&self, name: Option<&str>) -> Result<usize, Problem> {
        let Some(name) = name else {
            return Ok(self.stages.len() - 1);
        };
        let lower = name.to_lowercase();
        let number = name.parse().ok().filter(|number| *number < self.stages.len());
        let named = |stage: &Stage| stage.name.as_ref() == Some(&lower);
        number
            .or_else(|| self.stages.iter().rposition(named))
            .ok_or_else(|| {
                let names: Vec<&str> = self
                    .stages
                    .iter()
                    .filter_map(|stage| stage.name.as_deref())
                    .collect();
                let hint = match (nearest(&lower, names.iter().copied()), names.is_empty()) {
                    (Some(suggestion), _) => format!("did you mean {suggestion}?"),
                    (None, true) => "its stages have no names; write FROM image AS name".to_owned(),
                    (None, false) => format!("it has {}", names.join(", ")),
                };
                format!("target stage {} could not be found; {hint}", quote(name))
            })
    }
}

impl Plan {
    /// Returns the indexes of the stages to build, in dependency order. The last is the target.
    pub fn stages(&self) -> impl Iterator<Item = usize> {
        self.needed.keys().copied()
    }

    /// Returns the base of a planned stage.
    #[must_use]
    pub fn base(&self, stage: usize) -> &Source {
        self.needed
            .get(&stage)
            .map_or(&Source::Scratch, |needed| &needed.base)
    }

    /// Returns the sources that a planned stage copies from or mounts.
    pub fn sources(&self, stage: usize) -> impl Iterator<Item = &Source> {
        self.needed
            .get(&stage)
            .into_iter()
            .flat_map(|needed| &needed.sources)
    }

    /// Returns a stage's name, or `stage-N` if it has none.
    #[must_use]
    pub fn name(&self, stage: usize) -> String {
        let found = self.dockerfile.stages.get(stage);
        let name = found.and_then(|found| found.name.clone());
        name.unwrap_or_else(|| format!("stage-{stage}"))
    }

    /// Returns the line of a stage's FROM.
    #[must_use]
    pub fn line(&self, stage: usize) -> u32 {
        self.dockerfile.stages.get(stage).map_or(0, |found| found.line)
    }

    /// Returns the FROM instruction of a stage as written.
    #[must_use]
    pub fn heading(&self, stage: usize) -> &str {
        self.dockerfile.stages.get(stage).map_or("", |found| &found.text)
    }

    /// Returns the position, from 1, of the instruction at `line` among those of the planned stages, and their
    /// number.
    #[must_use]
    pub fn position(&self, line: u32) -> (u32, u32) {
        let stages = self.stages().map(|stage| &self.dockerfile.stages[stage]);
        let lines = stages.flat_map(|stage| {
            let steps = stage.instructions.iter().map(|step| step.line);
            steps.chain([stage.line])
        });
        lines.fold((0, 0), |(number, total), other| {
            (number + u32::from(other <= line), total + 1)
        })
    }

    /// Returns the steps of a planned stage, given the settings of its base.
    ///
    /// # Errors
    /// Fails if an ONBUILD trigger of the base is invalid.
    pub fn evaluate(&self, stage: usize, base: StageSettings) -> Result<Evaluation<'_>, Error> {
        Evaluation::new(self, stage, base)
    }

    /// Returns the build arguments that no ARG declares.
    pub fn unused_arguments(&self) -> impl Iterator<Item = &str> {
        let mut declared: BTreeSet<&str> = self.global.keys().map(String::as_str).collect();
        declared.insert("SOURCE_DATE_EPOCH");
        let instructions = self
            .dockerfile
            .stages
            .iter()
            .flat_map(|stage| &stage.instructions);
        for instruction in instructions {
            if let Instruction::Arg(arguments) = &instruction.instruction {
                declared.extend(arguments.iter().map(|(name, _)| name.as_str()));
            }
        }
        let given = self.build_arguments.keys().map(String::as_str);
        let given = given.filter(|name| !is_proxy_argument(name) && !name.starts_with("BUILDKIT_"));
        given.filter(move |name| !declared.contains(name))
    }

    /// Returns the IDs of the secrets that the planned stages mount. An ID that depends on the environment of a
    /// base image is not known yet.
    #[must_use]
    pub fn secrets(&self) -> BTreeSet<String> {
        let stages = self
            .needed
            .keys()
            .filter_map(|stage| self.dockerfile.stages.get(*stage));
        let steps = stages.flat_map(|stage| &stage.instructions);
        let mounts = steps.flat_map(|step| match &step.instruction {
            Instruction::Run(run) => run.mounts.as_slice(),
            _ => &[],
        });
        let mut ids: BTreeSet<String> = mounts.filter_map(MountSpec::secret_id).collect();
        ids.extend(self.expanded_secrets());
        ids
    }

    /// Evaluates the stages without their base images, to find the secret IDs that contain variables. Errors
    /// are left to the build.
    fn expanded_secrets(&self) -> Vec<String> {
        let mut settings: BTreeMap<usize, StageSettings> = BTreeMap::new();
        let mut mounts = Vec::new();
        for stage in self.stages() {
            let base = match self.base(stage) {
                Source::Stage(parent) => settings.get(parent).cloned(),
                _ => None,
            };
            let Ok(mut evaluation) = self.evaluate(stage, base.unwrap_or_default()) else {
                continue;
            };
            for step in evaluation.by_ref().flatten() {
                if let Action::Run(run) = step.action {
                    mounts.extend(run.mounts);
                }
            }
            settings.insert(stage, evaluation.finish());
        }
        let ids = mounts.into_iter().filter_map(|mount| match mount.kind {
            MountKind::Secret { id, .. } => Some(id),
            _ => None,
        });
        ids.collect()
    }

    /// Returns an error at `line` of the Dockerfile.
    #[must_use]
    pub fn error(&self, line: u32, message: String) -> Error {
        at_line(&self.dockerfile.file, line)(message)
    }

    fn stage_dependencies(&self, number: usize, platform: &Platform) -> Result<NeededStage, Error> {
        let stage = &self.dockerfile.stages[number];
        let base = self
            .resolve_base(number, stage, platform)
            .map_err(at_line(&self.dockerfile.file, stage.line))?;
        let mut sources = BTreeSet::new();
        for step in &stage.instructions {
            let found = self
                .instruction_sources(number, &step.instruction)
                .map_err(at_line(&self.dockerfile.file, step.line))?;
            sources.extend(found);
        }
        if let Source::Stage(parent) = base {
            for step in &self.dockerfile.stages[parent].instructions {
                if let Instruction::OnBuild(text) = &step.instruction {
                    let found =
                        parse_trigger(text).and_then(|(inner, _)| self.instruction_sources(number, &inner));
                    sources.extend(found.map_err(at_line(&self.dockerfile.file, step.line))?);
                }
            }
        }
        Ok(NeededStage { base, sources })
    }

    fn resolve_base(&self, number: usize, stage: &Stage, platform: &Platform) -> Result<Source, Problem> {
        let expander = Expander {
            variables: &self.global,
            escape: self.dockerfile.escape,
        };
        if let Some(requested) = &stage.platform {
            let requested = expander.word(requested)?;
            if !platform.matches(&requested) {
                let native = platform.name();
                return Err(format!(
                    "--platform={requested} cannot be built on this node, which is {native}; remove it, or build on a node \
                     of that platform"
                ));
            }
        }
        let name = expander.word(&stage.base)?;
        if name.is_empty() {
            let base = &stage.base;
            return Err(format!(
                "{base} is empty; write ARG with a default before the first FROM, or give --build-arg"
            ));
        }
        if let Some(source) = replacement(&self.contexts, &name) {
            return Ok(source);
        }
        // Only earlier stages count: an image may share its name with this stage or a later one.
        Ok(match (name.as_str(), self.earlier_stage(number, &name)) {
            ("scratch", _) => Source::Scratch,
            (_, Some(stage)) => Source::Stage(stage),
            (_, None) => Source::Image(name),
        })
    }

    fn earlier_stage(&self, number: usize, name: &str) -> Option<usize> {
        let lower = name.to_lowercase();
        let earlier = &self.dockerfile.stages[..number];
        earlier
            .iter()
            .rposition(|stage| stage.name.as_ref() == Some(&lower))
    }

    fn instruction_sources(&self, number: usize, instruction: &Instruction) -> Result<Vec<Source>, Problem> {
        let names: Vec<&String> = match instruction {
            Instruction::Copy(copy) => copy.from.iter().collect(),
            Instruction::Run(run) => run
                .mounts
                .iter()
                .filter_map(|mount| mount.from.as_ref())
                .collect(),
            _ => Vec::new(),
        };
        names.into_iter().map(|name| self.source(number, name)).collect()
    }

    /// Resolves `--from=name` in the stage with index `number`.
    pub(crate) fn source(&self, number: usize, name: &str) -> Result<Source, Problem> {
        if name == "scratch" {
            return Ok(Source::Scratch);
        }
        if let Ok(requested) = name.parse::<usize>() {
            if requested < number {
                return Ok(Source::Stage(requested));
            }
            return Err(format!(
                "there is no stage {requested} before this one; stages count from 0"
            ));
        }
        if let Some(source) = replacement(&self.contexts, name) {
            return Ok(source);
        }
        if let Some(stage) = self.earlier_stage(number, name) {
            return Ok(Source::Stage(stage));
        }
        let lower = name.to_lowercase();
        let later = self.dockerfile.stages[number..]
            .iter()
            .find(|stage| stage.name.as_ref() == Some(&lower));
        match later {
            Some(later) => Err(format!(
                "stage {name} begins at line {}, and only earlier stages can be used here; move it up",
                later.line
            )),
            None => Ok(Source::Image(name.to_owned())),
        }
    }

    pub(crate) fn contains(&self, source: &Source) -> bool {
        !matches!(source, Source::Stage(number) if !self.needed.contains_key(number))
    }
}
