//! The syntax tree of a template.

use crate::Literal;
use std::ops::Range;

#[derive(Clone, Debug)]
pub(crate) enum Node {
    /// Literal text, as a byte range of the template.
    Text(Range<usize>),
    /// Writes the pipeline's value, unless it is assigned to a variable.
    Output(Pipeline),
    Conditional(Conditional),
    Range(Loop),
    Break,
    Continue,
}

/// An `if` or `with` block.
#[derive(Clone, Debug)]
pub(crate) struct Conditional {
    /// Whether the body runs with `.` set to the condition's value: true for `with`, false for `if`.
    pub(crate) sets_dot: bool,
    /// Conditions and their bodies. The first branch with a non-empty value is taken.
    pub(crate) branches: Vec<(Pipeline, Vec<Node>)>,
    pub(crate) otherwise: Vec<Node>,
}

/// A `range` block.
#[derive(Clone, Debug)]
pub(crate) struct Loop {
    pub(crate) over: Pipeline,
    pub(crate) body: Vec<Node>,
    pub(crate) otherwise: Vec<Node>,
}

#[derive(Clone, Debug)]
pub(crate) struct Pipeline {
    /// Each command's value is the last argument of the next.
    pub(crate) commands: Vec<Command>,
    /// The variables to assign, as indices into the variables in scope.
    pub(crate) variables: Vec<usize>,
    /// True for `:=`, false for `=`.
    pub(crate) declares: bool,
    /// The action's byte range in the template.
    pub(crate) span: Range<usize>,
}

#[derive(Clone, Debug)]
pub(crate) enum Command {
    Value(Operand),
    Call(&'static str, Vec<Operand>),
    Method {
        receiver: Operand,
        name: String,
        arguments: Vec<Operand>,
    },
}

/// A value followed by field names, as in `$x.A.B`.
#[derive(Clone, Debug)]
pub(crate) struct Operand {
    pub(crate) base: Base,
    pub(crate) path: Vec<String>,
}

#[derive(Clone, Debug)]
pub(crate) enum Base {
    Literal(Literal),
    Dot,
    /// `$`: the root value that the template is rendered with.
    Root,
    /// An index into the variables in scope.
    Variable(usize),
    /// A pipeline in parentheses.
    Group(Vec<Command>),
}
