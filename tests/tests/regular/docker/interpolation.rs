//! Compares `shoal stack config` with Docker Compose's `config` over generated values and env files.
//!
//! The generator leaves out the differences that `docs/compose.md` lists. `SHOAL_SEED` selects other input.

use anyhow::{Context, Result, bail, ensure};
use serde_json::{Map, Value, json};
use shoal_tests::{Dice, clients, compose_program, dist, skips_without};
use std::{
    fs,
    path::Path,
    process::{Command, Output},
};

/// Number of generated cases in each test.
const CASES: usize = 150;
/// Number of cases in one file. A file that Compose rejects is split.
const BATCH: usize = 25;

const NAMES: [&str; 6] = ["SET", "EMPTY", "UNSET", "ODD", "FIRST", "_u9"];
const VARIABLES: [(&str, &str); 3] = [("SET", "v"), ("EMPTY", ""), ("ODD", "a}$SET {'\"")];
const OPERATORS: [&str; 8] = [":-", ":-", ":-", "-", "-", ":+", "+", ":-"];
const TEXTS: [&str; 24] = [
    "a",
    "x y",
    "ä",
    "-",
    ":",
    ":-",
    "?",
    "+",
    "/",
    "=",
    "$$",
    "$$",
    "$(b)",
    "$ ",
    "$9",
    "{id}",
    "{\"k\":[]}",
    "}",
    "#f",
    "\\z",
    "True",
    "null",
    "1.10",
    "{a{b}}",
];
/// Texts that often make the whole value invalid.
const RARE_TEXTS: [&str; 10] = [
    "{",
    "{}",
    "{{.a}}",
    "\n",
    "${",
    "${}",
    "${UNSET?no}",
    "${EMPTY:?}",
    "${SET:?{a}}",
    "it\\'s",
];
const ESCAPES: [&str; 14] = [
    "\\n", "\\t", "\\r", "\\a", "\\b", "\\f", "\\v", "\\c", "\\$SET", "\\\\", "\\\"", "\\'", "\\0101", "\n",
];

/// A value in the compose file, and the lines that it needs in `.env`.
#[derive(Debug)]
struct Case {
    value: String,
    dotenv: String,
}

#[test]
fn values_are_interpolated_as_by_compose() -> Result<()> {
    compare_generated(|dice, _| Case {
        value: template(dice, 0),
        dotenv: String::new(),
    })
}

#[test]
fn env_files_are_read_as_by_compose() -> Result<()> {
    compare_generated(|dice, index| {
        let start = pick(dice, &["", "", "  ", "export ", "export\t", "# it's\n\n"]);
        let separator = pick(dice, &["=", "=", "=", " = ", ": ", "=\t"]);
        let text = template(dice, 0);
        let escaped = format!("{text}{}{}", pick(dice, &ESCAPES), template(dice, 1));
        let value = match dice.roll(4) {
            0 => format!("'{escaped}'"),
            1 => format!("\"{}\"", escaped.replace("\"k\"", "\\\"k\\\"")),
            _ if separator != "=" => format!("a{}", text.replace('\n', "")),
            _ => text.replace('\n', ""),
        };
        let end = pick(dice, &["\n", "\n", "\r\n", "  \n", " # note\n"]);
        Case {
            value: format!("<${{V{index}-unset}}>"),
            dotenv: format!("{start}V{index}{separator}{value}{end}"),
        }
    })
}

fn pick<'a>(dice: &mut Dice, choices: &[&'a str]) -> &'a str {
    choices[dice.roll(choices.len())]
}

fn template(dice: &mut Dice, depth: usize) -> String {
    let parts = (0..=dice.roll(3)).map(|_| {
        let name = pick(dice, &NAMES);
        match dice.roll(40) {
            0 => pick(dice, &RARE_TEXTS).to_owned(),
            1..5 => format!("${name}"),
            5..9 => format!("${{{name}}}"),
            9..11 => format!("${{{name}{}}}", pick(dice, &OPERATORS)),
            11..22 if depth < 3 => format!(
                "${{{name}{}{}}}",
                pick(dice, &OPERATORS),
                template(dice, depth + 1)
            ),
            _ => pick(dice, &TEXTS).to_owned(),
        }
    });
    parts.collect()
}

fn compare_generated(generate: impl Fn(&mut Dice, usize) -> Case) -> Result<()> {
    // Without micromamba, the tests have an old Compose that pairs braces differently.
    if !clients().join("compose/conda").exists() && skips_without("buildx")? {
        return Ok(());
    }
    let mut dice = Dice::new(std::env::var("SHOAL_SEED").map_or(Ok(1), |seed| seed.parse())?);
    let cases: Vec<_> = (0..CASES).map(|index| generate(&mut dice, index)).collect();
    let dir = tempfile::tempdir()?;
    let mut compared = 0;
    for batch in cases.chunks(BATCH) {
        compared += compare(dir.path(), batch)?;
    }
    ensure!(compared > CASES * 3 / 4, "Compose accepted only {compared} cases");
    Ok(())
}

/// Returns the number of cases that Compose accepts. Shoal must give the same values for them.
fn compare(dir: &Path, cases: &[Case]) -> Result<usize> {
    let values = cases.iter().enumerate();
    let values: Map<_, _> = values
        .map(|(index, case)| (format!("K{index}"), json!(case.value)))
        .collect();
    let file = json!({"name": "p", "services": {"web": {"image": "x", "environment": values}}});
    fs::write(dir.join("compose.yaml"), file.to_string())?;
    let lines: String = cases.iter().map(|case| case.dotenv.as_str()).collect();
    fs::write(dir.join(".env"), format!("FIRST=${{SET}}1\nSET=lost\n{lines}"))?;

    let shoal = || {
        run(
            dir,
            &dist().join("dev/shoal").canonicalize()?,
            &["stack", "config"],
        )
    };
    let compose = |file| {
        run(
            dir,
            &compose_program(),
            &["-f", file, "config", "--format", "json"],
        )
    };
    let expected = compose("compose.yaml")?;
    if !expected.status.success() {
        if cases.len() > 1 {
            let (first, second) = cases.split_at(cases.len() / 2);
            return Ok(compare(dir, first)? + compare(dir, second)?);
        }
        let is_required = String::from_utf8_lossy(&expected.stderr).contains("required variable");
        ensure!(!is_required || !shoal()?.status.success(), "accepted {cases:?}");
        return Ok(0);
    }
    let found = shoal()?;
    ensure!(
        found.status.success(),
        "{}{cases:#?}",
        String::from_utf8_lossy(&found.stderr)
    );
    // Compose also parses Shoal's output, so that both results have the same notation.
    fs::write(dir.join("printed.yaml"), found.stdout)?;
    let expected = environment(&expected)?;
    let found = environment(&compose("printed.yaml")?)?;
    for (index, case) in cases.iter().enumerate() {
        let [expected, found] = [&expected, &found].map(|values| &values[format!("K{index}")]);
        if expected != found {
            bail!("expected {expected}, found {found} for {case:?}");
        }
    }
    Ok(cases.len())
}

fn run(dir: &Path, program: &Path, args: &[&str]) -> Result<Output> {
    let mut command = Command::new(program);
    command.args(args).current_dir(dir).env_clear().env("HOME", dir);
    Ok(command.envs(VARIABLES).output()?)
}

fn environment(output: &Output) -> Result<Value> {
    let config: Value = serde_json::from_slice(&output.stdout)
        .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok(config["services"]["web"]["environment"].clone())
}
