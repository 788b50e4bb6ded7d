//! The settings of the state machine.

use std::time::Duration;

use cygnet_config::model::{DataPath, Service, Transport};

/// The restart time of the services to which `connect_retry` does not apply. It equals the default of that key.
const RESTART_TIME: Duration = Duration::from_secs(2);
/// The shortest wait after which the lack of a UDP response counts as silence.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rules {
    /// The time from a failure to a trial, without a sign of recovery. With zero, a server is always good.
    pub blacklist: Duration,
    /// Failures that span less than this may be a restart, which moves no bound client.
    pub restart_time: Duration,
    /// A server on trial gets one new client in this time.
    pub trial_interval: Duration,
    /// Whether the data path can send a refused client to another server.
    pub can_retry: bool,
}

impl Rules {
    #[must_use]
    pub fn of(service: &Service) -> Self {
        let can_retry = service.data_path() == DataPath::Proxy;
        let has_connect_retry = can_retry && service.transport == Transport::Tcp;
        let sees_responses = !service.direct_return && service.dsr.is_none();
        Self {
            blacklist: if sees_responses { service.blacklist } else { Duration::ZERO },
            restart_time: if has_connect_retry { service.connect_retry } else { RESTART_TIME },
            trial_interval: service.connect_timeout,
            can_retry,
        }
    }
}
