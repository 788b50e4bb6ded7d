//! MQTT 3.1.1 (<https://docs.oasis-open.org/mqtt/mqtt/v3.1.1/mqtt-v3.1.1.html>).

use super::{Next, PASSED, Session, Step, Unwell, not_this};

/// DISCONNECT.
const GOODBYE: [u8; 2] = [0xe0, 0];
const CONNACK: u8 = 0x20;

/// The longest client id that each broker must accept (section 3.1.3.1).
const CLIENT_ID_MAX: usize = 23;

/// CONNECT with a clean session and a keep-alive of 10 s. Strict brokers log an empty client id as an error, and a fixed one would
/// make the checks of two nodes disconnect each other.
pub(super) fn connect(session: &Session) -> Vec<u8> {
    let id: Vec<u8> = "cygnet".bytes().chain(session.nonce.bytes()).take(CLIENT_ID_MAX).collect();
    let length = u8::try_from(id.len()).unwrap_or_default();
    [&[0x10, 12 + length], b"\0\x04MQTT\x04\x02\0\x0a".as_slice(), &[0, length], &id].concat()
}

/// CONNACK has its length, flags, and a code. A broker of MQTT 5 alone refuses the version in its own, longer format.
pub(super) fn answered(answer: &[u8]) -> Next {
    match answer {
        [CONNACK, 2, _, 3, ..] => Err(Unwell::NotReady("is unavailable (code 3)".to_owned())),
        // A broker that wants a password or another version serves the clients that have them.
        [CONNACK, 2, _, _, ..] | [CONNACK, _, 0, 0x84, ..] => PASSED,
        [] | [CONNACK] | [CONNACK, _] | [CONNACK, _, _] => Ok(Step::More),
        other => Err(not_this("MQTT", other)),
    }
}

/// After a refusal the broker closes the connection itself.
pub(super) fn goodbye(answer: &[u8]) -> &'static [u8] {
    if matches!(answer, [CONNACK, 2, _, 0, ..]) { &GOODBYE } else { &[] }
}
