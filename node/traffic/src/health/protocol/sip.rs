//! SIP (RFC 3261): OPTIONS, to which each server responds, if only with a refusal.

use std::net::SocketAddr;

use cygnet_config::model::ProtocolCheck;

use super::{Next, PASSED, Session, Step, Unhealthy, quoted, wrong_protocol};

/// The placeholder host for both ends of a Unix socket.
const NO_ADDRESS: &str = "cygnet.invalid";

/// Each request is a new transaction (section 8.1.1.7): a server takes a known `branch` for a retransmission, and responds to the
/// port of the first. `Via` has the real address, for servers without `rport` (RFC 3581).
pub(super) fn options(settings: &ProtocolCheck, session: &Session) -> Vec<u8> {
    let transport = match (settings.datagrams, session.is_private) {
        (true, _) => "UDP",
        (false, false) => "TCP",
        (false, true) => "TLS",
    };
    // Omit the scope of a link-local address.
    let written = |address: SocketAddr| SocketAddr::new(address.ip(), address.port()).to_string();
    let (own, server) = match session.addresses {
        Some((own, server)) => (written(own), written(server)),
        None => (NO_ADDRESS.to_owned(), NO_ADDRESS.to_owned()),
    };
    let nonce = &session.nonce;
    let lines = [
        &format!("OPTIONS sip:{server} SIP/2.0"),
        &format!("Via: SIP/2.0/{transport} {own};rport;branch=z9hG4bK{nonce}"),
        // A proxy must respond itself.
        "Max-Forwards: 0",
        &format!("From: <sip:check@cygnet.invalid>;tag={nonce}"),
        &format!("To: <sip:{server}>"),
        &format!("Call-ID: {nonce}@cygnet.invalid"),
        "CSeq: 1 OPTIONS",
        "Accept: application/sdp",
        "User-Agent: cygnet-check",
        "Content-Length: 0",
        "\r\n",
    ];
    lines.join("\r\n").into_bytes()
}

/// Provisional responses (1xx) may come before the final one.
pub(super) fn on_response(response: &[u8]) -> Next {
    let mut rest = response;
    while let Some(end) = rest.windows(4).position(|four| four == b"\r\n\r\n") {
        match rest.strip_prefix(b"SIP/2.0 ").unwrap_or_default() {
            [b'1', ..] => rest = &rest[end + 4..],
            // These codes refuse the request or its user, and show that the server works.
            [b'2'..=b'4', ..] | [b'5', b'0', b'1', ..] | [b'6', b'0', b'3' | b'4', ..] => return PASSED,
            [b'5', b'0', b'3', ..] => return Err(Unhealthy::NotReady(quoted(rest))),
            [b'5' | b'6', ..] => return Err(Unhealthy::Failed(quoted(rest))),
            _ => return Err(wrong_protocol("SIP", rest)),
        }
    }
    Ok(Step::More)
}
