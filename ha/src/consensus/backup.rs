//! Copies the state of a running node, and begins a cluster from such a copy.
//!
//! The raft thread makes the copy between two entries, so it is a state that was committed. The restored node is a new
//! member with a new log and a new key. So nothing that the lost nodes have voted for or acknowledged binds it.

use std::path::Path;
use std::time::Duration;

use cygnet_base::authority::Authority;

use super::core::{Begin, Core, CoreSettings};
use super::credentials::{IdentityFile, give_to_owner};
use super::driver::record;
use super::handle::Handle;
use super::join::{JoinError, Newcomer, check_not_a_member, found, internal};
use super::removal;
use super::shared::Order;
use super::store::Identity;
use super::store::redb::RedbStore;
use super::token::JoinToken;
use crate::state::State;

impl Handle {
    /// The committed state as this node has applied it, for a backup.
    ///
    /// # Errors
    /// This node has only a part of the log, or its raft thread does not respond.
    pub async fn state_for_backup(&self) -> Result<State, String> {
        let state = self.run_order(|reply| Order::CopyState { reply }).await?;
        let state = state.ok_or("this node lacks the cluster database")?;
        Ok(state.for_backup(self.shared.settings.members.iter().map(record)))
    }
}

/// Checks that `directory` has nothing that a restore would replace.
///
/// # Errors
/// It has an identity, a log or a CA.
pub fn check_empty(directory: &Path) -> Result<(), JoinError> {
    check_not_a_member(directory, None)
}

/// Creates a cluster of the node `new` with the state and the CA of a backup. Returns a token for the second node.
///
/// # Errors
/// The directory has state, or the files cannot be written.
pub fn restore(
    directory: &Path,
    new: &Newcomer,
    (state, authority): (State, Authority),
    ttl: Duration,
    author: &str,
) -> Result<JoinToken, JoinError> {
    check_empty(directory)?;
    found(directory, new, (state, authority), ttl, author)
}

/// Like [`restore`], for a cluster with plain links. Its node files list the members, so these stay. As after a
/// recovery, `new` is the only voter until the others have fetched the log.
///
/// # Errors
/// The directory has state, `new` is no member, or the files cannot be written.
pub fn restore_listed(directory: &Path, new: &Newcomer, state: State) -> Result<(), JoinError> {
    check_empty(directory)?;
    let unknown = || JoinError::Refused(format!("the backup has no member {}", new.name));
    let id = state.members().by_name(&new.name).ok_or_else(unknown)?.id;
    removal::clear(directory)?;
    let store =
        RedbStore::open(directory, &Identity { cluster: new.cluster.clone(), node: id }).map_err(internal)?;
    let settings =
        CoreSettings { begin: Begin::State(Box::new(state)), ..CoreSettings::new(id, vec![id], Vec::new()) };
    Core::open(settings, store).and_then(|core| core.recover(Vec::new())).map_err(internal)?;
    let identity = IdentityFile {
        cluster: new.cluster.clone(),
        id,
        name: new.name.clone(),
        witness: false,
        secure: false,
        members: Vec::new(),
    };
    identity.save(directory)?;
    Ok(give_to_owner(directory)?)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::consensus::credentials::Credentials;
    use crate::consensus::join::{init, join};
    use crate::state::{Command, Kind, MemberRecord, Members, PutConfig, Standing};

    fn newcomer() -> Newcomer {
        let address = "127.0.0.1:0".parse().unwrap();
        Newcomer { cluster: "demo".into(), name: "lb1".into(), address, witness: false }
    }

    fn member(id: u64) -> MemberRecord {
        MemberRecord {
            id,
            name: format!("lb{id}"),
            address: format!("10.0.0.{id}:7300").parse().unwrap(),
            more: Vec::new(),
            witness: false,
            standing: Standing::Voter,
            key: Vec::new(),
        }
    }

    fn state_of_a_pair() -> State {
        let mut state = State::begin([member(1), member(2)], &[]).unwrap();
        let put = PutConfig { text: "# one".into(), ..PutConfig::default() };
        state.apply(4711, &Command::new(Kind::PutConfig(put))).unwrap();
        state.for_backup([member(1)])
    }

    fn open(directory: &Path) -> Core<RedbStore> {
        let id = IdentityFile::load(directory).unwrap().unwrap().id;
        let store = RedbStore::open(directory, &Identity { cluster: "demo".into(), node: id }).unwrap();
        Core::open(CoreSettings::new(id, vec![id], Vec::new()), store).unwrap()
    }

    #[test]
    fn a_restored_node_is_a_new_member_and_the_lost_ones_count_as_removed() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::create("demo").unwrap();
        let saved = (state_of_a_pair(), authority.clone());
        let token = restore(directory.path(), &newcomer(), saved, Duration::from_secs(60), "anna").unwrap();

        assert_eq!(Credentials::load(directory.path()).unwrap().authority, authority.certificate);
        let core = open(directory.path());
        let members = core.state().members();
        assert_eq!(members.voters(), [3]);
        assert!(members.was_removed(1) && members.was_removed(2) && members.token(token.id).is_some());
        assert_eq!(&*core.state().configuration().current().unwrap().text, "# one");
        assert_eq!(core.state().index(), core.last());
    }

    #[test]
    fn with_plain_links_the_other_members_stay_and_do_not_vote() {
        let mut before_the_list = state_of_a_pair();
        before_the_list.set_members(Members::default());
        for state in [state_of_a_pair(), before_the_list.for_backup([member(1), member(2)])] {
            let directory = tempfile::tempdir().unwrap();
            restore_listed(directory.path(), &newcomer(), state).unwrap();
            let core = open(directory.path());
            let members = core.state().members();
            assert_eq!((members.voters(), members.learners(), core.epoch().number), (vec![1], vec![2], 1));
        }
    }

    #[tokio::test]
    async fn neither_init_nor_join_nor_restore_replaces_a_part_of_a_ca() {
        let other = tempfile::tempdir().unwrap();
        let token = init(other.path(), &newcomer(), Duration::ZERO, "anna").unwrap();
        let own = Authority::create("demo").unwrap();
        let files = [("authority.crt", own.certificate.to_pem()), ("authority.key", own.key_pem())];
        for (name, content) in files {
            let (folder, content) = (tempfile::tempdir().unwrap(), content.unwrap());
            let (directory, new) = (folder.path(), newcomer());
            fs::write(directory.join(name), &content).unwrap();
            let saved = (state_of_a_pair(), Authority::create("demo").unwrap());
            let errors = [
                init(directory, &new, Duration::ZERO, "anna").err(),
                join(directory, &new, new.address, &token).await.err(),
                restore(directory, &new, saved, Duration::ZERO, "anna").err(),
            ];
            assert!(errors.iter().all(|error| matches!(error, Some(JoinError::Authority(_)))), "{errors:?}");
            assert_eq!(fs::read(directory.join(name)).unwrap(), content);
            assert_eq!(fs::read_dir(directory).unwrap().count(), 1);
        }
    }
}
