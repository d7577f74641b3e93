//! Adds and removes the TXT record of a DNS-01 challenge, by a signed update (RFC 2136) or through a hook.
//!
//! Only that one value is touched, because a domain and its wildcard share the record's name.

use super::secret_text;
use crate::{driver::DriverHandle, leader::hooks};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use hickory_proto::{
    op::{Message, ResponseCode, update_message},
    rr::{
        Name, RData, Record, TSigner,
        rdata::{TXT, tsig::TsigAlgorithm},
    },
};
use sha2::{Digest as _, Sha256};
use shoal_core::{model::RoutingOptions, request::HookRun, store::StoreView};
use std::time::{Duration, UNIX_EPOCH};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::timeout,
};
use tower::BoxError;

const TTL: u32 = 30;
const UPDATE_TIMEOUT: Duration = Duration::from_secs(15);

/// The tolerated difference between the clocks, in seconds, as RFC 8945 recommends.
const FUDGE: u16 = 300;

/// Secondary servers need a moment even if they are notified.
pub(super) const DEFAULT_DELAY: Duration = Duration::from_secs(30);

pub(super) struct TxtRecord<'a> {
    pub(super) options: &'a RoutingOptions,
    pub(super) zone: &'a str,
    pub(super) host: &'a str,
    pub(super) value: String,
}

impl TxtRecord<'_> {
    pub(super) async fn set(&self, handle: &DriverHandle, is_present: bool) -> Result<(), BoxError> {
        let name = format!("_acme-challenge.{}.", self.host.trim_start_matches("*."));
        if self.options.dns_hook.is_empty() {
            let result = timeout(UPDATE_TIMEOUT, self.update(&handle.view(), &name, is_present)).await;
            let result = result.unwrap_or_else(|_elapsed| Err("no response".into()));
            return result.map_err(|error| format!("DNS server {}: {error}", self.options.dns_server).into());
        }
        let action = if is_present { "add" } else { "remove" };
        let env = [
            ("ACTION", action),
            ("NAME", &name),
            ("VALUE", &self.value),
            ("ZONE", self.zone),
        ];
        let run = HookRun {
            job: self.options.dns_hook.clone(),
            name: format!("dns-{:.12}-hook", hex::encode(Sha256::digest(self.host))),
            env: env
                .map(|(key, value)| (format!("SHOAL_DNS_{key}"), value.to_owned()))
                .into(),
            node: None,
        };
        Ok(hooks::run(handle, run).await?)
    }

    async fn update(&self, view: &StoreView, name: &str, is_present: bool) -> Result<(), BoxError> {
        let record = Record::from_rdata(
            Name::from_ascii(name)?,
            TTL,
            RData::TXT(TXT::new(vec![self.value.clone()])),
        );
        let zone = Name::from_ascii(format!("{}.", self.zone))?;
        let mut message = if is_present {
            update_message::append(record.into(), zone, false, false)
        } else {
            update_message::delete_by_rdata(record.into(), zone, false)
        };
        let verifier = message.finalize(&signer(view, self.options)?, UNIX_EPOCH.elapsed()?.as_secs())?;
        let request = message.to_vec()?;
        let mut stream = TcpStream::connect(&self.options.dns_server).await?;
        stream
            .write_all(&[&u16::try_from(request.len())?.to_be_bytes(), request.as_slice()].concat())
            .await?;
        let mut response = vec![0; stream.read_u16().await?.into()];
        stream.read_exact(&mut response).await?;
        let code = Message::from_vec(&response)?.metadata.response_code;
        if code != ResponseCode::NoError {
            return Err(format!(
                "the update of {} was refused ({code}); check the zone, the key and the clocks",
                self.zone
            )
            .into());
        }
        verifier.ok_or("the update is unsigned")?.verify(&response)?;
        Ok(())
    }
}

/// Reads the TSIG key, in the form that `nsupdate -y` takes. The error does not quote it.
pub(super) fn signer(view: &StoreView, options: &RoutingOptions) -> Result<TSigner, BoxError> {
    let text = secret_text(view, &options.dns_key)?;
    let parse = || {
        let mut parts = text.rsplitn(3, ':');
        let key = STANDARD.decode(parts.next()?).ok()?;
        let name = Name::from_ascii(parts.next()?).ok()?;
        let algorithm = Name::from_ascii(parts.next().unwrap_or("hmac-sha256").to_ascii_lowercase()).ok()?;
        TSigner::new(key, TsigAlgorithm::from_name(algorithm), name, FUDGE).ok()
    };
    Ok(parse().ok_or_else(|| {
        format!(
            "expected hmac-sha256:NAME:BASE64, or sha384 or sha512, in the secret {:?}",
            options.dns_key
        )
    })?)
}
