//! Turns a part into the commands that run it, and builds or fetches everything that they need.

use super::{
    assignment,
    executables::{self, Executable},
    inputs::{Inputs, Scope},
    parts::{self, Needs, Pace, Part, Seeds, Work},
};
use crate::{
    build::{self, BuildArgs, HELPERS, PROGRAMS},
    clients::{self, ClientsArgs},
    command::{cargo, cargo_for_tests, cargo_like, root, run as run_command},
    firewalls,
    image::{self, ImageArgs},
    sim,
};
use anyhow::{Result, ensure};
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::PathBuf,
    process::Command,
    thread::available_parallelism,
};

const FIXED_SEEDS: u64 = 40;

/// The number of seeds that belong to one day. The simulator runs all of them, and host tests the first ones.
const DAILY_SEEDS: u64 = 300;

/// The simulator must find each planted bug within this many seeds. It finds most with the first seed.
const PLANTED_BUG_SEEDS: u64 = 2_000;

/// The prefixes of the environment variables that affect the tests.
const VARIABLES: [&str; 5] = ["CI=", "PROPTEST_", "RUST_TEST_", "RUSTFLAGS=", "SHOAL_"];

/// A part that is ready to run.
pub(super) struct Job {
    pub(super) part: &'static Part,
    pub(super) commands: Vec<Command>,
    pub(super) inputs: Inputs,
    /// The assignment of the variable with its first seed, which repeats the run.
    pub(super) seed: Option<String>,
}

/// The results of the builds that several parts share.
#[derive(Default)]
pub(super) struct Builds {
    programs: Option<PathBuf>,
    unit_tests: Vec<Executable>,
    host_tests: Vec<Executable>,
    /// The programs and images for each kind of host test.
    host_files: BTreeMap<Needs, Vec<PathBuf>>,
}

impl Builds {
    pub(super) fn prepare(&mut self, part: &'static Part) -> Result<Job> {
        // xtask itself pins the versions of the tools.
        let mut programs = BTreeSet::from([root().join("target/debug/xtask")]);
        let (mut commands, scope) = match part.work {
            Work::Tidy => (tidy(), Scope::Everything),
            Work::Clippy => (clippy(), Scope::Code),
            Work::Unit(folders) => (self.unit(folders, &mut programs)?, Scope::DataOf(folders)),
            Work::Simulation(seeds) => {
                let command = simulation(seeds)?;
                programs.insert(command.get_program().into());
                (vec![command], Scope::Nothing)
            }
            Work::Hosts(needs, pace, _) => {
                programs.extend(self.host_files(needs)?);
                (self.hosts(part, pace, &mut programs)?, Scope::DataOf(&["tests"]))
            }
            Work::Make(args) => (vec![make(args)], Scope::Code),
        };
        ensure!(!commands.is_empty(), "the part {} has no tests", part.name);
        let seed = part
            .seed_variable
            .map(|name| set_seed(&mut commands, name))
            .transpose()?;
        let inputs = Inputs {
            settings: format!("{} {seed:?}", settings(&commands)),
            programs,
            scope,
        };
        Ok(Job {
            part,
            commands,
            inputs,
            seed,
        })
    }

    fn programs(&mut self) -> Result<PathBuf> {
        let build = || {
            build::run(&BuildArgs {
                dev: true,
                ..BuildArgs::default()
            })
        };
        let dir = self.programs.take().map_or_else(build, Ok)?;
        Ok(self.programs.insert(dir).clone())
    }

    fn unit(&mut self, folders: &[&str], programs: &mut BTreeSet<PathBuf>) -> Result<Vec<Command>> {
        if self.unit_tests.is_empty() {
            clients::storage_tools()?;
            self.unit_tests = executables::build(&[])?;
        }
        for built in &self.unit_tests {
            ensure!(
                parts::all()
                    .any(|(_, part)| matches!(part.work, Work::Unit(folders) if built.is_below(folders))),
                "no part has the tests of {}: add its folder to xtask/src/ci/parts.rs",
                built.folder.display()
            );
        }
        let dist = self.programs()?;
        let own = self.unit_tests.iter().filter(|built| built.is_below(folders));
        programs.extend(HELPERS.map(|name| dist.join(name)));
        programs.extend(own.clone().map(|built| built.path.clone()));
        Ok(own
            .filter(|built| built.is_test)
            .map(Executable::command)
            .collect())
    }

