//! Requests to the hosts on a switch, and certificates for them.

use crate::{Netns, WAIT_TIMEOUT, until};
use anyhow::{Result, ensure};

/// Returns the address of a host on the switch, by the order of their creation.
pub fn address(index: usize) -> String {
    format!("198.51.100.{}", 11 + index)
}

/// Runs curl, which reaches every name at `address`.
pub fn curl(net: &Netns, address: &str, args: &str) -> Result<String> {
    net.run(
        "curl",
        &format!("-sS --max-time 50 --noproxy * --connect-to ::{address}: {args}"),
    )
}

/// Waits until `read` returns a text with `part`, and returns that text.
pub fn wait_for(part: &str, mut read: impl FnMut() -> Result<String>) -> Result<String> {
    until(part, WAIT_TIMEOUT, || {
        let text = read()?;
        ensure!(text.contains(part), "{text}");
        Ok(text)
    })
}

/// Creates a self-signed certificate, and returns it and its key in PEM.
pub fn self_signed(net: &Netns, name: &str) -> Result<(String, String)> {
    let mut key = net.run(
        "openssl",
        &format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout - \
         -addext subjectAltName={name} -addext basicConstraints=CA:FALSE"
        ),
    )?;
    Ok((
        key.split_off(key.find("-----BEGIN CERTIFICATE").unwrap_or(0)),
        key,
    ))
}
