//! Macros that convert a model type to its protobuf message and back.

/// Converts a struct in both directions, with one line per field.
///
/// ```text
/// wire_struct!(ContainerSpec <=> v1::ContainerSpec {
///     image,                          // the same name on both sides
///     shm_size <=> shm_size_bytes,    // the model's name, then the message's
///     log with OmitDefault,           // an exception from `codecs.rs`
/// });
/// ```
///
/// This implements `Wire`, `From` for the message and `TryFrom` for the model type. Errors get the field's
/// path. With `infallible` before the first type, the model type gets `From` instead of `TryFrom`. A clause
/// `flatten platform: Platform { os <=> os, }` after the fields maps a nested struct to fields of the message.
/// A final `with InLabels for FIELD` names a field that labels carry, and `with InSentences` completes the value from
/// its texts.
///
/// | compile error | remedy |
/// |---|---|
/// | missing field `x` in initializer | add a line for `x` |
/// | no field `x` on type | add `x` to that side, or name its counterpart with `<=>` |
/// | `T` has no conversion to the protobuf type `W` | correct the proto, choose a codec or implement `Wire` |
macro_rules! wire_struct {
    (infallible $model:ident <=> v1::$wire:ident $fields:tt) => {
        wire_fields!($model, $wire, std::convert::Infallible, $fields);
        wire_message!(infallible $model <=> v1::$wire);
    };
    ($model:ident <=> v1::$wire:ident $($fields:tt)+) => {
        wire_fields!($model, $wire, $crate::convert::Malformed, $($fields)+);
        wire_message!($model <=> v1::$wire);
    };
}

/// Implements `Wire` for `wire_struct!`. Both directions are struct literals, so no field can be left out.
macro_rules! wire_fields {
    // Fills in the defaults: appends the field's own name after its optional new name, and `Plain` after its
    // optional codec. The next rule uses the first entry of each list.
    (
        $model:ident, $wire:ident, $error:ty,
        { $($field:ident $(<=> $renamed:ident)? $(with $codec:expr)?,)+ } $($flatten:tt)*
    ) => {
        wire_fields!(
            $model, $wire, $error,
            [$($field [$($renamed)? $field] [$($codec,)? $crate::convert::codecs::Plain,])+] $($flatten)*
        );
    };
    (
        $model:ident, $wire:ident, $error:ty,
        [$($field:ident [$wire_field:ident $($_name:ident)?] [$codec:expr, $($_codec:expr,)?])+]
        $(flatten $outer:ident: $nested:ident { $($inner:ident <=> $flat:ident,)+ })?
        $(with $edge:ident $(for $carried:ident)?)?
    ) => {
        impl $crate::convert::Wire<v1::$wire> for $model {
            type Error = $error;

            fn into_wire(self) -> v1::$wire {
                let value = self;
                $(let value = $crate::convert::codecs::$edge::encode(value);)?
                v1::$wire {
                    $($wire_field: $codec.encode(value.$field),)+
                    $($($flat: value.$outer.$inner,)+)?
                }
            }

            fn from_wire(wire: v1::$wire) -> Result<Self, $error> {
                use $crate::convert::DecodeError;
                let value = $model {
                    $($field: $codec
                        .decode(wire.$wire_field)
                        .map_err(|error| DecodeError::within(error, stringify!($wire_field)))?,)+
                    $($outer: $nested { $($inner: wire.$flat,)+ },)?
                    $($($carried: Default::default(),)?)?
                };
                $(let value = $crate::convert::codecs::$edge::decode(value);)?
                Ok(value)
            }
        }
    };
}

/// Adds the public `From` and `TryFrom` to a type that implements `Wire` for a message, and lets the type be a
/// required field of other messages. Call it directly only after a hand-written `Wire`, as for a `oneof`.
macro_rules! wire_message {
    (infallible $model:ident <=> v1::$wire:ident) => {
        wire_message!(@common $model, $wire);

        impl From<v1::$wire> for $model {
            fn from(wire: v1::$wire) -> Self {
                let Ok(value) = <Self as $crate::convert::Wire<v1::$wire>>::from_wire(wire);
                value
            }
        }
    };
    ($model:ident <=> v1::$wire:ident) => {
        wire_message!(@common $model, $wire);

        impl TryFrom<v1::$wire> for $model {
            type Error = $crate::convert::Malformed;

            fn try_from(wire: v1::$wire) -> Result<Self, $crate::convert::Malformed> {
                $crate::convert::Wire::from_wire(wire)
            }
        }
    };
    (@common $model:ident, $wire:ident) => {
        impl From<$model> for v1::$wire {
            fn from(value: $model) -> Self {
                $crate::convert::Wire::into_wire(value)
            }
        }

        impl $crate::convert::Wire<Option<v1::$wire>> for $model {
            type Error = $crate::convert::Malformed;

            fn into_wire(self) -> Option<v1::$wire> {
                Some(self.into())
            }

            fn from_wire(wire: Option<v1::$wire>) -> Result<Self, Self::Error> {
                $crate::convert::wire::required(wire)
            }
        }
    };
}

/// Converts a message that has no struct in the model: a wrapper around one value, or a pair.
///
/// ```text
/// wire_tuple!(v1::StringList { values } <=> Vec<String>);
/// wire_tuple!(v1::ExtraHost { name, address } <=> (String, String));
/// ```
macro_rules! wire_tuple {
    (v1::$wire:ident { $field:ident } <=> $model:ty) => {
        impl $crate::convert::Wire<v1::$wire> for $model {
            type Error = $crate::convert::Malformed;

            fn into_wire(self) -> v1::$wire {
                v1::$wire {
                    $field: $crate::convert::Wire::into_wire(self),
                }
            }

            fn from_wire(wire: v1::$wire) -> Result<Self, Self::Error> {
                $crate::convert::Wire::from_wire(wire.$field).map_err(Into::into)
            }
        }
    };
    (v1::$wire:ident { $first:ident, $second:ident } <=> $model:ty) => {
        impl $crate::convert::Wire<v1::$wire> for $model {
            type Error = $crate::convert::Malformed;

            fn into_wire(self) -> v1::$wire {
                v1::$wire {
                    $first: $crate::convert::Wire::into_wire(self.0),
                    $second: $crate::convert::Wire::into_wire(self.1),
                }
            }

            fn from_wire(wire: v1::$wire) -> Result<Self, Self::Error> {
                Ok((
                    $crate::convert::decode(wire.$first, stringify!($first))?,
                    $crate::convert::decode(wire.$second, stringify!($second))?,
                ))
            }
        }
    };
}

/// Converts between two enums with the same variant names. A message's field holds the enum's number.
macro_rules! same_variants {
    ($model:ty, $wire:ty, $($variant:ident),+ $(,)?) => {
        impl From<$model> for $wire {
            fn from(value: $model) -> Self {
                match value {
                    $(<$model>::$variant => Self::$variant,)+
                }
            }
        }

        impl TryFrom<$wire> for $model {
            type Error = $crate::convert::Malformed;

            fn try_from(value: $wire) -> Result<Self, Self::Error> {
                match value {
                    $(<$wire>::$variant => Ok(Self::$variant),)+
                    <$wire>::Unspecified => Err($crate::convert::Malformed::new("", "is not set")),
                }
            }
        }

        impl $crate::convert::Wire<i32> for $model {
            type Error = $crate::convert::Malformed;

            fn into_wire(self) -> i32 {
                <$wire>::from(self).into()
            }

            fn from_wire(number: i32) -> Result<Self, $crate::convert::Malformed> {
                $crate::convert::wire::known_variant::<$wire>(number)?.try_into()
            }
        }
    };
}
