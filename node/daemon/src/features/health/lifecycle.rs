//! The state of the servers that an upgrade passes on.

use std::net::SocketAddr;
use std::sync::Arc;

use cygnet_config::model::NodeConfig;
use cygnet_traffic::health::State;
use serde::{Deserialize, Serialize};

use super::Monitor;
use crate::shared::lifecycle::{End, Inherited, Lifecycle};

/// Released versions read these fields.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HandOver {
    /// Servers that are down by the checks of this node: service and name.
    down: Vec<(String, String)>,
    /// The servers that are not up, with their states. Older versions know `down` alone.
    states: Option<Vec<(String, String, State)>>,
    /// Primaries that have left the configuration, and may still have sessions: service, name and address.
    former_primaries: Vec<(String, String, SocketAddr)>,
    /// The current primaries, in the same form. Their names may move before the new process has its first plan.
    primaries: Vec<(String, String, SocketAddr)>,
    /// A node that is out of contact may have chosen another primary.
    doubts_primary: bool,
}

impl Monitor {
    pub(crate) fn restore(config: &NodeConfig, inherited: &Inherited) -> Self {
        let Some(HandOver { down, states, former_primaries, primaries, doubts_primary }) =
            inherited.of::<Self>()
        else {
            return Self::new(config, None, false, false);
        };
        let not_up = match states {
            Some(states) => {
                states.into_iter().map(|(service, server, state)| (service, server, Some(state))).collect()
            }
            None => down.into_iter().map(|(service, server)| (service, server, None)).collect(),
        };
        let was_active = inherited.held.as_ref().is_some_and(|held| !held.is_empty());
        Self::new(config, Some(not_up), was_active, doubts_primary)
            .with_known_primaries([primaries, former_primaries].concat())
    }
}

impl Lifecycle for Monitor {
    const NAME: &'static str = "health";
    type HandOver = HandOver;

    /// The new process would begin the writers' wait anew, and two waits in a row outlast their timeout.
    fn is_busy(&self) -> bool {
        self.has_waiting_writers()
    }

    fn hand_over(&self) -> HandOver {
        let (states, [primaries, former_primaries]) = (self.not_up(), self.known_primaries());
        let down = states.iter().filter(|(.., state)| !state.serves() && *state != State::Unknown);
        HandOver {
            down: down.map(|(service, server, _)| (service.clone(), server.clone())).collect(),
            states: Some(states),
            former_primaries,
            primaries,
            doubts_primary: self.doubts_primary(),
        }
    }

    /// The claims are stored at each change.
    async fn close(self: Arc<Self>, _: End) {}
}
