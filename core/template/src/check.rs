//! The interface of the static type check, which the parser runs on every branch of a template.

/// Infers the types of a template's expressions. An error rejects the template. The default methods accept
/// everything.
pub trait TypeCheck {
    /// A static type. The default value stands for a type that is unknown until the template is rendered.
    type Type: Copy + Default + PartialEq;

    /// Returns the type of the root value, which is `$` and the initial value of `.`.
    fn root(&self) -> Self::Type {
        Self::Type::default()
    }

    fn literal(&self, _literal: &Literal) -> Self::Type {
        Self::Type::default()
    }

    fn field(&self, _of: Self::Type, _name: &str) -> Result<Self::Type, String> {
        Ok(Self::Type::default())
    }

    /// Returns the result type of a function, built-in or not.
    fn call(&self, _function: &str, _arguments: &[Self::Type]) -> Result<Self::Type, String> {
        Ok(Self::Type::default())
    }

    /// Returns the key and item types of a `range`.
    fn range(&self, _over: Self::Type) -> Result<(Self::Type, Self::Type), String> {
        Ok(Default::default())
    }

    /// Checks that a value can be written to the output.
    fn output(&self, _of: Self::Type) -> Result<(), String> {
        Ok(())
    }
}

/// No type check, for data whose shape is unknown until the template is rendered.
#[derive(Clone, Copy, Debug)]
pub struct Unchecked;

impl TypeCheck for Unchecked {
    type Type = ();
}

/// A constant in a template.
#[derive(Clone, Debug, PartialEq)]
pub enum Literal {
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    Text(String),
}
