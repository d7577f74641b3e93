//! Parses a template into literal text and actions.
//!
//! Supports Go's text/template except `define`, `template`, `block` and floating-point numbers. Names, types
//! and argument counts are checked here, in all branches. Parsing takes one pass, and both nesting depth and
//! action count are bounded.

mod pipeline;

use super::lex::{self, Action, SPACE, Token};
use super::types::{FIELD_NAMES, Function, Object, ValueType};
use std::ops::Range;

/// Maximum nesting of blocks and parentheses. Real templates have three or four levels.
const MAX_DEPTH: usize = 50;
/// Maximum actions per template. A parsed action takes a few hundred bytes of a manager's memory.
const MAX_ACTIONS: usize = 20_000;

/// How unknown actions are treated, and which functions are available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParseMode {
    /// Unknown actions are kept as text, since many programs have their own templates in environment
    /// variables. Swarm rejects them.
    Lenient,
    Strict,
    /// Like `Strict`, with the additional functions `secret`, `config` and `env`.
    Payload,
}

#[derive(Clone, Debug)]
pub(super) enum Node<'t> {
    Text(&'t str),
    /// Writes the pipeline's value, unless it is assigned to a variable.
    Output(Pipeline<'t>),
    /// `if`, or `with`, which also sets the dot. The first branch with a non-empty value is taken.
    Conditional {
        sets_dot: bool,
        branches: Vec<Branch<'t>>,
        otherwise: Vec<Node<'t>>,
    },
    Range {
        over: Pipeline<'t>,
        body: Vec<Node<'t>>,
        otherwise: Vec<Node<'t>>,
    },
    Break,
    Continue,
}

/// A condition, and the body to expand if its value is not empty.
pub(super) type Branch<'t> = (Pipeline<'t>, Vec<Node<'t>>);

#[derive(Clone, Debug)]
pub(super) struct Pipeline<'t> {
    /// Each command's value is the last argument of the next.
    pub(super) commands: Vec<Command<'t>>,
    pub(super) variables: Variables,
    /// The action's byte range in the template.
    pub(super) span: Range<usize>,
}

/// The variables that a pipeline assigns, as indices into the variables in scope.
#[derive(Clone, Debug, Default)]
pub(super) struct Variables {
    pub(super) indices: Vec<usize>,
    /// True for `:=`, false for `=`.
    pub(super) are_new: bool,
}

