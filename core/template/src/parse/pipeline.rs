//! Parses and type-checks the pipeline inside an action: variables, values and function calls, joined by `|`.

use super::{MAX_DEPTH, Parser, Span, TOO_DEEP};
use crate::{
    Error, Syntax, TypeCheck,
    ast::{Base, Command, Operand, Pipeline},
    lex::Token,
};

/// The remaining tokens of an action.
type Tokens<'w, 't> = &'w [Token<'t>];

const NO_VALUE: &str = "expected a value, found none";

impl<'t, C: TypeCheck> Parser<'t, C> {
    /// Parses a pipeline, and brings the variables that it declares into scope.
    pub(super) fn pipeline(
        &mut self,
        mut tokens: &[Token<'t>],
        dot: C::Type,
        span: &Span,
    ) -> Result<(Pipeline, C::Type), Error> {
        let text = self.text;
        let error = |reason| Error::at(text, span, reason);
        let (names, declares) = take_assignment(&mut tokens);
        let (commands, kind) = self.commands(&mut tokens, dot, self.depth).map_err(error)?;
        if let Some(token) = tokens.first() {
            return Err(error(format!("{token} is not expected here")));
        }
        let variables = names.into_iter().map(|name| self.assign(name, declares, kind));
        let pipeline = Pipeline {
            commands,
            variables: variables.collect::<Result<_, _>>().map_err(error)?,
            declares,
            span: span.clone(),
        };
        Ok((pipeline, kind))
    }

    /// Records the type of an assigned variable and returns its index.
    fn assign(&mut self, name: &'t str, declares: bool, kind: C::Type) -> Result<usize, String> {
        if declares {
            self.variables.push((name, kind));
        }
        let (index, old_kind) = self.variable(name)?;
        if old_kind != kind {
            self.variables[index].1 = C::Type::default();
        }
        Ok(index)
    }

    fn variable(&self, name: &str) -> Result<(usize, C::Type), String> {
        let index = self.variables.iter().rposition(|(known, _)| *known == name);
        let index = index.ok_or_else(|| format!("undefined variable ${name}"))?;
        Ok((index, self.variables[index].1))
    }

    /// Parses commands up to the end of the tokens or a closing parenthesis.
    fn commands(
        &self,
        tokens: &mut Tokens<'_, 't>,
        dot: C::Type,
        depth: usize,
    ) -> Result<(Vec<Command>, C::Type), String> {
        let mut commands = Vec::new();
        let mut piped = None;
        loop {
            let (command, kind) = self.command(tokens, piped, dot, depth)?;
            commands.push(command);
            match tokens {
                [Token::Punct('|'), rest @ ..] => (piped, *tokens) = (Some(kind), rest),
                _ => return Ok((commands, kind)),
            }
        }
    }

    fn command(
        &self,
        tokens: &mut Tokens<'_, 't>,
        piped: Option<C::Type>,
        dot: C::Type,
        depth: usize,
    ) -> Result<(Command, C::Type), String> {
        let first = match *tokens {
            [] | [Token::Punct('|' | ')'), ..] => return Err(NO_VALUE.to_owned()),
            [Token::Word(name), rest @ ..] => {
                let function = self.expect_function(name)?;
                *tokens = rest;
                let (arguments, mut kinds) = self.arguments(tokens, dot, depth)?;
                kinds.extend(piped);
                return Ok((
                    Command::Call(function, arguments),
                    self.types.call(function, &kinds)?,
                ));
            }
            [first, ..] => first,
        };
        let (mut operand, kind) = self.operand(tokens, dot, depth)?;
        let (arguments, _) = self.arguments(tokens, dot, depth)?;
        if arguments.is_empty() && piped.is_none() {
            return Ok((Command::Value(operand), kind));
        }
        let name = match operand.path.pop() {
            Some(name) if self.dialect.syntax == Syntax::Extended => name,
            _ => return Err(format!("{first} is not a function and takes no arguments")),
        };
        let method = Command::Method {
            name,
            receiver: operand,
            arguments,
        };
        Ok((method, C::Type::default()))
    }

    fn expect_function(&self, name: &str) -> Result<&'static str, String> {
        self.function(name).ok_or_else(|| {
            let known: Vec<_> = self.functions().collect();
            format!(
                "unknown function {name:.40}; expected one of {}",
                known.join(", ")
            )
        })
    }

