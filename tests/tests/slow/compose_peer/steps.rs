//! Generates the edits of a project, and the commands that follow them.

use super::{pick, project::Project};
use shoal_tests::Dice;

const STEPS: usize = 8;

/// A command, and the project in which it runs.
pub(super) struct Step {
    pub(super) project: Project,
    /// The shell commands that write the project, if it has changed.
    pub(super) files: Option<String>,
    pub(super) command: String,
}

pub(super) fn generate(seed: u64) -> Vec<Step> {
    let mut dice = Dice::new(seed);
    let mut project = Project::generate(&mut dice);
    let mut written = String::new();
    let mut steps = Vec::new();
    for index in 0..STEPS {
        if index > 0 {
            edit(&mut dice, &mut project);
        }
        let files = project.script();
        steps.push(Step {
            project: project.clone(),
            files: (files != written).then(|| files.clone()),
            command: command(&mut dice, &project, index == 0),
        });
        written = files;
    }
    steps
}

/// Changes the project in about half of all calls.
fn edit(dice: &mut Dice, project: &mut Project) {
    let count = project.services.len();
    let index = dice.roll(project.services.len());
    let service = &mut project.services[index];
    match dice.roll(16) {
        0..=2 => service.variable += 1,
        3 | 4 => service.built = service.built.map(|version| version + 1),
        5 if !service.has_named_volume => service.replicas = service.replicas % 2 + 1,
        6 => service.has_anonymous_volume = true,
        7 => project.add_service(dice),
        8 if count > 2 => drop(project.services.pop()),
        9 => service.exit = service.exit.map(|code| 3 - code),
        _ => {}
    }
}

/// Returns a shell command, in which `compose` stands for the tool.
fn command(dice: &mut Dice, project: &Project, is_first: bool) -> String {
    let service = pick(dice, &project.services);
    let name = service.name;
    let some = pick(dice, &[name, ""]);
    let compose = pick(
        dice,
        &[
            "compose",
            "compose",
            "compose",
            "compose",
            "compose --profile extra",
        ],
    );
    let kind = if is_first {
        pick(dice, &[0, 0, 0, 6, 18])
    } else {
        dice.roll(24)
    };
    match kind {
        0..=5 => format!("{compose} up -d {}", up_flags(dice, project)),
        6..=8 => format!(
            "{compose} up -d {} {} {name}",
            up_flags(dice, project),
            pick(dice, &["", "", "--no-deps"])
        ),
        9 | 10 => format!("{compose} stop {some}"),
        11 | 12 => format!("{compose} start {some}"),
        13 | 14 => format!("{compose} restart {} {some}", pick(dice, &["", "--no-deps"])),
        15 => format!("{compose} kill {some}"),
        16 => format!("{compose} rm -f {} {some}", pick(dice, &["", "-s", "-s -v"])),
        17 => format!(
            "{compose} down {}",
            pick(dice, &["", "-v", "--remove-orphans", name])
        ),
        18 | 19 => {
            let flags = pick(dice, &["", "--no-deps", "-e V=run", "--build"]);
            format!(
                "{compose} run --rm -T {flags} {name} sh /out/program run-{name} {}",
                pick(dice, &[0, 0, 7])
            )
        }
        20 => format!(
            "{compose} exec -T --index 1 {name} sh /out/program exec-{name} {}",
            pick(dice, &[0, 5])
        ),
        21 => format!(
            "echo {} >file && {compose} cp file {name}:/tmp/copied",
            dice.roll(100)
        ),
        22 if !service.has_named_volume => format!("{compose} scale {name}={}", 1 + dice.roll(2)),
        _ => format!("{compose} build {some}"),
    }
}

fn up_flags(dice: &mut Dice, project: &Project) -> &'static str {
    // Whether `--wait` fails for a one-off service depends on how soon Compose sees its exit.
    let wait = if project.services.iter().all(|service| service.exit.is_none()) {
        "--wait"
    } else {
        ""
    };
    pick(
        dice,
        &[
            "",
            "",
            "",
            wait,
            "--build",
            "--build",
            "--force-recreate",
            "--no-recreate",
            "--remove-orphans",
            "-V",
        ],
    )
}
