//! Parses the blocks `if`, `with` and `range`.

use super::{MAX_DEPTH, Parser, Span, TOO_DEEP, Terminator};
use crate::{
    Error, TypeCheck,
    ast::{Conditional, Loop, Node},
    lex::Token,
};

impl<'t, C: TypeCheck> Parser<'t, C> {
    /// Parses a block up to its `{{end}}`. `tokens` are those after `keyword` in the opening action.
    pub(super) fn block(
        &mut self,
        keyword: &str,
        tokens: &[Token<'t>],
        dot: C::Type,
        span: &Span,
    ) -> Result<Node, Error> {
        if tokens.is_empty() {
            return Err(self.error(span, format!("expected a value after {keyword}")));
        }
        if self.depth == MAX_DEPTH {
            return Err(self.error(span, TOO_DEEP));
        }
        let scope_len = self.variables.len();
        self.depth += 1;
        let node = match keyword {
            "range" => Node::Range(self.range(tokens, dot, span)?),
            _ => Node::Conditional(self.conditional(keyword, tokens, dot, span)?),
        };
        self.depth -= 1;
        self.variables.truncate(scope_len);
        Ok(node)
    }

    fn conditional(
        &mut self,
        keyword: &str,
        tokens: &[Token<'t>],
        dot: C::Type,
        span: &Span,
    ) -> Result<Conditional, Error> {
        let sets_dot = keyword == "with";
        let mut branches = Vec::new();
        let (mut condition, mut kind) = self.pipeline(tokens, dot, span)?;
        let otherwise = loop {
            let (body, terminator) = self.nodes(if sets_dot { kind } else { dot }, Some(span))?;
            branches.push((condition, body));
            let Terminator::Else(tokens, else_span) = terminator else {
                break Vec::new();
            };
            match tokens.as_slice() {
                [] => break self.otherwise(dot, span)?,
                [Token::Word(word), rest @ ..] if *word == keyword && !rest.is_empty() => {
                    (condition, kind) = self.pipeline(rest, dot, &else_span)?;
                }
                _ => {
                    return Err(self.error(
                        &else_span,
                        format!("expected else, or else {keyword} with a value"),
                    ));
                }
            }
        };
        Ok(Conditional {
            sets_dot,
            branches,
            otherwise,
        })
    }

    fn range(&mut self, tokens: &[Token<'t>], dot: C::Type, span: &Span) -> Result<Loop, Error> {
        let (over, kind) = self.pipeline(tokens, dot, span)?;
        let (key, item) = self
            .types
            .range(kind)
            .map_err(|reason| self.error(span, reason))?;
        // `range $k, $v` binds the key and the item. With one variable, only the item is bound.
        let kinds = [key, item].into_iter().skip(2 - over.variables.len());
        for (index, kind) in over.variables.iter().zip(kinds) {
            self.variables[*index].1 = kind;
        }
        self.loops += 1;
        let (body, terminator) = self.nodes(item, Some(span))?;
        self.loops -= 1;
        let otherwise = match terminator {
            Terminator::End => Vec::new(),
            Terminator::Else(tokens, _) if tokens.is_empty() => self.otherwise(dot, span)?,
            Terminator::Else(_, else_span) => {
                return Err(self.error(&else_span, "the else of a range cannot have a condition"));
            }
        };
        Ok(Loop {
            over,
            body,
            otherwise,
        })
    }

    /// Parses the body of an `{{else}}` without a condition.
    fn otherwise(&mut self, dot: C::Type, span: &Span) -> Result<Vec<Node>, Error> {
        match self.nodes(dot, Some(span))? {
            (nodes, Terminator::End) => Ok(nodes),
            (_, Terminator::Else(_, second)) => Err(self.error(&second, "the block already has an else")),
        }
    }
}
