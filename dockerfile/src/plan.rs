//! Determines which stages a build needs, and the base of each.
//!
//! A stage can only refer to earlier ones, so file order is a valid build order and there are no cycles.
//! Stages that the target does not need are skipped, along with their evaluation errors.

use crate::{
    command::proxy_arguments,
    error::{Error, Problem, at_line, quote},
    evaluation::Evaluation,
    expand::{Expander, Variables},
    instruction::{Instruction, MountSpec, Stage},
    parse::{Dockerfile, parse_trigger},
    settings::StageSettings,
};
use shoal_core::syntax::nearest;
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
}

/// A platform in Go's terms, such as `linux`, `arm64`, `v8`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub arch: String,
    /// Empty if the architecture has no variants.
    pub variant: String,
}

/// The source of copied files, or the base of a stage.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// The empty image.
    Scratch,
    /// The build context.
    Context,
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
            needed: BTreeMap::new(),
        };
        let mut pending = vec![target];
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
                format!("the file has no stage {}; {hint}", quote(name))
            })
    }
}

impl Platform {
    fn arguments(&self) -> Variables {
        let mut arguments = Variables::new();
        for side in ["BUILD", "TARGET"] {
            for (name, value) in [
                ("PLATFORM", self.name()),
                ("OS", self.os.clone()),
                ("ARCH", self.arch.clone()),
                ("VARIANT", self.variant.clone()),
            ] {
                arguments.insert(format!("{side}{name}"), value);
            }
        }
        arguments
    }

    /// Returns `os/arch[/variant]`.
    #[must_use]
    pub fn name(&self) -> String {
        let parts = [&self.os, &self.arch, &self.variant];
        let parts = parts.into_iter().filter(|part| !part.is_empty());
        parts.map(String::as_str).collect::<Vec<_>>().join("/")
    }

    /// Returns whether a name such as `linux/amd64`, `arm64` or `linux` refers to this platform.
    #[must_use]
    pub fn matches(&self, name: &str) -> bool {
        let name = name.to_ascii_lowercase();
        let mut parts: Vec<&str> = name.split('/').collect();
        if parts.len() == 1 && parts[0] != self.os {
            parts.insert(0, &self.os);
        }
        let arch = parts.get(1).map(|arch| match *arch {
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            "i386" | "i686" => "386",
            other => other,
        });
        // The variant is optional, and `arm64` also matches `v8`, its only variant.
        let variant = parts.get(2).copied().unwrap_or_default();
        let same_variant =
            variant.is_empty() || variant == self.variant || (variant == "v8" && self.arch == "arm64");
        parts[0] == self.os && arch.is_none_or(|arch| arch == self.arch) && same_variant && parts.len() < 4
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
        declared.extend(proxy_arguments(&self.build_arguments).map(|(name, _)| name.as_str()));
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
        given.filter(move |name| !declared.contains(name))
    }

    /// Returns the IDs of the secrets that the planned stages mount, except IDs that contain variables.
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
        mounts.filter_map(MountSpec::secret_id).collect()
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
