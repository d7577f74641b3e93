//! The values of a running template, and the interface through which the caller supplies data and functions.

use std::{borrow::Cow, fmt::Display};

/// The data and functions that a template is rendered with. Methods return only the reason for an error; the
/// interpreter adds its location in the template.
pub trait Host<'v> {
    type Object: Object + 'v;

    /// Returns the root value, which is `$` and the initial value of `.`.
    fn root(&self) -> Value<'v, Self::Object>;

    /// Follows a non-empty path of field names from `value`.
    fn field(
        &self,
        value: Value<'v, Self::Object>,
        path: &[String],
    ) -> Result<Value<'v, Self::Object>, String>;

    /// Returns the entries for a `range` over anything but an integer.
    fn entries(&self, value: Value<'v, Self::Object>) -> Result<Entries<'v, Self::Object>, String>;

    /// Calls any function but `and` and `or`. An implementation handles its own functions, extends `len`,
    /// `index` and `slice` to its objects, and passes the rest to [`call_builtin`](crate::call_builtin).
    fn call(
        &self,
        function: &str,
        arguments: &[Value<'v, Self::Object>],
    ) -> Result<Value<'v, Self::Object>, String>;

    /// Calls a field that has arguments, as in `.Label "x"`.
    fn call_method(
        &self,
        _receiver: &Value<'v, Self::Object>,
        name: &str,
        _arguments: &[Value<'v, Self::Object>],
    ) -> Result<Value<'v, Self::Object>, String> {
        Err(format!(".{name} is not a function and takes no arguments"))
    }
}

/// The keys and items of a collection.
pub type Entries<'v, O> = Box<dyn Iterator<Item = (Value<'v, O>, Value<'v, O>)> + 'v>;

/// A host's own kind of value, such as a list or a map. `Display` is the text that an action writes for it.
pub trait Object: Clone + Display {
    /// Returns whether `if` treats the object as false.
    fn is_empty(&self) -> bool;

    /// Returns the approximate cost of using the object, in bytes.
    fn size(&self) -> usize;
}

/// A scalar, or an object of the host.
#[derive(Clone, Debug)]
pub enum Value<'v, O> {
    /// `nil`, or a missing value.
    Nil,
    Bool(bool),
    Int(i64),
    Float(f64),
    /// A string. As in Go, it need not be valid UTF-8.
    Text(Cow<'v, [u8]>),
    Object(O),
}

impl<O: Object> Value<'_, O> {
    /// Returns a length or an index as an integer value.
    pub fn from_usize(number: usize) -> Self {
        Self::Int(i64::try_from(number).unwrap_or(i64::MAX))
    }

    /// Returns the bytes that an action writes for the value.
    pub fn to_bytes(&self) -> Cow<'_, [u8]> {
        let text = match self {
            Self::Text(text) => return Cow::Borrowed(text),
            Self::Nil => "<no value>".to_owned(),
            Self::Bool(value) => value.to_string(),
            Self::Int(number) => number.to_string(),
            Self::Float(number) => number.to_string(),
            Self::Object(object) => object.to_string(),
        };
        text.into_bytes().into()
    }

    /// Like [`Self::to_bytes`], but replaces invalid UTF-8.
    pub fn to_text(&self) -> String {
        String::from_utf8_lossy(&self.to_bytes()).into_owned()
    }

    /// Returns Go's truth value: true for anything that is not empty or zero.
    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Nil => false,
            Self::Bool(value) => *value,
            Self::Int(number) => *number != 0,
            Self::Float(number) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::Object(object) => !object.is_empty(),
        }
    }

    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Text(text) => text.len(),
            Self::Object(object) => object.size(),
            Self::Nil | Self::Bool(_) | Self::Int(_) | Self::Float(_) => 0,
        }
    }
}

impl<'v, O> From<&'v str> for Value<'v, O> {
    fn from(text: &'v str) -> Self {
        Self::Text(text.as_bytes().into())
    }
}

impl<O> From<String> for Value<'_, O> {
    fn from(text: String) -> Self {
        Self::Text(text.into_bytes().into())
    }
}