    fn host_files(&mut self, needs: Needs) -> Result<Vec<PathBuf>> {
        if let Some(files) = self.host_files.get(&needs) {
            return Ok(files.clone());
        }
        let all = needs == Needs::Applications;
        let mut dirs = vec![self.programs()?];
        clients::basics()?;
        match needs {
            Needs::Basics => {}
            Needs::Clients | Needs::Applications => {
                clients::run(&ClientsArgs { all })?;
                firewalls::run()?;
            }
            Needs::Package => {
                run_command(make("package KIND=release ARCH=amd64"))?;
                dirs.push(root().join("target/dist/portable-amd64"));
            }
        }
        let mut files = image::run(&ImageArgs { all, demo: false })?;
        files.extend(dirs.iter().flat_map(|dir| PROGRAMS.map(|name| dir.join(name))));
        self.host_files.insert(needs, files.clone());
        Ok(files)
    }

    fn hosts(&mut self, part: &Part, pace: Pace, programs: &mut BTreeSet<PathBuf>) -> Result<Vec<Command>> {
        if self.host_tests.is_empty() {
            self.host_tests = executables::build(&["--test=regular", "--test=slow"])?;
        }
        let promises = fs::read_to_string(root().join("docs/promises.md"))?;
        let threads = match pace {
            Pace::Crowded => 2 * available_parallelism()?.get(),
            Pace::PerCore => available_parallelism()?.get(),
            Pace::Alone => 1,
        };
        let mut commands = Vec::new();
        let mut all_tests = Vec::new();
        for built in self.host_tests.iter().filter(|built| built.is_test) {
            let mut own = Vec::new();
            for test in built.tests()? {
                let full_name = format!("{}::{test}", built.name);
                own.extend((assignment::part_of(&full_name, &promises)? == part.name).then_some(test));
                all_tests.push(full_name);
            }
            if !own.is_empty() {
                let mut command = built.command();
                command
                    .args([&format!("--test-threads={threads}"), "--exact"])
                    .args(own);
                commands.push(command);
                programs.insert(built.path.clone());
            }
        }
        assignment::check(&all_tests, &promises)?;
        Ok(commands)
    }
}

fn tidy() -> Vec<Command> {
    // As a separate process, `tidy` has an output from which its findings can be read.
    let mut conventions = cargo_like(root().join("target/debug/xtask"));
    conventions.arg("tidy");
    vec![
        conventions,
        cargo(["fmt", "--all", "--check", "--", "--color=never"]),
    ]
}

fn clippy() -> Vec<Command> {
    // `--all-targets` leaves out the host tests, which have `test = false`, and overrides `--test`.
    Vec::from(["--all-targets", "--test=*"].map(|targets| {
        let mut clippy = cargo_for_tests("clippy");
        clippy.args([targets, "--color=never", "--", "--deny", "warnings"]);
        clippy
    }))
}

/// Returns the first of today's seeds. Each day has seeds of its own, so the weekly run covers new ones.
fn first_daily_seed() -> Result<u64> {
    let day = std::time::UNIX_EPOCH.elapsed()?.as_secs() / (24 * 3600);
    Ok(day * DAILY_SEEDS)
}

/// Passes today's first seed in a variable, unless the caller has set it. Returns the assignment.
fn set_seed(commands: &mut [Command], variable: &str) -> Result<String> {
    let seed = match env::var(variable) {
        Ok(seed) => seed,
        Err(_) => first_daily_seed()?.to_string(),
    };
    for command in commands {
        command.env(variable, &seed);
    }
    Ok(format!("{variable}={seed}"))
}

fn simulation(seeds: Seeds) -> Result<Command> {
    let (start, seeds, planted) = match seeds {
        Seeds::Fixed => (1, FIXED_SEEDS, false),
        Seeds::Daily => (first_daily_seed()?, DAILY_SEEDS, false),
        Seeds::PlantedBugs => (1, PLANTED_BUG_SEEDS, true),
    };
    sim::command(&sim::SimArgs {
        seeds,
        start,
        planted,
        rest: Vec::new(),
    })
}

fn make(args: &str) -> Command {
    let mut command = cargo_like("make");
    // The options and variables of a calling `make` would change the part's meaning.
    command.args(args.split(' ')).env_remove("MAKEFLAGS");
    command
}

/// Describes the arguments of the commands and their environment.
fn settings(commands: &[Command]) -> String {
    let args = Vec::from_iter(commands.iter().flat_map(Command::get_args));
    let variables = env::vars_os().map(|(name, value)| format!("{}={}", name.display(), value.display()));
    let variables =
        BTreeSet::from_iter(variables.filter(|line| VARIABLES.iter().any(|start| line.starts_with(start))));
    format!(
        "{args:?} {variables:?} micromamba={}",
        clients::is_installed("micromamba")
    )
}
