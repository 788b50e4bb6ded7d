//! The part of the state that a backup has, and the cluster of one node that begins from it.

use std::sync::Arc;

use super::{Clients, CreateToken, MemberRecord, Members, Refusal, State, TicketKeyring};

impl State {
    /// The state without what belongs to one log or to the moment.
    ///
    /// With ticket keys, a thief of the backup could decrypt recorded sessions, and a token could be used a second time.
    /// `listed` are the members in the node's file. With plain links, the log can have changes before it has them.
    #[must_use]
    pub fn for_backup(mut self, listed: impl IntoIterator<Item = MemberRecord>) -> Self {
        if self.members.is_empty() {
            self.members = Members::of(listed);
        }
        self.index = 0;
        self.results.clear();
        self.clients = Clients::with_limit(self.clients.limit());
        self.tickets = TicketKeyring::default();
        self.members.forget_tokens();
        self
    }

    /// Makes `first` the only member. The others count as removed, so a lost machine that returns gives way.
    ///
    /// # Errors
    /// The token is malformed.
    pub fn begin_again(&mut self, first: MemberRecord, token: &CreateToken) -> Result<(), Refusal> {
        for former in self.members.replace_all(first) {
            Arc::make_mut(&mut self.chronicle).forget(former.id);
            self.profiles.add_former(former);
        }
        self.members.create_token(token)
    }
}
