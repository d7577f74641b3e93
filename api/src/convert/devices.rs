//! Conversions for CDI devices, GPUs and generic resources.
//!
//! Names are validated by core.

use super::{Malformed, Wire};
use crate::v1;
use shoal_core::model::{CdiDevices, GenericAmount, GpuChoice, GpuRequest};

wire_struct!(CdiDevices <=> v1::CdiDevices {
    names,
    gpus,
});

wire_struct!(GpuRequest <=> v1::GpuRequest {
    vendor,
    choice,
});

impl Wire<Option<v1::gpu_request::Choice>> for GpuChoice {
    type Error = Malformed;

    fn into_wire(self) -> Option<v1::gpu_request::Choice> {
        use v1::gpu_request::Choice;
        Some(match self {
            Self::All => Choice::All(v1::AllGpus {}),
            Self::Count(count) => Choice::Count(count),
            Self::Ids(values) => Choice::Ids(v1::StringList { values }),
        })
    }

    fn from_wire(wire: Option<v1::gpu_request::Choice>) -> Result<Self, Malformed> {
        use v1::gpu_request::Choice;
        match wire {
            Some(Choice::All(v1::AllGpus {})) => Ok(Self::All),
            Some(Choice::Count(count)) => Ok(Self::Count(count)),
            Some(Choice::Ids(ids)) => Ok(Self::Ids(ids.values)),
            None => Err(Malformed::new("", "is missing or of an unknown kind")),
        }
    }
}

wire_tuple!(v1::GenericResource { kind, amount } <=> (String, GenericAmount));
wire_message!(GenericAmount <=> v1::GenericAmount);

impl Wire<v1::GenericAmount> for GenericAmount {
    type Error = Malformed;

    fn into_wire(self) -> v1::GenericAmount {
        use v1::generic_amount::Amount;
        let amount = match self {
            Self::Count(count) => Amount::Count(count),
            Self::Names(values) => Amount::Names(v1::StringList { values }),
        };
        v1::GenericAmount { amount: Some(amount) }
    }

    fn from_wire(wire: v1::GenericAmount) -> Result<Self, Malformed> {
        use v1::generic_amount::Amount;
        match wire.amount {
            Some(Amount::Count(count)) => Ok(Self::Count(count)),
            Some(Amount::Names(names)) => Ok(Self::Names(names.values)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}
