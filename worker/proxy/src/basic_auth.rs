//! Verifies HTTP basic authentication against a file in htpasswd's format.

use crate::{body::Refusal, lock};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderValue, StatusCode};
use md5::{Digest as _, Md5};
use ring::digest::{SHA256, digest};
use shoal_core::model::syntax::route::parse_htpasswd;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex},
    time::Duration,
};
use subtle::ConstantTimeEq as _;
use tokio::{task::spawn_blocking, time::timeout};

/// The cost of apr1 grows with the password's length. htpasswd allows 255 bytes for it and for the name.
const MAX_HEADER_BYTES: usize = 1024;

/// How long a request waits while other passwords are verified.
const MAX_WAIT: Duration = Duration::from_secs(10);

const DENIED: Refusal = Refusal(
    StatusCode::UNAUTHORIZED,
    "a valid user name and password are required",
);

pub(crate) struct Users {
    pub(crate) file: String,
    hashes: BTreeMap<String, String>,
    /// The SHA-256 of each user's verified password, which spares later requests the slow hash.
    verified: Mutex<HashMap<String, Vec<u8>>>,
    /// Limits guessing to one core per route.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Users {
    pub(crate) fn parse(file: String) -> Option<Self> {
        let hashes = parse_htpasswd(file.as_bytes()).ok()?;
        Some(Self {
            file,
            hashes,
            verified: Mutex::default(),
            turn: Arc::default(),
        })
    }

    pub(crate) async fn check(&self, authorization: Option<&HeaderValue>) -> Result<(), Refusal> {
        let (user, password) = authorization.and_then(credentials).ok_or(DENIED)?;
        let fingerprint = digest(&SHA256, password.as_bytes()).as_ref().to_vec();
        let is_known = || {
            lock(&self.verified)
                .get(&user)
                .is_some_and(|it| it.ct_eq(&fingerprint).into())
        };
        if is_known() {
            return Ok(());
        }
        let turn = timeout(MAX_WAIT, Arc::clone(&self.turn).lock_owned()).await;
        let turn = turn.or(Err(Refusal(
            StatusCode::TOO_MANY_REQUESTS,
            "too many logins are in progress",
        )))?;
        if is_known() {
            return Ok(());
        }
        // An unknown user takes as long as a known one.
        let hash = self
            .hashes
            .get(&user)
            .or(self.hashes.values().next())
            .ok_or(DENIED)?
            .clone();
        match spawn_blocking(move || (verify(&password, &hash), turn)).await {
            Ok((true, _turn)) if self.hashes.contains_key(&user) => {
                lock(&self.verified).insert(user, fingerprint);
                Ok(())
            }
            _ => Err(DENIED),
        }
    }
}

fn credentials(header: &HeaderValue) -> Option<(String, String)> {
    let (scheme, encoded) = header
        .to_str()
        .ok()
        .filter(|it| it.len() <= MAX_HEADER_BYTES)?
        .split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(BASE64_STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (user, password) = decoded.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}

fn verify(password: &str, hash: &str) -> bool {
    match hash.strip_prefix("$apr1$").and_then(|rest| rest.split_once('$')) {
        Some((salt, expected)) => apr1(password.as_bytes(), salt.as_bytes())
            .ct_eq(expected.as_bytes())
            .into(),
        None => bcrypt::verify(password, hash).unwrap_or(false),
    }
}

/// Computes Apache's variant of md5crypt, which is htpasswd's default.
fn apr1(password: &[u8], salt: &[u8]) -> Vec<u8> {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    /// The digest's bytes in the order of their encoding, least significant first.
    const ORDER: [usize; 16] = [12, 6, 0, 13, 7, 1, 14, 8, 2, 15, 9, 3, 5, 10, 4, 11];
    let mut input = [password, b"$apr1$", salt].concat();
    input.extend(
        Md5::digest([password, salt, password].concat())
            .iter()
            .cycle()
            .take(password.len()),
    );
    let bits = (0..usize::BITS)
        .map(|shift| password.len() >> shift)
        .take_while(|rest| *rest > 0);
    input.extend(bits.map(|rest| if rest % 2 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 {
            (password, &sum[..])
        } else {
            (&sum[..], password)
        };
        let [second, third] =
            [(3, salt), (7, password)].map(|(n, part)| if round % n == 0 { &[] } else { part });
        sum = Md5::digest([first, second, third, last].concat());
    }
    let number = u128::from_le_bytes(ORDER.map(|index| sum[index]));
    (0..22)
        .map(|digit| ALPHABET[((number >> (6 * digit)) % 64) as usize])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_from_openssl_and_libcrypt_are_verified() {
        for (password, hash) in [
            ("pw", "$apr1$U26ln39w$XaWYvHZCJVIv.4.i.BMNU/"),
            ("a rather long pässword", "$apr1$HjzWAFHT$8IkPvbn3pCd4q23oqRqCB."),
            (
                "pw",
                "$2y$04$abcdefghijklmnopqrstuuyvPXIbu7xe6/CED2DzX8z6Si09MlzlW",
            ),
        ] {
            assert!(
                verify(password, hash) && !verify("other", hash) && !verify("", hash),
                "{hash}"
            );
        }
    }
}
