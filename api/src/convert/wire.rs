//! The `Wire` trait, and its implementations for scalars, ids, addresses and collections.

use super::Malformed;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_core::model::{
    Bytes, ClusterId, CpuNanos, DataId, MacAddress, NetworkId, NodeId, OperationId, PayloadContent,
    PayloadId, PublicKey, RouteTls, ServiceId, StackId, TaskId, Timestamp, Version, WallTime,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::{Infallible, identity},
    fmt::Display,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
    time::Duration,
};

/// A model type that converts to and from the protobuf type `W`.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no conversion to the protobuf type `{W}`",
    note = "correct the field's type in the proto, choose a codec from convert/codecs.rs, or implement `Wire`"
)]
pub(super) trait Wire<W>: Sized {
    /// `Malformed`, or `Infallible` if every `W` is valid.
    type Error: DecodeError;

    fn into_wire(self) -> W;

    /// Converts back. The path in an error is relative to `wire`.
    fn from_wire(wire: W) -> Result<Self, Self::Error>;
}

/// An error of `Wire::from_wire`.
pub(super) trait DecodeError: Into<Malformed> {
    /// Prefixes the error's path with `field`.
    fn within(self, field: &str) -> Self;
}

/// Converts the value of a message's field, and adds the field's name to the path of an error.
pub(super) fn decode<T: Wire<W>, W>(wire: W, field: &str) -> Result<T, Malformed> {
    T::from_wire(wire).map_err(|error| error.within(field).into())
}

/// Converts a message that must be present.
pub(super) fn required<T: Wire<W>, W>(wire: Option<W>) -> Result<T, Malformed> {
    let wire = wire.ok_or_else(|| Malformed::new("", "is missing"))?;
    T::from_wire(wire).map_err(Into::into)
}

/// Returns the variant of a protobuf enum that has this number.
pub(super) fn known_variant<W: TryFrom<i32>>(number: i32) -> Result<W, Malformed> {
    W::try_from(number)
        .map_err(|_unknown| Malformed::new("", format!("unknown value {number}: the sender is newer")))
}

impl DecodeError for Malformed {
    fn within(self, field: &str) -> Self {
        Malformed::within(self, field)
    }
}

impl DecodeError for Infallible {
    fn within(self, _field: &str) -> Self {
        self
    }
}

impl From<Infallible> for Malformed {
    fn from(never: Infallible) -> Self {
        match never {}
    }
}

/// Implements `Wire` from two functions that cannot fail.
macro_rules! scalar {
    ($model:ty, $wire:ty, $encode:expr, $decode:expr) => {
        impl Wire<$wire> for $model {
            type Error = Infallible;

            fn into_wire(self) -> $wire {
                let encode: fn(Self) -> $wire = $encode;
                encode(self)
            }

            fn from_wire(wire: $wire) -> Result<Self, Infallible> {
                Ok($decode(wire))
            }
        }
    };
}

scalar!(bool, bool, identity, identity);
scalar!(u8, u8, identity, identity);
scalar!(i32, i32, identity, identity);
scalar!(u32, u32, identity, identity);
scalar!(i64, i64, identity, identity);
scalar!(u64, u64, identity, identity);
scalar!(String, String, identity, identity);
scalar!(Bytes, u64, |size| size.0, Bytes);
scalar!(CpuNanos, u64, |cpu| cpu.0, CpuNanos);
scalar!(Timestamp, u64, |time| time.0, Timestamp);
scalar!(Version, u64, |version| version.0, Version);
scalar!(WallTime, i64, |time| time.0, WallTime);
scalar!(Duration, u64, nanos, Duration::from_nanos);
scalar!(Ipv4Addr, u32, u32::from, Ipv4Addr::from);
scalar!(
    PayloadContent,
    Vec<u8>,
    |content| content.bytes().to_vec(),
    PayloadContent::from
);

/// Converts to nanoseconds, saturating at about 584 years, which no valid spec reaches.
fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// Implements `Wire<String>` with `Display` and `FromStr`.
macro_rules! text {
    ($($model:ty),+) => {$(
        impl Wire<String> for $model {
            type Error = Malformed;

            fn into_wire(self) -> String {
                self.to_string()
            }

            fn from_wire(text: String) -> Result<Self, Malformed> {
                text.parse::<Self>().map_err(|error| Malformed::new("", error))
            }
        }
    )+};
}

text!(
    ClusterId,
    DataId,
    NetworkId,
    NodeId,
    OperationId,
    PayloadId,
    ServiceId,
    StackId,
    TaskId
);
text!(
    IpAddr,
    IpNet,
    Ipv4Net,
    Ipv6Net,
    MacAddress,
    RouteTls,
    shoal_core::model::PortSource
);

