//! Parses a template into literal text and actions.
//!
//! Parsing takes one pass and includes the type check. Both nesting depth and action count are bounded.

mod blocks;
mod foreign;
mod pipeline;

use crate::{
    Dialect, Error, TypeCheck,
    ast::Node,
    builtins::BUILTINS,
    lex::{self, SPACE, Token},
};
use foreign::OpenBlocks;
use std::ops::Range;

/// Maximum nesting of blocks and parentheses. Real templates have three or four levels.
const MAX_DEPTH: usize = 50;
const TOO_DEEP: &str = "more than 50 nested blocks or parentheses";
/// Maximum actions per template. A parsed action takes a few hundred bytes of a manager's memory.
const MAX_ACTIONS: usize = 20_000;

/// The byte range of an action in the template.
type Span = Range<usize>;

pub(crate) fn parse(text: &str, dialect: Dialect, types: &impl TypeCheck) -> Result<Vec<Node>, Error> {
    let mut parser = Parser {
        text,
        dialect,
        types,
        offset: 0,
        variables: Vec::new(),
        depth: 0,
        loops: 0,
        actions: 0,
    };
    let (nodes, _) = parser.nodes(types.root(), None)?;
    Ok(nodes)
}

/// The terminator of a list of nodes.
enum Terminator<'t> {
    /// An `end`, or the end of the template.
    End,
    /// An `else`, with its remaining tokens.
    Else(Vec<Token<'t>>, Span),
}

struct Parser<'t, C: TypeCheck> {
    text: &'t str,
    dialect: Dialect,
    types: &'t C,
    /// Offset of the unread input.
    offset: usize,
    /// Names and types of the variables in scope. Later entries shadow earlier ones.
    variables: Vec<(&'t str, C::Type)>,
    /// Number of open blocks.
    depth: usize,
    /// Number of open `range` bodies.
    loops: usize,
    actions: usize,
}

impl<'t, C: TypeCheck> Parser<'t, C> {
    /// Parses to the end of the template, or to the `{{else}}` or `{{end}}` of the block opened at `opened`.
    fn nodes(&mut self, dot: C::Type, opened: Option<&Span>) -> Result<(Vec<Node>, Terminator<'t>), Error> {
        let mut nodes = Vec::new();
        let scope_len = self.variables.len();
        // Start of the literal text not yet added to a node.
        let mut text_start = self.offset;
        let mut blocks = OpenBlocks::new(opened.is_some());
        while let Some(found) = self.text[self.offset..].find("{{") {
            let start = self.offset + found;
            let action = lex::action(self.text, start, self.dialect.syntax);
            if self.dialect.keeps_foreign_actions && self.skip_foreign(action.as_ref().ok(), dot, &mut blocks)
            {
                self.offset = start + 2;
                continue;
            }
            let action = action.map_err(|reason| self.error(&(start..self.text.len()), reason))?;
            let mut before = &self.text[text_start..start];
            let mut after = &self.text[action.end..];
            if action.trims.0 {
                before = before.trim_end_matches(SPACE);
            }
            if action.trims.1 {
                after = after.trim_start_matches(SPACE);
            }
            if !before.is_empty() {
                nodes.push(Node::Text(text_start..text_start + before.len()));
            }
            self.offset = self.text.len() - after.len();
            let span = start..action.end;
            if let Some(terminator) = self.action(&mut nodes, &action.tokens, dot, &span)? {
                if opened.is_none() {
                    return Err(self.error(&span, "no matching block"));
                }
                self.variables.truncate(scope_len);
                return Ok((nodes, terminator));
            }
            text_start = self.offset;
        }
        if let Some(opened) = opened {
            return Err(self.error(opened, "the block has no {{end}}"));
        }
        if text_start < self.text.len() {
            nodes.push(Node::Text(text_start..self.text.len()));
        }
        Ok((nodes, Terminator::End))
    }

    /// Appends the node for an action, or returns the terminator if the action ends the list.
    fn action(
        &mut self,
        nodes: &mut Vec<Node>,
        tokens: &[Token<'t>],
        dot: C::Type,
        span: &Span,
    ) -> Result<Option<Terminator<'t>>, Error> {
        self.actions += 1;
        if self.actions > MAX_ACTIONS {
            return Err(self.error(span, "expected at most 20000 actions in a template"));
        }
        nodes.push(match tokens {
            [] => return Ok(None),
            [Token::Word("end")] => return Ok(Some(Terminator::End)),
            [Token::Word("else"), rest @ ..] => {
                return Ok(Some(Terminator::Else(rest.to_vec(), span.clone())));
            }
            [Token::Word(keyword @ ("if" | "with" | "range")), rest @ ..] => {
                self.block(keyword, rest, dot, span)?
            }
            [Token::Word("break" | "continue")] if self.loops == 0 => {
                return Err(self.error(span, "not inside a range"));
            }
            [Token::Word("break")] => Node::Break,
            [Token::Word("continue")] => Node::Continue,
            [Token::Word("define" | "template" | "block"), ..] => {
                return Err(self.error(span, "nested templates are not supported"));
            }
            tokens => {
                let (pipeline, kind) = self.pipeline(tokens, dot, span)?;
                if pipeline.variables.is_empty() {
                    self.types
                        .output(kind)
                        .map_err(|reason| self.error(span, reason))?;
                }
                Node::Output(pipeline)
            }
        });
        Ok(None)
    }

    /// Returns the names of all functions of the dialect.
    fn functions(&self) -> impl Iterator<Item = &'static str> {
        BUILTINS.iter().chain(self.dialect.functions).copied()
    }

    fn function(&self, name: &str) -> Option<&'static str> {
        self.functions().find(|known| *known == name)
    }

    fn error(&self, span: &Span, reason: impl Into<String>) -> Error {
        Error::at(self.text, span, reason)
    }
}
