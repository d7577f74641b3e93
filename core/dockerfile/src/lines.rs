//! Splits a Dockerfile into statements, handling parser directives, comments, line continuations and
//! here-documents.
//!
//! A line that ends in the escape character continues on the next. Comments and empty lines within a
//! continuation are skipped.

use crate::error::{Problem, quote};
use crate::heredoc::{Heredoc, find_heredocs};
use crate::words::{first_word, json_list, split_flags};

/// Maximum file size. The largest Dockerfiles of public projects are about 100 KiB.
pub const MAX_FILE_BYTES: usize = 1 << 20;

/// Maximum number of instructions, far more than the 127 layers that Docker allows.
pub const MAX_INSTRUCTIONS: usize = 10_000;

/// The escape character if there is no `escape` directive.
pub(crate) const DEFAULT_ESCAPE: char = '\\';

/// One instruction with its continuation lines joined.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Statement {
    /// The 1-based line on which it starts.
    pub(crate) line: u32,
    pub(crate) text: String,
    pub(crate) heredocs: Vec<Heredoc>,
}

#[derive(Debug)]
pub(crate) struct Statements {
    pub(crate) escape: char,
    pub(crate) list: Vec<Statement>,
}

/// Splits `text` into statements. Errors carry their line number.
pub(crate) fn split_statements(text: &str) -> Result<Statements, (u32, Problem)> {
    if text.len() > MAX_FILE_BYTES {
        let problem = format!(
            "the file has {} bytes; at most {MAX_FILE_BYTES} are read",
            text.len()
        );
        return Err((0, problem));
    }
    let mut directives = Directives::default();
    let mut list = Vec::new();
    let mut lines = (1..).zip(text.split_inclusive('\n'));
    while let Some((number, line)) = lines.next() {
        let line = trim_line_ending(line).trim_start();
        directives.read(line).map_err(|problem| (number, problem))?;
        if line.starts_with('#') {
            continue;
        }
        let (part, mut continues) = strip_continuation(line, directives.escape);
        let mut text = part.to_owned();
        while continues && let Some((_, line)) = lines.next() {
            let line = trim_line_ending(line);
            let begin = line.trim_start();
            if begin.is_empty() || begin.starts_with('#') {
                continue;
            }
            let part;
            (part, continues) = strip_continuation(line, directives.escape);
            text.push_str(part);
        }
        if text.trim().is_empty() {
            continue;
        }
        if list.len() == MAX_INSTRUCTIONS {
            let problem = format!("this file has more than {MAX_INSTRUCTIONS} instructions; split it");
            return Err((number, problem));
        }
        let heredocs = read_heredocs(&text, &mut lines).map_err(|problem| (number, problem))?;
        list.push(Statement {
            line: number,
            text,
            heredocs,
        });
    }
    Ok(Statements {
        escape: directives.escape,
        list,
    })
}

/// Reads the here-documents that the statement `text` opens from the following lines.
fn read_heredocs<'a>(
    text: &str,
    lines: &mut impl Iterator<Item = (u32, &'a str)>,
) -> Result<Vec<Heredoc>, Problem> {
    if !may_have_heredocs(text) {
        return Ok(Vec::new());
    }
    let mut found = find_heredocs(text);
    for heredoc in &mut found {
        loop {
            let Some((_, line)) = lines.next() else {
                let name = &heredoc.name;
                return Err(format!(
                    "the here-document {name:?} does not end; write {name} alone on a line after it"
                ));
            };
            let content = trim_line_ending(line);
            if heredoc.ends_at(content) {
                break;
            }
            // Convert CRLF to LF: a shell cannot run a script with CRLF line endings.
            heredoc.content.push_str(content);
            if line.ends_with('\n') {
                heredoc.content.push('\n');
            }
        }
    }
    Ok(found)
}

fn may_have_heredocs(text: &str) -> bool {
    let (mut word, mut rest) = first_word(text);
    if word.eq_ignore_ascii_case("ONBUILD") {
        (word, rest) = first_word(rest);
    }
    let allowed = ["RUN", "COPY", "ADD"]
        .iter()
        .any(|known| word.eq_ignore_ascii_case(known));
    allowed && matches!(json_list(split_flags(rest).1), Ok(None))
}

fn trim_line_ending(line: &str) -> &str {
    line.trim_end_matches(['\r', '\n'])
}

/// Strips a trailing escape character and returns whether there was one. A doubled one does not continue the
/// line.
fn strip_continuation(line: &str, escape: char) -> (&str, bool) {
    match line.trim_end_matches([' ', '\t']).strip_suffix(escape) {
        Some(before) if !before.ends_with(escape) => (before, true),
        _ => (line, false),
    }
}

