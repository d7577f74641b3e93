//! Recognises actions (`{{ ... }}`) meant for another program, such as Prometheus's `{{ $labels.instance }}`.
//!
//! In general, an action is ours if it uses a field of our data or a variable in scope. All others are
//! "foreign". `is_own` has the exact rules.

use super::Parser;
use crate::{
    Literal, TypeCheck,
    lex::{Action, Token},
};

/// The blocks that are open at one nesting level. They decide whether an `else` or `end` belongs to this
/// template or to another program's.
pub(super) struct OpenBlocks {
    /// Whether the parser is inside one of our own `if`, `with` or `range` blocks.
    is_own_open: bool,
    /// Number of foreign blocks that are open at this level.
    foreign: usize,
}

impl OpenBlocks {
    pub(super) fn new(is_own_open: bool) -> Self {
        Self {
            is_own_open,
            foreign: 0,
        }
    }
}

impl<'t, C: TypeCheck> Parser<'t, C> {
    /// Returns whether an action is meant for another program, and if so updates `blocks`. An action that
    /// could not be lexed is passed as `None` and always counts as foreign.
    pub(super) fn skip_foreign(
        &self,
        action: Option<&Action<'t>>,
        dot: C::Type,
        blocks: &mut OpenBlocks,
    ) -> bool {
        let Some(Action { tokens, .. }) = action else {
            return true;
        };
        if self.is_own(tokens, dot, blocks) {
            return false;
        }
        match tokens.first() {
            Some(Token::Word("if" | "with" | "range" | "define" | "block")) => blocks.foreign += 1,
            Some(Token::Word("end")) => blocks.foreign = blocks.foreign.saturating_sub(1),
            _ => {}
        }
        true
    }

    fn is_own(&self, tokens: &[Token<'t>], dot: C::Type, blocks: &OpenBlocks) -> bool {
        let pipeline = match tokens {
            // `{{"{{"}}` is how Go templates escape braces.
            [Token::Literal(Literal::Text(_))] => return true,
            [Token::Word("end" | "break" | "continue")] | [Token::Word("else"), ..] => {
                return blocks.is_own_open && blocks.foreign == 0;
            }
            [Token::Word("if" | "with" | "range"), pipeline @ ..] | pipeline => pipeline,
        };
        // An action that starts with a word other than a known function is foreign, whatever follows.
        match pipeline.first() {
            Some(Token::Word(word)) if self.function(word).is_none() => return false,
            Some(Token::Literal(Literal::Bool(_))) => return false,
            _ => {}
        }
        let root = self.types.root();
        let starts_at_root = |path: &[&str]| {
            path.first()
                .is_some_and(|name| self.types.field(root, name).is_ok())
        };
        pipeline.iter().any(|token| match token {
            Token::Fields(path) => dot != root || starts_at_root(path),
            Token::Variable("", path) => starts_at_root(path),
            Token::Variable(name, _) => self.variables.iter().any(|(known, _)| known == name),
            Token::Word(_) | Token::GroupFields(_) | Token::Literal(_) | Token::Punct(_) => false,
        })
    }
}