    /// Parses operands up to the end of the command.
    fn arguments(
        &self,
        tokens: &mut Tokens<'_, 't>,
        dot: C::Type,
        depth: usize,
    ) -> Result<(Vec<Operand>, Vec<C::Type>), String> {
        let mut operands = Vec::new();
        let mut kinds = Vec::new();
        while !matches!(tokens, [] | [Token::Punct('|' | ')'), ..]) {
            let (operand, kind) = self.operand(tokens, dot, depth)?;
            operands.push(operand);
            kinds.push(kind);
        }
        Ok((operands, kinds))
    }

    fn operand(
        &self,
        tokens: &mut Tokens<'_, 't>,
        dot: C::Type,
        depth: usize,
    ) -> Result<(Operand, C::Type), String> {
        let (base, mut kind, path): (_, _, &[&str]) = match tokens.split_off_first().ok_or(NO_VALUE)? {
            Token::Literal(literal) => (Base::Literal(literal.clone()), self.types.literal(literal), &[]),
            Token::Fields(path) => (Base::Dot, dot, path),
            Token::Variable("", path) => (Base::Root, self.types.root(), path),
            Token::Variable(name, path) => {
                let (index, kind) = self.variable(name)?;
                (Base::Variable(index), kind, path)
            }
            // As in Go, a bare function name in argument position is a call without arguments.
            Token::Word(name) => {
                let function = self.expect_function(name)?;
                if self.dialect.syntax == Syntax::Basic {
                    return Err(format!("put {name} and its arguments in parentheses"));
                }
                let call = Command::Call(function, Vec::new());
                (Base::Group(vec![call]), self.types.call(function, &[])?, &[])
            }
            Token::Punct('(') if depth >= MAX_DEPTH => return Err(TOO_DEEP.to_owned()),
            Token::Punct('(') => {
                let (commands, kind) = self.commands(tokens, dot, depth + 1)?;
                (Base::Group(commands), kind, take_group_end(tokens)?)
            }
            token @ (Token::Punct(_) | Token::GroupFields(_)) => {
                return Err(format!("{token} is not expected here"));
            }
        };
        for name in path {
            kind = self.types.field(kind, name)?;
        }
        let path = path.iter().map(|name| (*name).to_owned()).collect();
        Ok((Operand { base, path }, kind))
    }
}

/// Consumes a closing parenthesis and returns the field names that follow it.
fn take_group_end<'w, 't>(tokens: &mut Tokens<'w, 't>) -> Result<&'w [&'t str], String> {
    let (path, rest): (&[&str], _) = match *tokens {
        [Token::Punct(')'), Token::GroupFields(path), rest @ ..] => (path, rest),
        [Token::Punct(')'), rest @ ..] => (&[], rest),
        _ => return Err("unclosed parenthesis".to_owned()),
    };
    *tokens = rest;
    Ok(path)
}

/// Consumes `$a :=` or `$a =`, or the same with two variables, if present. Returns the names, and true for `:=`.
fn take_assignment<'t>(tokens: &mut Tokens<'_, 't>) -> (Vec<&'t str>, bool) {
    let (variables, sign, rest) = match *tokens {
        [first, Token::Punct(sign @ (':' | '=')), rest @ ..] => (vec![first], sign, rest),
        [
            first,
            Token::Punct(','),
            second,
            Token::Punct(sign @ (':' | '=')),
            rest @ ..,
        ] => (vec![first, second], sign, rest),
        _ => return (Vec::new(), false),
    };
    let names = variables.into_iter().map(|token| match token {
        Token::Variable(name, path) if path.is_empty() && !name.is_empty() => Some(*name),
        _ => None,
    });
    let Some(names) = names.collect() else {
        return (Vec::new(), false);
    };
    *tokens = rest;
    (names, *sign == ':')
}