/// A port number. Protobuf has no 16-bit type.
impl Wire<u32> for u16 {
    type Error = Malformed;

    fn into_wire(self) -> u32 {
        self.into()
    }

    fn from_wire(number: u32) -> Result<Self, Malformed> {
        Self::try_from(number).map_err(|_too_large| {
            Malformed::new("", format!("expected a port of at most 65535, found {number}"))
        })
    }
}

/// Implements `Wire<Vec<u8>>` for a type that consists of a fixed number of bytes.
macro_rules! byte_array {
    ($model:ty, $length:literal, $encode:expr, $decode:expr) => {
        impl Wire<Vec<u8>> for $model {
            type Error = Malformed;

            fn into_wire(self) -> Vec<u8> {
                let encode: fn(Self) -> [u8; $length] = $encode;
                encode(self).to_vec()
            }

            fn from_wire(bytes: Vec<u8>) -> Result<Self, Malformed> {
                <[u8; $length]>::try_from(bytes)
                    .map($decode)
                    .map_err(|bytes| {
                        Malformed::new(
                            "",
                            format!("expected {} bytes, found {}", $length, bytes.len()),
                        )
                    })
            }
        }
    };
}

byte_array!([u8; 32], 32, identity, identity);
byte_array!(PublicKey, 32, |key| key.0, PublicKey);
byte_array!(Ipv6Addr, 16, |address| address.octets(), Ipv6Addr::from);

impl<T: Wire<W>, W> Wire<Option<W>> for Option<T> {
    type Error = T::Error;

    fn into_wire(self) -> Option<W> {
        self.map(T::into_wire)
    }

    fn from_wire(wire: Option<W>) -> Result<Self, T::Error> {
        wire.map(T::from_wire).transpose()
    }
}

impl<T: Wire<W> + Clone, W> Wire<W> for Arc<T> {
    type Error = T::Error;

    fn into_wire(self) -> W {
        Arc::unwrap_or_clone(self).into_wire()
    }

    fn from_wire(wire: W) -> Result<Self, T::Error> {
        T::from_wire(wire).map(Arc::new)
    }
}

impl<T: Wire<W>, W> Wire<Vec<W>> for Vec<T> {
    type Error = T::Error;

    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }

    fn from_wire(list: Vec<W>) -> Result<Self, T::Error> {
        decode_list::<T, _, _>(list)
    }
}

impl<T: Wire<W> + Ord, W> Wire<Vec<W>> for BTreeSet<T> {
    type Error = T::Error;

    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(T::into_wire).collect()
    }

    fn from_wire(list: Vec<W>) -> Result<Self, T::Error> {
        decode_list::<T, _, _>(list)
    }
}

/// A map that is encoded as a list of pairs; see `wire_tuple!`.
impl<K: Ord, V, W> Wire<Vec<W>> for BTreeMap<K, V>
where
    (K, V): Wire<W>,
{
    type Error = <(K, V) as Wire<W>>::Error;

    fn into_wire(self) -> Vec<W> {
        self.into_iter().map(Wire::into_wire).collect()
    }

    fn from_wire(list: Vec<W>) -> Result<Self, Self::Error> {
        decode_list::<(K, V), _, _>(list)
    }
}

impl<K, V, WireKey, WireValue> Wire<BTreeMap<WireKey, WireValue>> for BTreeMap<K, V>
where
    K: Wire<WireKey> + Ord,
    V: Wire<WireValue>,
    WireKey: Ord + Display,
{
    type Error = Malformed;

    fn into_wire(self) -> BTreeMap<WireKey, WireValue> {
        let encode = |(key, value): (K, V)| (key.into_wire(), value.into_wire());
        self.into_iter().map(encode).collect()
    }

    fn from_wire(map: BTreeMap<WireKey, WireValue>) -> Result<Self, Malformed> {
        let decode_entry = |(key, value): (WireKey, WireValue)| -> Result<(K, V), Malformed> {
            let value = V::from_wire(value).map_err(|error| error.within(&key.to_string()));
            Ok((K::from_wire(key).map_err(Into::into)?, value.map_err(Into::into)?))
        };
        map.into_iter().map(decode_entry).collect()
    }
}

fn decode_list<T: Wire<W>, W, C: FromIterator<T>>(list: Vec<W>) -> Result<C, T::Error> {
    let decode_item =
        |(index, item): (usize, W)| T::from_wire(item).map_err(|error| error.within(&format!("[{index}]")));
    list.into_iter().enumerate().map(decode_item).collect()
}
