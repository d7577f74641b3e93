//! Parses a Dockerfile into stages and instructions.
//!
//! Variables are expanded, and unsupported features rejected, later and only for the stages that a build
//! needs.

use crate::{
    command::{Flags, ParsedInstruction, parse_instruction},
    error::{Error, Problem, at_line, quote},
    instruction::{Instruction, LocatedInstruction, Stage},
    lines::{DEFAULT_ESCAPE, Statement, split_statements},
    words::{first_word, plain_words, split_flags},
};
use shoal_core::model::syntax::{CommentStyle, decode_with_comments};

/// A parsed Dockerfile. [`Dockerfile::plan`] selects the stages to build.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dockerfile {
    pub(crate) file: String,
    pub(crate) escape: char,
    /// The global ARGs before the first FROM, as (line, name, default).
    pub(crate) arguments: Vec<(u32, String, Option<String>)>,
    /// The stages. Never empty.
    pub(crate) stages: Vec<Stage>,
}

impl Dockerfile {
    /// Returns an error about the file as a whole.
    #[must_use]
    pub fn error(&self, message: String) -> Error {
        at_line(&self.file, 0)(message)
    }
}

/// Parses a Dockerfile in UTF-8 or UTF-16, with any line endings. `file` names it in errors.
///
/// # Errors
/// Fails with the line of the first error and how to fix it.
pub fn parse(file: &str, bytes: &[u8]) -> Result<Dockerfile, Error> {
    let text = decode_with_comments(bytes, CommentStyle::WholeLines).map_err(at_line(file, 0))?;
    let parsed = split_statements(&text).map_err(|(line, problem)| at_line(file, line)(problem))?;
    let mut dockerfile = Dockerfile {
        file: file.to_owned(),
        escape: parsed.escape,
        arguments: Vec::new(),
        stages: Vec::new(),
    };
    for statement in parsed.list {
        let line = statement.line;
        dockerfile.add(statement).map_err(at_line(file, line))?;
    }
    if dockerfile.stages.is_empty() {
        // Docker's clients match the first two texts.
        let problem = match (bytes.is_empty(), dockerfile.arguments.is_empty()) {
            (true, _) => "the Dockerfile cannot be empty",
            (false, true) => "file with no instructions",
            (false, false) => "this file has no FROM",
        };
        return Err(dockerfile.error(format!(
            "{problem}; begin it with FROM and the image to build on, or FROM scratch"
        )));
    }
    Ok(dockerfile)
}

impl Dockerfile {
    fn add(&mut self, statement: Statement) -> Result<(), Problem> {
        let (keyword, rest) = first_word(&statement.text);
        if keyword.eq_ignore_ascii_case("FROM") {
            self.stages.push(parse_from(&statement, rest)?);
            return Ok(());
        }
        let (instruction, unsupported) = parse_instruction(&statement, self.escape)?;
        let Some(stage) = self.stages.last_mut() else {
            let Instruction::Arg(arguments) = instruction else {
                return Err(format!(
                    "{keyword} comes before the first FROM, where only ARG is allowed; move it down"
                ));
            };
            let arguments = arguments
                .into_iter()
                .map(|(name, value)| (statement.line, name, value));
            self.arguments.extend(arguments);
            return Ok(());
        };
        stage.instructions.push(LocatedInstruction {
            line: statement.line,
            text: statement.text.trim().to_owned(),
            instruction,
            unsupported,
        });
        Ok(())
    }
}

fn parse_from(statement: &Statement, rest: &str) -> Result<Stage, Problem> {
    let (given, rest) = split_flags(rest);
    let flags = Flags::new("FROM", given, &["platform"])?;
    let words = plain_words(rest);
    let (base, name) = match words.as_slice() {
        [base] => (base, None),
        [base, keyword, name] if keyword.eq_ignore_ascii_case("AS") => (base, Some(name.to_lowercase())),
        _ => {
            return Err(format!(
                "expected FROM image, or FROM image AS name, found {}",
                quote(rest)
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
            quote(name)
        ));
    }
    Ok(Stage {
        line: statement.line,
        text: statement.text.trim().to_owned(),
        name,
        base: base.clone(),
        platform: flags.one("platform")?,
        instructions: Vec::new(),
    })
}

/// Parses an ONBUILD trigger of a base image.
pub(crate) fn parse_trigger(text: &str) -> Result<ParsedInstruction, Problem> {
    let parsed = split_statements(text).map_err(|(_, problem)| problem)?;
    match parsed.list.as_slice() {
        [statement] => parse_instruction(statement, DEFAULT_ESCAPE),
        _ => Err("expected one instruction".to_owned()),
    }
}
