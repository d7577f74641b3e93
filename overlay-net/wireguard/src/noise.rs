//! WireGuard's Noise handshake (`Noise_IKpsk2`), using the `snow` crate.
//!
//! The session keys are extracted from `snow` instead of using its transport mode, because packets are
//! encrypted in place, by several threads, and by another process after a handover.

use std::fmt;

use snow::params::{DHChoice, NoiseParams};
use snow::resolvers::{CryptoResolver as _, DefaultResolver};
use snow::{Builder, HandshakeState};

use crate::key::Key;

const PATTERN: &str = "Noise_IKpsk2_25519_ChaChaPoly_BLAKE2s";
const PROLOGUE: &[u8] = b"WireGuard v1 zx2c4 Jason@zx2c4.com";
/// The position of the preshared key in the pattern.
const PSK: u8 = 2;

/// Length of the initiation payload: ephemeral key, encrypted static key and encrypted timestamp.
pub(crate) const INITIATION_LEN: usize = 32 + 48 + 28;
/// Length of the response payload: ephemeral key and an encrypted empty message.
pub(crate) const RESPONSE_LEN: usize = 32 + 16;

/// A TAI64N timestamp. It is big-endian, so later ones compare as greater.
pub(crate) type Timestamp = [u8; 12];

/// The sending and receiving keys from a completed handshake.
pub(crate) struct SessionKeys {
    pub(crate) send: Key,
    pub(crate) receive: Key,
}

/// A handshake that this end initiated.
pub(crate) struct Initiator(HandshakeState);

/// A handshake that a peer initiated with an authentic message.
pub(crate) struct Responder {
    state: HandshakeState,
    pub(crate) peer: Key,
    pub(crate) timestamp: Timestamp,
}

impl fmt::Debug for Initiator {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Initiator(..)")
    }
}

/// Returns the public key of a private key.
pub(crate) fn public(private: &Key) -> Key {
    let mut bytes = [0; 32];
    if let Some(mut curve) = DefaultResolver.resolve_dh(&DHChoice::Curve25519) {
        curve.set(&private.0);
        bytes.copy_from_slice(curve.pubkey());
    }
    Key(bytes)
}

fn builder(private: &Key) -> Result<Builder<'_>, snow::Error> {
    let pattern: NoiseParams = PATTERN.parse()?;
    Builder::new(pattern)
        .local_private_key(&private.0)?
        .prologue(PROLOGUE)
}

/// Initiates a handshake with a peer.
pub(crate) fn initiate(
    private: &Key,
    peer: &Key,
    preshared: &Key,
    timestamp: &Timestamp,
) -> Result<(Initiator, [u8; INITIATION_LEN]), snow::Error> {
    let builder = builder(private)?.remote_public_key(&peer.0)?;
    let mut state = builder.psk(PSK, &preshared.0)?.build_initiator()?;
    let mut message = [0; INITIATION_LEN];
    state.write_message(timestamp, &mut message)?;
    Ok((Initiator(state), message))
}

/// Reads a handshake initiation.
pub(crate) fn read_initiation(
    private: &Key,
    message: &[u8; INITIATION_LEN],
) -> Result<Responder, snow::Error> {
    let mut state = builder(private)?.build_responder()?;
    let mut timestamp = Timestamp::default();
    state.read_message(message, &mut timestamp)?;
    let mut peer = [0; 32];
    if let Some(key) = state.get_remote_static() {
        peer.copy_from_slice(key);
    }
    let peer = Key(peer);
    Ok(Responder {
        state,
        peer,
        timestamp,
    })
}

impl Responder {
    /// Returns the response and the keys of the new session.
    pub(crate) fn respond(
        mut self,
        preshared: &Key,
    ) -> Result<([u8; RESPONSE_LEN], SessionKeys), snow::Error> {
        self.state.set_psk(PSK.into(), &preshared.0)?;
        let mut message = [0; RESPONSE_LEN];
        self.state.write_message(&[], &mut message)?;
        let (theirs, ours) = self.state.dangerously_get_raw_split();
        let keys = SessionKeys {
            send: Key(ours),
            receive: Key(theirs),
        };
        Ok((message, keys))
    }
}

impl Initiator {
    /// Reads the response. A forged one changes nothing, so the real one can still be accepted.
    pub(crate) fn finish(&mut self, message: &[u8; RESPONSE_LEN]) -> Result<SessionKeys, snow::Error> {
        self.0.read_message(message, &mut [])?;
        let (ours, theirs) = self.0.dangerously_get_raw_split();
        Ok(SessionKeys {
            send: Key(ours),
            receive: Key(theirs),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{initiate, read_initiation};
    use crate::key::Key;

    #[test]
    fn handshake_needs_matching_keys() {
        let one = Key::generate().unwrap();
        let other = Key::generate().unwrap();
        let stamp = [7; 12];
        let (mut initiator, first) = initiate(&one, &other.public(), &Key([1; 32]), &stamp).unwrap();
        let responder = read_initiation(&other, &first).unwrap();
        assert_eq!((&responder.peer, responder.timestamp), (&one.public(), stamp));
        let (wrong, _) = read_initiation(&other, &first)
            .unwrap()
            .respond(&Key([2; 32]))
            .unwrap();
        assert!(initiator.finish(&wrong).is_err());
        let (second, theirs) = responder.respond(&Key([1; 32])).unwrap();
        let ours = initiator.finish(&second).unwrap();
        assert!(ours.send == theirs.receive && ours.receive == theirs.send && ours.send != ours.receive);
        // The initiation is addressed to another key.
        assert!(read_initiation(&one, &first).is_err());
    }

    #[test]
    fn public_key_matches_wg() {
        // Generated with `wg pubkey`.
        let private: Key = "77076d0a7318a57d3c16c17251b26645df4c2f92ebc0992ac177fba51db92c2a"
            .parse()
            .unwrap();
        let public = "f8a9535a2d2ff605e8e144d54f4ef5c62313a2055dbb21fddd3fd9c299eb015d";
        assert_eq!(private.public().to_hex(), public);
    }
}