/// The parser directives, such as `# escape=X`, at the top of the file.
#[derive(Debug)]
struct Directives {
    escape: char,
    seen: Vec<String>,
    done: bool,
}

impl Default for Directives {
    fn default() -> Self {
        Self {
            escape: DEFAULT_ESCAPE,
            seen: Vec::new(),
            done: false,
        }
    }
}

impl Directives {
    fn read(&mut self, line: &str) -> Result<(), Problem> {
        if self.done {
            return Ok(());
        }
        let Some((name, value)) = parse_directive(line) else {
            self.done = true;
            return Ok(());
        };
        // `syntax` (a BuildKit frontend) and `check` (its lint rules) are accepted but ignored.
        if !matches!(name.as_str(), "escape" | "syntax" | "check") {
            return Ok(());
        }
        if self.seen.contains(&name) {
            return Err(format!(
                "the directive {name} is here for the second time; remove one"
            ));
        }
        if name == "escape" {
            self.escape = match value {
                "\\" => '\\',
                "`" => '`',
                _ => return Err(format!("escape is \\ or `, found {}", quote(value))),
            };
        }
        self.seen.push(name);
        Ok(())
    }
}

fn parse_directive(line: &str) -> Option<(String, &str)> {
    let (name, value) = line.strip_prefix('#')?.split_once('=')?;
    let name = name.trim();
    let value = value.trim();
    let is_name = name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric());
    (is_name && !value.is_empty()).then(|| (name.to_ascii_lowercase(), value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(file: &str) -> Vec<(u32, String)> {
        let found = split_statements(file).unwrap().list;
        found.into_iter().map(|found| (found.line, found.text)).collect()
    }

    #[test]
    fn joins_lines() {
        for (file, expect) in [
            (
                "RUN a \\\n# comment\n  # more \\\n\n  b\nUSER c",
                vec![(1, "RUN a   b"), (6, "USER c")],
            ),
            (
                "RUN a \\  \n b \\\\\nUSER c",
                vec![(1, "RUN a  b \\\\"), (3, "USER c")],
            ),
            (
                "RUN a \\\r\n b\r\n\r\nUSER c\r\n",
                vec![(1, "RUN a  b"), (4, "USER c")],
            ),
            (
                "# escape=`\nRUN a `\n b \\\nUSER c",
                vec![(2, "RUN a  b \\"), (4, "USER c")],
            ),
            ("# comment\n# escape=`\nRUN a \\\n b", vec![(3, "RUN a  b")]),
            ("#syntax=x\n# Escape = `\nRUN a `\n b", vec![(3, "RUN a  b")]),
            ("\n\n   RUN a\\", vec![(3, "RUN a")]),
            ("\\\n\\", vec![]),
            ("# only\n", vec![]),
            ("", vec![]),
        ] {
            let expect: Vec<_> = expect
                .iter()
                .map(|(line, text)| (*line, (*text).to_owned()))
                .collect();
            assert_eq!(texts(file), expect, "{file:?}");
        }
    }

    #[test]
    fn reads_heredocs() {
        let file = "RUN <<-A <<B x\r\n\tone\r\n\tA\r\n# two\r\nB\r\nUSER <<C\nONBUILD COPY <<D /d\n  three\nD\nCMD x";
        let found = split_statements(file).unwrap().list;
        let lines: Vec<u32> = found.iter().map(|found| found.line).collect();
        assert_eq!(lines, [1, 6, 7, 10]);
        let contents: Vec<&str> = found
            .iter()
            .flat_map(|found| &found.heredocs)
            .map(|doc| doc.content.as_str())
            .collect();
        assert_eq!(contents, ["\tone\n", "# two\n", "  three\n"]);
        assert_eq!(found[0].heredocs[0].text(), "one\n");
    }

    #[test]
    fn error_names_line() {
        for (file, line, expect) in [
            ("# escape=x\n", 1, "escape is"),
            ("# syntax=x\n# syntax=y\n", 2, "second time"),
            ("FROM a\nRUN <<EOF\nx\n", 2, "does not end"),
        ] {
            let (found, problem) = split_statements(file).unwrap_err();
            assert_eq!(found, line);
            assert!(problem.contains(expect), "{problem}");
        }
        assert!(split_statements(&"#".repeat(MAX_FILE_BYTES + 1)).is_err());
        assert!(split_statements(&"USER a\n".repeat(MAX_INSTRUCTIONS + 1)).is_err());
    }
}
