//! Conversions for CDI devices, GPUs and generic resources.
//!
//! Names are validated by core.

use super::{Malformed, optional, repeated};
use crate::v1;
use shoal_core::model::{CdiDevices, GenericAmount, GenericResources, GpuChoice, GpuRequest};

impl From<CdiDevices> for v1::CdiDevices {
    fn from(devices: CdiDevices) -> Self {
        Self {
            names: devices.names,
            gpus: devices.gpus.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::CdiDevices> for CdiDevices {
    type Error = Malformed;

    fn try_from(devices: v1::CdiDevices) -> Result<Self, Malformed> {
        Ok(Self {
            names: devices.names,
            gpus: repeated(devices.gpus, "gpus")?,
        })
    }
}

impl From<GpuRequest> for v1::GpuRequest {
    fn from(request: GpuRequest) -> Self {
        use v1::gpu_request::Choice;
        let choice = match request.choice {
            GpuChoice::All => Choice::All(v1::AllGpus {}),
            GpuChoice::Count(count) => Choice::Count(count),
            GpuChoice::Ids(values) => Choice::Ids(v1::StringList { values }),
        };
        Self {
            vendor: request.vendor,
            choice: Some(choice),
        }
    }
}

impl TryFrom<v1::GpuRequest> for GpuRequest {
    type Error = Malformed;

    fn try_from(request: v1::GpuRequest) -> Result<Self, Malformed> {
        use v1::gpu_request::Choice;
        let choice = match request.choice {
            Some(Choice::All(v1::AllGpus {})) => GpuChoice::All,
            Some(Choice::Count(count)) => GpuChoice::Count(count),
            Some(Choice::Ids(ids)) => GpuChoice::Ids(ids.values),
            None => {
                return Err(Malformed::new("choice", "is missing or of an unknown kind"));
            }
        };
        Ok(Self {
            vendor: request.vendor,
            choice,
        })
    }
}

impl From<GenericAmount> for v1::GenericAmount {
    fn from(amount: GenericAmount) -> Self {
        use v1::generic_amount::Amount;
        let amount = match amount {
            GenericAmount::Count(count) => Amount::Count(count),
            GenericAmount::Names(values) => Amount::Names(v1::StringList { values }),
        };
        Self { amount: Some(amount) }
    }
}

impl TryFrom<v1::GenericAmount> for GenericAmount {
    type Error = Malformed;

    fn try_from(amount: v1::GenericAmount) -> Result<Self, Malformed> {
        use v1::generic_amount::Amount;
        match amount.amount {
            Some(Amount::Count(count)) => Ok(Self::Count(count)),
            Some(Amount::Names(names)) => Ok(Self::Names(names.values)),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

/// Converts generic resources, sorted by kind as in core.
pub(super) fn generic_to_wire(resources: GenericResources) -> Vec<v1::GenericResource> {
    let wire = |(kind, amount): (String, GenericAmount)| v1::GenericResource {
        kind,
        amount: Some(amount.into()),
    };
    resources.into_iter().map(wire).collect()
}

pub(super) fn generic_from_wire(
    resources: Vec<v1::GenericResource>,
    field: &str,
) -> Result<GenericResources, Malformed> {
    let one = |resource: v1::GenericResource| {
        let amount = optional(resource.amount, field)?;
        let amount = amount.ok_or_else(|| Malformed::new(field, "has a kind without an amount"))?;
        Ok((resource.kind, amount))
    };
    resources.into_iter().map(one).collect()
}
