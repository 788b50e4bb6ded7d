//! MQTT 3.1.1 (<https://docs.oasis-open.org/mqtt/mqtt/v3.1.1/mqtt-v3.1.1.html>).

use super::{Next, PASSED, Step, Unwell, not_this};

/// CONNECT: a clean session, 10 s, no client id.
pub(super) const CONNECT: [u8; 14] = [0x10, 12, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 10, 0, 0];
/// DISCONNECT.
const GOODBYE: [u8; 2] = [0xe0, 0];
const CONNACK: u8 = 0x20;

/// CONNACK has its length, flags, and a code. A broker of MQTT 5 alone refuses the version in its own, longer format.
pub(super) fn answered(answer: &[u8]) -> Next {
    match answer {
        [CONNACK, 2, _, 3, ..] => Err(Unwell::NotReady("is unavailable (code 3)".to_owned())),
        // A broker that wants a client id, a password or another version serves the clients that have them.
        [CONNACK, 2, _, _, ..] | [CONNACK, _, 0, 0x84, ..] => PASSED,
        [] | [CONNACK] | [CONNACK, _] | [CONNACK, _, _] => Ok(Step::More),
        other => Err(not_this("MQTT", other)),
    }
}

/// After a refusal the broker closes the connection itself.
pub(super) fn goodbye(answer: &[u8]) -> &'static [u8] {
    if matches!(answer, [CONNACK, 2, _, 0, ..]) { &GOODBYE } else { &[] }
}
