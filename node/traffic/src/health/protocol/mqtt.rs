//! MQTT 3.1.1 (<https://docs.oasis-open.org/mqtt/mqtt/v3.1.1/mqtt-v3.1.1.html>).

use super::{Next, PASSED, Session, Step, Unhealthy, wrong_protocol};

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
pub(super) fn on_response(response: &[u8]) -> Next {
    match response {
        [CONNACK, 2, _, 3, ..] => Err(Unhealthy::NotReady("is unavailable (code 3)".to_owned())),
        // A broker that wants a password or another version serves the clients that have them.
        [CONNACK, 2, _, _, ..] | [CONNACK, _, 0, 0x84, ..] => PASSED,
        [] | [CONNACK] | [CONNACK, _] | [CONNACK, _, _] => Ok(Step::More),
        other => Err(wrong_protocol("MQTT", other)),
    }
}

/// The DISCONNECT packet, or nothing after a refusal: the broker then closes the connection itself.
pub(super) fn goodbye(response: &[u8]) -> &'static [u8] {
    if matches!(response, [CONNACK, 2, _, 0, ..]) { &GOODBYE } else { &[] }
}
