//! Operators' changes. Each is one entry of the log, and the caller waits until it is applied here.

use std::net::IpAddr;
use std::sync::Arc;

use super::handle::{Committed, Handle, ProposeError};
use crate::state::{ConfirmConfig, Kind, PutConfig, ReturnConfig, SetBans, SetDrain, SetNames};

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

    /// The real addresses of a member's machine in its stored profile.
    #[must_use]
    pub fn stored_host_addresses(&self, id: u64) -> Vec<IpAddr> {
        let published = self.shared.published.load();
        let addresses = published.profiles.get(id).into_iter().flat_map(|profile| &profile.host_addresses);
        addresses.filter_map(|address| address.parse().ok()).collect()
    }

    /// Sets the real addresses of this machine, for its profile.
    pub fn set_host_addresses(&self, addresses: Vec<IpAddr>) {
        self.shared.host_addresses.store(Some(Arc::new(addresses)));
    }

    /// Commits a drain or its end.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_drain(&self, set: SetDrain) -> Result<Committed, ProposeError> {
        self.propose(Kind::SetDrain(set)).await
    }

    /// Commits bans, or their removal.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_bans(&self, set: SetBans) -> Result<Committed, ProposeError> {
        self.propose(Kind::SetBans(set)).await
    }

    /// Commits the resolved addresses of servers' host names.
    ///
    /// # Errors
    /// The cause and its remedy, within a bounded time.
    pub async fn set_names(&self, set: SetNames) -> Result<Committed, ProposeError> {
        self.propose(Kind::SetNames(set)).await
    }
}
