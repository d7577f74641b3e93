//! Parses and type-checks the pipeline inside an action: variables, values and function calls, joined by `|`.

use super::{Command, MAX_DEPTH, Operand, Parser, Pipeline, Variables, error_at};
use crate::templates::lex::Token;
use crate::templates::types::{FIELD_NAMES, Function, Object, ValueType};
use std::ops::Range;

/// The remaining tokens of an action.
type Tokens<'w, 't> = &'w [Token<'t>];

impl<'t> Parser<'t> {
    /// Parses a pipeline, and brings the variables that it declares into scope.
    pub(super) fn pipeline(
        &mut self,
        tokens: &[Token<'t>],
        dot: ValueType,
        span: &Range<usize>,
    ) -> Result<(Pipeline<'t>, ValueType), String> {
        let read = || {
            let (targets, is_new, words) = targets(tokens);
            let (commands, kind, rest) = self.commands(words, dot, 0)?;
            match rest {
                [] => Ok((targets, is_new, commands, kind)),
                [token, ..] => Err(format!("{} is not expected here", display_token(token))),
            }
        };
        let found = read().and_then(|(targets, is_new, commands, kind)| {
            let variables = self.assign(&targets, is_new, kind)?;
            Ok((variables, commands, kind))
        });
        let (variables, commands, kind) = found.map_err(|reason| error_at(self.text, span, &reason))?;
        let pipeline = Pipeline {
            commands,
            variables,
            span: span.clone(),
        };
        Ok((pipeline, kind))
    }

    fn assign(&mut self, targets: &[&'t str], is_new: bool, kind: ValueType) -> Result<Variables, String> {
        let mut indices = Vec::new();
        for name in targets {
            if is_new {
                indices.push(self.variables.len());
                self.variables.push((name, kind));
                continue;
            }
            let (at, old) = self.variable(name)?;
            if old != kind {
                self.variables[at].1 = ValueType::Any;
            }
            indices.push(at);
        }
        Ok(Variables {
            indices,
            are_new: is_new,
        })
    }

    fn variable(&self, name: &str) -> Result<(usize, ValueType), String> {
        let at = self.variables.iter().rposition(|(known, _)| *known == name);
        let at = at.ok_or_else(|| format!("undefined variable ${name}"))?;
        Ok((at, self.variables[at].1))
    }

    /// Parses commands up to the end of the tokens or a closing parenthesis.
    fn commands<'w>(
        &self,
        tokens: Tokens<'w, 't>,
        dot: ValueType,
        depth: usize,
    ) -> Result<(Vec<Command<'t>>, ValueType, Tokens<'w, 't>), String> {
        let (mut commands, mut piped, mut rest) = (Vec::new(), None, tokens);
        loop {
            let (command, kind, after) = self.command(rest, piped, dot, depth)?;
            commands.push(command);
            match after {
                [Token::Punct('|'), after @ ..] => (piped, rest) = (Some(kind), after),
                after => return Ok((commands, kind, after)),
            }
        }
    }

    fn command<'w>(
        &self,
        tokens: Tokens<'w, 't>,
        piped: Option<ValueType>,
        dot: ValueType,
        depth: usize,
    ) -> Result<(Command<'t>, ValueType, Tokens<'w, 't>), String> {
        let function = match tokens {
            [Token::Word(name), ..] if !matches!(*name, "true" | "false") => Some(self.function(name)?),
            _ => None,
        };
        let mut rest = if function.is_some() { &tokens[1..] } else { tokens };
        let (mut operands, mut kinds) = (Vec::new(), Vec::new());
        while !matches!(rest, [] | [Token::Punct('|' | ')'), ..]) {
            let (operand, kind, after) = self.operand(rest, dot, depth)?;
            operands.push(operand);
            kinds.push(kind);
            rest = after;
        }
        if let Some(function) = function {
            kinds.extend(piped);
            let kind = function.result_type(&kinds)?;
            return Ok((Command::Call(function, operands), kind, rest));
        }
        match (operands.pop(), kinds.pop()) {
            (None, _) | (_, None) => Err("expected a value, found none".to_owned()),
            (Some(operand), Some(kind)) if operands.is_empty() && piped.is_none() => {
                Ok((Command::Value(operand), kind, rest))
            }
            _ => Err(format!(
                "{} is not a function and takes no arguments",
                tokens.first().map_or_else(String::new, display_token)
            )),
        }
    }

