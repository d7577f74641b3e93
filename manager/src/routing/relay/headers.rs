//! Converts a call's headers to and from their relay message form.
//!
//! All headers are forwarded, so the leader sees an identical call.

use http::{HeaderMap, HeaderName, HeaderValue};
use shoal_api::{convert::Malformed, v1::PassedHeader};

pub(super) fn to_wire(headers: &HeaderMap) -> Vec<PassedHeader> {
    let header = |(name, value): (&HeaderName, &HeaderValue)| PassedHeader {
        name: name.as_str().to_owned(),
        value: value.as_bytes().to_vec(),
    };
    headers.iter().map(header).collect()
}

pub(super) fn from_wire(headers: Vec<PassedHeader>) -> Result<HeaderMap, Malformed> {
    let header = |header: PassedHeader| {
        let name = HeaderName::try_from(header.name).map_err(|error| Malformed::new("headers.name", error));
        let value = HeaderValue::try_from(header.value);
        Ok((
            name?,
            value.map_err(|error| Malformed::new("headers.value", error))?,
        ))
    };
    headers.into_iter().map(header).collect()
}
