//! Operators' changes. Each is one entry of the log, and the caller waits until it is applied here.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::handle::{Committed, Handle, ProposeError};
use crate::state::{ConfirmConfig, Kind, PutConfig, ReturnConfig, SetBans, SetNames};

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

    /// The members that are not known to support feature `level`. One that has never connected to the cluster counts
    /// too, unless the log already needs that level.
    #[must_use]
    pub fn older_than(&self, level: u32) -> Vec<String> {
        let published = self.shared.published.load();
        if published.level >= level {
            return Vec::new();
        }
        let peers = self.shared.node_context().peers;
        let older = peers.into_iter().filter(|(id, peer)| published.profiles.level(*id, peer.level) < level);
        older.map(|(_, peer)| peer.name).collect()
    }

    /// The feature level in a member's stored profile.
    #[must_use]
    pub fn stored_level(&self, id: u64) -> Option<u32> {
        self.shared.published.load().profiles.get(id).map(|profile| profile.level)
    }

    /// The real addresses of a member's machine in its stored profile.
    #[must_use]
    pub fn stored_host_addresses(&self, id: u64) -> Vec<IpAddr> {
        let published = self.shared.published.load();
        let addresses = published.profiles.get(id).into_iter().flat_map(|profile| &profile.host_addresses);
        addresses.filter_map(|address| address.parse().ok()).collect()
    }

    /// Sets the real addresses of the members' machines by node ID, for their profiles.
    pub fn set_host_addresses(&self, addresses: BTreeMap<u64, Vec<IpAddr>>) {
        self.shared.host_addresses.store(Arc::new(addresses));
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