    fn function(&self, name: &str) -> Result<Function, String> {
        let found = Function::named(name, self.mode == super::ParseMode::Payload);
        found.ok_or_else(|| {
            let payload = match self.mode {
                super::ParseMode::Payload => ", secret, config, env",
                super::ParseMode::Lenient | super::ParseMode::Strict => "",
            };
            format!(
                "unknown function {name:.40}; expected one of and, or, not, eq, ne, lt, le, gt, ge, \
                 len, index, slice, print, printf, println, join, html, js, urlquery{payload}"
            )
        })
    }

    fn operand<'w>(
        &self,
        tokens: Tokens<'w, 't>,
        dot: ValueType,
        depth: usize,
    ) -> Result<(Operand<'t>, ValueType, Tokens<'w, 't>), String> {
        let Some((token, rest)) = tokens.split_first() else {
            return Err("expected a value, found none".to_owned());
        };
        let (operand, kind) = match token {
            Token::Text(text) => (Operand::Text(text.clone()), ValueType::Text),
            Token::Number(number) => (Operand::Number(*number), ValueType::Number),
            Token::Word(word @ ("true" | "false")) => (Operand::Bool(*word == "true"), ValueType::Bool),
            Token::Word(word) => {
                self.function(word)?;
                return Err(format!("put {word} and its arguments in parentheses"));
            }
            Token::Fields(names) => (Operand::Dot(names.clone()), field(dot, names)?),
            Token::Variable("", names) => {
                let root = ValueType::Object(Object::Root);
                (Operand::Root(names.clone()), field(root, names)?)
            }
            Token::Variable(name, names) => {
                let (at, kind) = self.variable(name)?;
                (Operand::Variable(at, names.clone()), field(kind, names)?)
            }
            Token::Punct('(') if self.depth + depth >= MAX_DEPTH => {
                return Err("more than 50 nested blocks or parentheses".to_owned());
            }
            Token::Punct('(') => {
                let (commands, kind, rest) = self.commands(rest, dot, depth + 1)?;
                let Some((Token::Punct(')'), rest)) = rest.split_first() else {
                    return Err("unclosed parenthesis".to_owned());
                };
                let group = Pipeline {
                    commands,
                    variables: Variables::default(),
                    span: 0..0,
                };
                return Ok((Operand::Group(Box::new(group)), kind, rest));
            }
            Token::Punct(_) => return Err(format!("{} is not expected here", display_token(token))),
        };
        Ok((operand, kind, rest))
    }
}

/// Splits off an assignment: `$a :=`, `$a =`, or two variables for a range.
fn targets<'w, 't>(tokens: Tokens<'w, 't>) -> (Vec<&'t str>, bool, Tokens<'w, 't>) {
    let one = |token: &Token<'t>| match token {
        Token::Variable(name, names) if names.is_empty() && !name.is_empty() => Some(*name),
        _ => None,
    };
    let found = match tokens {
        [first, Token::Punct(sign @ (':' | '=')), rest @ ..] => {
            one(first).map(|first| (vec![first], *sign, rest))
        }
        [
            first,
            Token::Punct(','),
            second,
            Token::Punct(sign @ (':' | '=')),
            rest @ ..,
        ] => {
            let both = one(first).zip(one(second));
            both.map(|(first, second)| (vec![first, second], *sign, rest))
        }
        _ => None,
    };
    match found {
        Some((names, sign, rest)) => (names, sign == ':', rest),
        None => (Vec::new(), false, tokens),
    }
}

/// Returns the type of the field that `names` lead to.
fn field(mut kind: ValueType, names: &[&str]) -> Result<ValueType, String> {
    for name in names {
        kind = match kind {
            ValueType::Object(object) => {
                let found = object.field(name);
                let missing = || format!("unknown template field; expected one of {FIELD_NAMES}");
                found.ok_or_else(missing)?.kind()
            }
            ValueType::Labels => ValueType::Text,
            ValueType::Any => ValueType::Any,
            ValueType::Text | ValueType::Number | ValueType::Bool => {
                return Err(format!("{} has no field {name:.40}", kind.name()));
            }
        };
    }
    Ok(kind)
}

fn display_token(token: &Token<'_>) -> String {
    match token {
        Token::Word(word) => (*word).to_owned(),
        Token::Fields(names) => format!(".{}", names.join(".")),
        Token::Variable(name, _) => format!("${name}"),
        Token::Text(text) => format!("{text:.40?}"),
        Token::Number(number) => number.to_string(),
        Token::Punct(':') => ":=".to_owned(),
        Token::Punct(sign) => sign.to_string(),
    }
}
