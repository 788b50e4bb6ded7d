//! Operators' changes. Each is one entry of the log, and the caller waits until it is applied here.

use super::handle::{Committed, Handle, ProposeError};
use crate::state::{Admin, ConfirmConfig, Kind, PutConfig, ReturnConfig, SetMachine, SetNames, SetServer};

impl Handle {
    /// Makes `put` the configuration of the cluster. Returns when it is committed and applied here.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn put_config(&self, put: PutConfig) -> Result<Committed, ProposeError> {
        self.propose(Kind::PutConfig(put)).await
    }

    /// Confirms version `version`, which waits for it.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn confirm_config(&self, version: u64, author: &str) -> Result<Committed, ProposeError> {
        self.propose(Kind::ConfirmConfig(ConfirmConfig { version, author: author.to_owned() })).await
    }

    /// Rolls back `back.version`, which awaits confirmation, to the version before it.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn return_config(&self, back: ReturnConfig) -> Result<Committed, ProposeError> {
        self.propose(Kind::ReturnConfig(back)).await
    }

    /// Drains a server or makes it ready. Returns when it is committed and applied here.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_server(
        &self,
        service: &str,
        server: &str,
        admin: Admin,
    ) -> Result<Committed, ProposeError> {
        let set = SetServer { service: service.to_owned(), server: server.to_owned(), state: admin as i32 };
        self.propose(Kind::SetServer(set)).await
    }

    /// Drains a machine in all services, or makes it ready. Returns when it is committed and applied here.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_machine(&self, set: SetMachine) -> Result<Committed, ProposeError> {
        self.propose(Kind::SetMachine(set)).await
    }

    /// The members that are not known to support feature `level`. One that has not connected yet counts too, unless
    /// the log already needs that level.
    #[must_use]
    pub fn older_than(&self, level: u32) -> Vec<String> {
        if self.shared.published.load().level >= level {
            return Vec::new();
        }
        let peers = self.shared.node_context().peers;
        peers.into_values().filter(|peer| peer.level < level).map(|peer| peer.name).collect()
    }

    /// Commits the resolved addresses of servers' host names.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_names(&self, set: SetNames) -> Result<Committed, ProposeError> {
        self.propose(Kind::SetNames(set)).await
    }
}
