//! A file's bytes to stages with their instructions.
//!
//! Nothing is expanded or refused here: a plan does that for what a build needs.

use crate::{
    command::{Flags, Read, instruction},
    error::{Error, Problem, at, shown},
    instruction::{Instruction, Numbered, Stage},
    lines::{DEFAULT_ESCAPE, Statement, statements},
    words::{first_word, flags, plain_words},
};
use shoal_core::written::{Comments, decode_with_comments};

/// A Dockerfile that was read. [`Dockerfile::plan`] says what it takes to build it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dockerfile {
    pub(crate) file: String,
    pub(crate) escape: char,
    /// ARG before the first FROM, with its line.
    pub(crate) arguments: Vec<(u32, String, Option<String>)>,
    /// At least one.
    pub(crate) stages: Vec<Stage>,
}

impl Dockerfile {
    /// An error about the file as a whole.
    #[must_use]
    pub fn error(&self, message: String) -> Error {
        at(&self.file, 0)(message)
    }
}

/// Reads a Dockerfile, saved as UTF-8 or UTF-16, with any line ends. `file` names it in errors.
///
/// # Errors
/// Names the line of the first mistake, what was expected there, and what to write.
pub fn parse(file: &str, bytes: &[u8]) -> Result<Dockerfile, Error> {
    let text = decode_with_comments(bytes, Comments::WholeLines).map_err(at(file, 0))?;
    let found = statements(&text).map_err(|(line, problem)| at(file, line)(problem))?;
    let mut dockerfile = Dockerfile {
        file: file.to_owned(),
        escape: found.escape,
        arguments: Vec::new(),
        stages: Vec::new(),
    };
    for statement in found.list {
        let line = statement.line;
        dockerfile.add(statement).map_err(at(file, line))?;
    }
    if dockerfile.stages.is_empty() {
        let problem = "this file has no FROM; begin it with FROM and the image to build on, or FROM scratch";
        return Err(at(file, 0)(problem.to_owned()));
    }
    Ok(dockerfile)
}

impl Dockerfile {
    fn add(&mut self, statement: Statement) -> Result<(), Problem> {
        let (word, rest) = first_word(&statement.text);
        if word.eq_ignore_ascii_case("FROM") {
            self.stages.push(from(statement.line, rest)?);
            return Ok(());
        }
        let (instruction, refusal) = instruction(&statement, self.escape)?;
        let Some(stage) = self.stages.last_mut() else {
            let Instruction::Arg(arguments) = instruction else {
                return Err(format!(
                    "{word} stands before the first FROM, where only ARG can; move it down"
                ));
            };
            let arguments = arguments
                .into_iter()
                .map(|(name, value)| (statement.line, name, value));
            self.arguments.extend(arguments);
            return Ok(());
        };
        stage.instructions.push(Numbered {
            line: statement.line,
            text: statement.text.trim().to_owned(),
            instruction,
            refusal,
        });
        Ok(())
    }
}

fn from(line: u32, rest: &str) -> Result<Stage, Problem> {
    let (given, rest) = flags(rest);
    let flags = Flags::new("FROM", given, &["platform"])?;
    let words = plain_words(rest);
    let (base, name) = match words.as_slice() {
        [base] => (base, None),
        [base, word, name] if word.eq_ignore_ascii_case("AS") => (base, Some(name.to_lowercase())),
        _ => {
            return Err(format!(
                "expected FROM image, or FROM image AS name, found {}",
                shown(rest)
            ));
        }
    };
    let usable = |name: &String| {
        name.starts_with(|c: char| c.is_ascii_lowercase())
            && name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
    };
    if let Some(name) = name.as_ref().filter(|name| !usable(name)) {
        return Err(format!(
            "a stage cannot be called {}: its name begins with a letter and has letters, digits, - _ and . only",
            shown(name)
        ));
    }
    Ok(Stage {
        line,
        name,
        base: base.clone(),
        platform: flags.one("platform")?,
        instructions: Vec::new(),
    })
}

/// An instruction that an image has for the builds from it.
pub(crate) fn trigger(text: &str) -> Result<Read, Problem> {
    let found = statements(text).map_err(|(_, problem)| problem)?;
    match found.list.as_slice() {
        [statement] => instruction(statement, DEFAULT_ESCAPE),
        _ => Err("expected one instruction".to_owned()),
    }
}
