//! Whether this process has watched long enough to call a drained server idle. Pure.
//!
//! An HTTP client has no connection to its server between two requests, so only time shows that it has gone. A new
//! process knows nothing of the requests before its start.

use std::time::Duration;

use cygnet_config::model::Service;
use cygnet_traffic::proxy::RECONNECT_TIME;

#[derive(Clone, Copy, Debug)]
pub(super) struct Watch {
    /// The age of this process; `None` if no earlier one has served clients.
    pub(super) age: Option<Duration>,
    pub(super) is_upgrade: bool,
    /// The time since the last hand-over, while an old process runs.
    pub(super) since_upgrade: Option<Duration>,
}

impl Watch {
    /// Why a drained server of `service` may get requests that this process does not foresee.
    pub(super) fn doubt(&self, service: &Service) -> Option<String> {
        let (http, name) = (service.http.as_ref()?, &service.name);
        let unseen = http.keep_alive + if self.is_upgrade { RECONNECT_TIME } else { Duration::ZERO };
        let binds_clients = http.cookie.is_some() || service.sticky.is_some();
        if let Some(age) = self.age.filter(|age| binds_clients && *age < unseen) {
            let (age, left) = (age.as_secs(), unseen.saturating_sub(age).as_secs() + 1);
            return Some(format!(
                "its process began {age} s ago, and needs {left} s more to rule out cookie or sticky clients of {name}"
            ));
        }
        let is_leaving = self.since_upgrade.is_some_and(|since| since < RECONNECT_TIME);
        (is_leaving && service.balances_requests())
            .then(|| format!("clients of {name} may send requests through its old process for some seconds"))
    }
}