#[derive(Clone, Debug)]
pub(super) enum Command<'t> {
    Value(Operand<'t>),
    Call(Function, Vec<Operand<'t>>),
}

#[derive(Clone, Debug)]
pub(super) enum Operand<'t> {
    Text(String),
    Number(i64),
    Bool(bool),
    /// The dot, then these fields.
    Dot(Vec<&'t str>),
    /// `$`, then these fields.
    Root(Vec<&'t str>),
    Variable(usize, Vec<&'t str>),
    Group(Box<Pipeline<'t>>),
}

/// The terminator of a list of nodes.
enum Terminator<'t> {
    Text,
    End,
    /// An `else`, with its remaining tokens and its span.
    Else(Vec<Token<'t>>, Range<usize>),
}

struct Parser<'t> {
    text: &'t str,
    mode: ParseMode,
    /// Offset of the unread input.
    at: usize,
    /// Names and types of the variables in scope. Later entries shadow earlier ones.
    variables: Vec<(&'t str, ValueType)>,
    depth: usize,
    loops: usize,
    actions: usize,
}

pub(super) fn parse(text: &str, mode: ParseMode) -> Result<Vec<Node<'_>>, String> {
    let mut parser = Parser {
        text,
        mode,
        at: 0,
        variables: Vec::new(),
        depth: 0,
        loops: 0,
        actions: 0,
    };
    let (nodes, _) = parser.nodes(ValueType::Object(Object::Root), None)?;
    Ok(nodes)
}

/// Prefixes an error with the action's text, and with its line number if the template has several lines.
pub(super) fn error_at(text: &str, span: &Range<usize>, reason: &str) -> String {
    let action = text.get(span.clone()).unwrap_or_default();
    let line = text[..span.start].matches('\n').count() + 1;
    match text.contains('\n') {
        true => format!("line {line}: {action:.80}: {reason}"),
        false => format!("{action:.80}: {reason}"),
    }
}

impl<'t> Parser<'t> {
    /// Parses to the end of the template, or to the `{{else}}` or `{{end}}` of the block opened at `opened`.
    fn nodes(
        &mut self,
        dot: ValueType,
        opened: Option<&Range<usize>>,
    ) -> Result<(Vec<Node<'t>>, Terminator<'t>), String> {
        let mut nodes = Vec::new();
        // Start of the literal text not yet added to a node.
        let mut plain = self.at;
        // Number of open blocks that belong to other programs. Their `end` actions are kept too.
        let mut foreign = 0;
        while let Some(found) = self.text[self.at..].find("{{") {
            let start = self.at + found;
            let action = lex::action(self.text, start);
            if self.mode == ParseMode::Lenient
                && !self.is_ours(action.as_ref().ok(), dot, (opened.is_some(), foreign))
            {
                if let Ok(Action { tokens, .. }) = &action {
                    foreign = match tokens.first() {
                        Some(Token::Word("if" | "with" | "range" | "define" | "block")) => foreign + 1,
                        Some(Token::Word("end")) => foreign.saturating_sub(1),
                        _ => foreign,
                    };
                }
                self.at = start + 2;
                continue;
            }
            let whole = start..self.text.len();
            let action = action.map_err(|reason| error_at(self.text, &whole, &reason))?;
            let before = &self.text[plain..start];
            let before = if action.trims.0 {
                before.trim_end_matches(SPACE)
            } else {
                before
            };
            if !before.is_empty() {
                nodes.push(Node::Text(before));
            }
            let rest = &self.text[action.end..];
            let rest = if action.trims.1 {
                rest.trim_start_matches(SPACE)
            } else {
                rest
            };
            self.at = self.text.len() - rest.len();
            let span = start..action.end;
            if let Some(end) = self.action(&mut nodes, action.tokens, dot, &span)? {
                if opened.is_none() {
                    return Err(error_at(self.text, &span, "no matching block"));
                }
                return Ok((nodes, end));
            }
            plain = self.at;
        }
        if let Some(opened) = opened {
            return Err(error_at(self.text, opened, "the block has no {{end}}"));
        }
        if plain < self.text.len() {
            nodes.push(Node::Text(&self.text[plain..]));
        }
        self.at = self.text.len();
        Ok((nodes, Terminator::Text))
    }

    /// Returns whether an action in an environment variable is meant for Shoal, because it uses one of
    /// Shoal's names. `block` holds whether one of Shoal's blocks is open, and how many foreign blocks are
    /// open inside it.
    fn is_ours(&self, action: Option<&Action<'t>>, dot: ValueType, block: (bool, usize)) -> bool {
        let Some(Action { tokens, .. }) = action else {
            return false;
        };
        let is_root = |names: &[&str]| matches!(names.first(), Some(&("Service" | "Node" | "Task")));
        let is_named = |token: &Token<'t>| match token {
            Token::Fields(names) => dot != ValueType::Object(Object::Root) || is_root(names),
            Token::Variable("", names) => is_root(names),
            Token::Variable(name, _) => self.variables.iter().any(|(known, _)| known == name),
            Token::Word(_) | Token::Text(_) | Token::Number(_) | Token::Punct(_) => false,
        };
        let words = match tokens.as_slice() {
            // `{{"{{"}}` is how Swarm templates escape braces.
            [Token::Text(_)] => return true,
            [Token::Word("end" | "break" | "continue")] | [Token::Word("else"), ..] => {
                return block == (true, 0);
            }
            [Token::Word("if" | "with" | "range"), words @ ..] => words,
            words => words,
        };
        // An action that starts with an unknown function is foreign, whatever its arguments.
        let known = |word: &str| Function::named(word, false).is_some();
        let begins = !matches!(words.first(), Some(Token::Word(word)) if !known(word));
        begins && words.iter().any(is_named)
    }

    /// Appends the node for an action, or returns the terminator if the action ends the list.
    fn action(
        &mut self,
        nodes: &mut Vec<Node<'t>>,
        tokens: Vec<Token<'t>>,
        dot: ValueType,
        span: &Range<usize>,
    ) -> Result<Option<Terminator<'t>>, String> {
        self.actions += 1;
        let error = |reason: &str| Err(error_at(self.text, span, reason));
        if self.actions > MAX_ACTIONS {
            return error("expected at most 20000 actions in a template");
        }
        let node = match tokens.as_slice() {
            [] => return Ok(None),
            [Token::Word("end")] => return Ok(Some(Terminator::End)),
            [Token::Word("else"), rest @ ..] => {
                return Ok(Some(Terminator::Else(rest.to_vec(), span.clone())));
            }
            [Token::Word(word @ ("if" | "with"))] | [Token::Word(word @ "range")] => {
                return error(&format!("expected a value after {word}"));
            }
            [Token::Word("if"), rest @ ..] => self.conditional(rest, false, dot, span)?,
            [Token::Word("with"), rest @ ..] => self.conditional(rest, true, dot, span)?,
            [Token::Word("range"), rest @ ..] => self.range(rest, dot, span)?,
            [Token::Word(word @ ("break" | "continue"))] if self.loops > 0 => match *word {
                "break" => Node::Break,
                _ => Node::Continue,
            },
            [Token::Word("break" | "continue")] => return error("not inside a range"),
            [Token::Word("define" | "template" | "block"), ..] => {
                return error("nested templates are not supported");
            }
            tokens => {
                let (pipeline, kind) = self.pipeline(tokens, dot, span)?;
                let is_output = pipeline.variables.indices.is_empty();
                if is_output && matches!(kind, ValueType::Object(_)) {
                    return error(&format!("unknown template field; expected one of {FIELD_NAMES}"));
                }
                Node::Output(pipeline)
            }
        };
        nodes.push(node);
        Ok(None)
    }

    fn open(&mut self, span: &Range<usize>) -> Result<(), String> {
        self.depth += 1;
        match self.depth > MAX_DEPTH {
            true => Err(error_at(
                self.text,
                span,
                "more than 50 nested blocks or parentheses",
            )),
            false => Ok(()),
        }
    }

    fn conditional(
        &mut self,
        tokens: &[Token<'t>],
        sets_dot: bool,
        dot: ValueType,
        span: &Range<usize>,
    ) -> Result<Node<'t>, String> {
        self.open(span)?;
        let before = self.variables.len();
        let (mut branches, mut tokens, mut at) = (Vec::new(), tokens.to_vec(), span.clone());
        let otherwise = loop {
            let (pipeline, kind) = self.pipeline(&tokens, dot, &at)?;
            let scope_len = self.variables.len();
            let (body, end) = self.nodes(if sets_dot { kind } else { dot }, Some(span))?;
            self.variables.truncate(scope_len);
            branches.push((pipeline, body));
            let word = if sets_dot { "with" } else { "if" };
            match end {
                Terminator::Else(rest, _) if rest.is_empty() => break self.otherwise(dot, span)?,
                Terminator::Else(rest, next) if rest.len() > 1 && rest[0] == Token::Word(word) => {
                    (tokens, at) = (rest[1..].to_vec(), next);
                }
                Terminator::Else(_, next) => {
                    let reason = format!("expected else, or else {word} with a value");
                    return Err(error_at(self.text, &next, &reason));
                }
                Terminator::End | Terminator::Text => break Vec::new(),
            }
        };
        self.variables.truncate(before);
        self.depth -= 1;
        Ok(Node::Conditional {
            sets_dot,
            branches,
            otherwise,
        })
    }

    /// Parses the body of an `{{else}}` without a condition.
    fn otherwise(&mut self, dot: ValueType, span: &Range<usize>) -> Result<Vec<Node<'t>>, String> {
        let before = self.variables.len();
        let (nodes, end) = self.nodes(dot, Some(span))?;
        self.variables.truncate(before);
        match end {
            Terminator::Else(_, second) => Err(error_at(self.text, &second, "the block already has an else")),
            Terminator::End | Terminator::Text => Ok(nodes),
        }
    }

    fn range(
        &mut self,
        tokens: &[Token<'t>],
        dot: ValueType,
        span: &Range<usize>,
    ) -> Result<Node<'t>, String> {
        self.open(span)?;
        let before = self.variables.len();
        let (over, kind) = self.pipeline(tokens, dot, span)?;
        let (key, item) = match kind {
            ValueType::Labels => (ValueType::Text, ValueType::Text),
            ValueType::Number => (ValueType::Number, ValueType::Number),
            ValueType::Any => (ValueType::Any, ValueType::Any),
            ValueType::Text | ValueType::Bool | ValueType::Object(_) => {
                let reason = format!("range expects labels or a number, found {}", kind.name());
                return Err(error_at(self.text, span, &reason));
            }
        };
        let kinds: &[ValueType] = match over.variables.indices.len() {
            2 => &[key, item],
            _ => &[item],
        };
        for (at, kind) in over.variables.indices.iter().zip(kinds) {
            self.variables[*at].1 = *kind;
        }
        let scope_len = self.variables.len();
        self.loops += 1;
        let (body, end) = self.nodes(item, Some(span))?;
        self.loops -= 1;
        self.variables.truncate(scope_len);
        let otherwise = match end {
            Terminator::Else(rest, _) if rest.is_empty() => self.otherwise(dot, span)?,
            Terminator::Else(_, next) => {
                return Err(error_at(
                    self.text,
                    &next,
                    "the else of a range cannot have a condition",
                ));
            }
            Terminator::End | Terminator::Text => Vec::new(),
        };
        self.variables.truncate(before);
        self.depth -= 1;
        Ok(Node::Range {
            over,
            body,
            otherwise,
        })
    }
}
