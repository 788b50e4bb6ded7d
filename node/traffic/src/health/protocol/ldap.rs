//! LDAP (RFC 4511): an anonymous or simple bind, then an unbind.

use cygnet_config::model::ProtocolCheck;

use super::{Next, PASSED, Session, Step, Unhealthy, wrong_protocol};

/// An UnbindRequest with message ID 2.
pub(super) const GOODBYE: &[u8] = &[0x30, 5, 2, 1, 2, 0x42, 0];
const SEQUENCE: u8 = 0x30;
const INTEGER: u8 = 2;
const ENUMERATED: u8 = 10;
const BIND_REQUEST: u8 = 0x60;
const BIND_RESPONSE: u8 = 0x61;
const OCTETS: u8 = 4;
/// The tag for simple (password) authentication.
const SIMPLE: u8 = 0x80;

/// Encodes a BER element, with a length in the short form or in the two-byte long form.
fn encode_element(tag: u8, contents: &[u8]) -> Vec<u8> {
    let length = u16::try_from(contents.len()).unwrap_or_default();
    let [high, low] = length.to_be_bytes();
    let head = if length < 0x80 { vec![tag, low] } else { vec![tag, 0x82, high, low] };
    [head.as_slice(), contents].concat()
}

/// Encodes a version 3 BindRequest with message ID 1.
pub(super) fn bind(settings: &ProtocolCheck, session: &Session) -> Vec<u8> {
    let name = settings.user.as_deref().unwrap_or_default();
    let password = session.password.as_ref().map_or(&[][..], |password| password.as_bytes());
    let who = [encode_element(OCTETS, name.as_bytes()), encode_element(SIMPLE, password)].concat();
    let bind = encode_element(BIND_REQUEST, &[&[INTEGER, 1, 3], who.as_slice()].concat());
    encode_element(SEQUENCE, &[&[INTEGER, 1, 1], bind.as_slice()].concat())
}

/// Splits off a BER element (X.690), and returns its tag, its contents and the remaining bytes; `None` if it is
/// incomplete.
fn split_element(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, length], rest) = bytes.split_first_chunk()?;
    let (length, rest) = match length {
        0..=0x7f => (usize::from(length), rest),
        _ => {
            let (digits, rest) = rest.split_at_checked(usize::from(length & 0x7f).min(8))?;
            (digits.iter().fold(0, |sum: usize, digit| sum.saturating_mul(256) | usize::from(*digit)), rest)
        }
    };
    let (contents, rest) = rest.split_at_checked(length)?;
    Some((tag, contents, rest))
}

pub(super) fn on_response(session: &Session, response: &[u8]) -> Next {
    if response.first().is_some_and(|tag| *tag != SEQUENCE) {
        return Err(wrong_protocol("LDAP", response));
    }
    let Some((_, message, _)) = split_element(response) else { return Ok(Step::More) };
    let code = || {
        let (_, _, operation) = split_element(message).filter(|(tag, ..)| *tag == INTEGER)?;
        let (_, result, _) = split_element(operation).filter(|(tag, ..)| *tag == BIND_RESPONSE)?;
        let (_, code, _) = split_element(result).filter(|(tag, ..)| *tag == ENUMERATED)?;
        code.last().copied()
    };
    match code() {
        None => Err(wrong_protocol("LDAP", response)),
        Some(51) => Err(Unhealthy::Full("is busy (result 51)".to_owned())),
        Some(52) => Err(Unhealthy::NotReady("is unavailable (result 52)".to_owned())),
        Some(80) => Err(Unhealthy::Failed("failed (result 80)".to_owned())),
        Some(code) if code != 0 && session.password.is_some() => {
            let why = if code == 49 { "wrong name or password, " } else { "" };
            Err(Unhealthy::Failed(format!("refuses the login ({why}result {code})")))
        }
        // Many servers refuse anonymous clients, and serve others.
        Some(_) => PASSED,
    }
}
