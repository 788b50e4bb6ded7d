//! The standard gRPC health request (`grpc.health.v1.Health/Check`) and its responses. A library provides HTTP/2
//! ([`probe`](crate::health::probe)).

use super::{Unhealthy, quoted};

/// The path of the standard health service.
pub(in crate::health) const PATH: &str = "/grpc.health.v1.Health/Check";
/// The field `service` of the request, and the field `status` of the response (protocol buffers).
const SERVICE: u8 = 0x0a;
const STATUS: u8 = 0x08;
/// gRPC status codes.
const NOT_FOUND: &str = "5";
const RESOURCE_EXHAUSTED: &str = "8";
const UNIMPLEMENTED: &str = "12";
const UNAVAILABLE: &str = "14";

/// Encodes the request, prefixed with the compression flag (0) and its length. A service name has at most 255 bytes.
pub(in crate::health) fn request(service: Option<&str>) -> Vec<u8> {
    let name = service.unwrap_or_default().as_bytes();
    let mut message = Vec::new();
    if !name.is_empty() {
        message.push(SERVICE);
        // A protobuf varint has seven bits in each byte.
        let length = u8::try_from(name.len()).unwrap_or(u8::MAX);
        if length < 0x80 {
            message.push(length);
        } else {
            message.extend([length, 1]);
        }
        message.extend(name);
    }
    let length = u32::try_from(message.len()).unwrap_or_default().to_be_bytes();
    [&[0], length.as_slice(), &message].concat()
}

/// Judges a response by its gRPC status code, status message and body.
pub(in crate::health) fn on_response(
    service: Option<&str>,
    code: Option<&str>,
    status_message: &[u8],
    message: &[u8],
) -> Result<(), Unhealthy> {
    let failed = |why: String| Err(Unhealthy::Failed(why));
    match code {
        Some("0") => {}
        Some(NOT_FOUND) => {
            return failed(format!("does not know the service \"{}\"", service.unwrap_or_default()));
        }
        Some(UNIMPLEMENTED) => return failed("does not have the standard health service".to_owned()),
        Some(RESOURCE_EXHAUSTED) => {
            return Err(Unhealthy::Full(format!("has run out of resources: {}", quoted(status_message))));
        }
        Some(UNAVAILABLE) => {
            return Err(Unhealthy::NotReady(format!("is unavailable: {}", quoted(status_message))));
        }
        Some(code) => {
            return failed(format!(
                "answers with code {}: {}",
                quoted(code.as_bytes()),
                quoted(status_message)
            ));
        }
        None => return failed("answers HTTP/2, but not gRPC".to_owned()),
    }
    match message.get(5..) {
        Some([STATUS, 1, ..]) => Ok(()),
        Some([STATUS, 2, ..]) => Err(Unhealthy::NotReady("says NOT_SERVING".to_owned())),
        Some([STATUS, 3, ..]) => failed("says SERVICE_UNKNOWN".to_owned()),
        Some([] | [STATUS, 0, ..]) => failed("says UNKNOWN".to_owned()),
        _ => failed("the response is not a health status".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_its_length_and_the_service_name() {
        assert_eq!(request(None), [0, 0, 0, 0, 0]);
        assert_eq!(request(Some("shop")), *b"\0\0\0\0\x06\x0a\x04shop");
        assert_eq!(request(Some(&"x".repeat(200)))[..8], [0, 0, 0, 0, 203, 0x0a, 200, 1]);
    }

    #[test]
    fn only_serving_passes_and_not_serving_fails_at_once() {
        let status = |status: u8| on_response(None, Some("0"), b"", &[0, 0, 0, 0, 2, STATUS, status]);
        assert_eq!(status(1), Ok(()));
        assert_eq!(status(2), Err(Unhealthy::NotReady("says NOT_SERVING".into())));
        assert!([0, 3, 4].into_iter().all(|other| matches!(status(other), Err(Unhealthy::Failed(_)))));
        assert!(on_response(None, Some("0"), b"", &[0, 0, 0, 0, 0]).is_err(), "the default is UNKNOWN");
        assert!(
            on_response(None, Some("0"), b"", b"").is_err() && on_response(None, None, b"", b"").is_err()
        );
        let unknown = on_response(Some("shop"), Some("5"), b"", b"");
        assert_eq!(unknown, Err(Unhealthy::Failed("does not know the service \"shop\"".into())));
    }
}
