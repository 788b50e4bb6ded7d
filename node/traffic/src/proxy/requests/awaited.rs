//! What a request that has a server is waiting for, and for how long.

use std::time::Duration;

use cygnet_config::model::Service;

use crate::http::Fault;
use crate::http::message::RequestFacts;

pub(super) const BODY_TIMED_OUT: Fault =
    Fault { status: 408, reason: "the request's body did not arrive in time" };

/// The default of `body_timeout`, unless `idle_timeout` is shorter.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long an HTTP/2 server may be silent after the client's half-close. Nearly always the client has left, but `nc`
/// and its kin still expect the response.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The client is to send more of its request.
    RequestBody,
    /// The server is to take more of the request, or to begin its response.
    ResponseHead,
    /// The response has begun, and either side may continue.
    Data,
    /// The client has closed its direction, and the server's protocol cannot pass that on.
    AfterHalfClose,
}

impl Awaited {
    /// The longest time without progress.
    pub(super) fn timeout(self, request: &RequestFacts, service: &Service) -> Option<Duration> {
        let (http, idle_timeout) = (service.http.as_ref()?, service.idle_timeout);
        let at_most = |limit: Duration| Some(idle_timeout.map_or(limit, |idle| idle.min(limit)));
        // Any client can declare a stream, so a `body_timeout` that is set yields only where gRPC is possible.
        let may_pause = || {
            request.is_streaming
                && (http.body_timeout.is_none() || service.servers.iter().any(|server| server.http2))
        };
        match self {
            Self::RequestBody if !may_pause() => http.body_timeout.or(at_most(BODY_TIMEOUT)),
            // A gRPC stream may have its head only with its first message, and has its own deadline.
            Self::ResponseHead if !request.is_grpc => http.response_timeout.or(idle_timeout),
            Self::AfterHalfClose => at_most(HALF_CLOSE_TIMEOUT),
            Self::RequestBody | Self::ResponseHead | Self::Data => idle_timeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use cygnet_config::model::Http;

    use super::*;

    #[test]
    fn the_default_body_timeout_is_a_minute_or_a_shorter_idle_timeout() {
        let seconds = |idle: Option<u64>, body: Option<u64>| {
            let http = Some(Http { body_timeout: body.map(Duration::from_secs), ..Http::default() });
            let service =
                Service { http, idle_timeout: idle.map(Duration::from_secs), ..Service::new("web") };
            Awaited::RequestBody.timeout(&RequestFacts::default(), &service).unwrap().as_secs()
        };
        assert_eq!(
            [
                seconds(None, None),
                seconds(Some(3600), None),
                seconds(Some(9), None),
                seconds(Some(9), Some(300))
            ],
            [60, 60, 9, 300]
        );
    }
}
