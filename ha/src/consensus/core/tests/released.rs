//! The stored state of released versions opens completely, and stays usable: see `ha/fixtures/released/README.md`.

use std::fs;
use std::path::{Path, PathBuf};

use super::*;
use crate::consensus::credentials::{Credentials, IdentityFile};
use crate::consensus::encryption::SecretCipher;
use crate::consensus::store::redb::{FILE_NAME, RedbStore};
use crate::consensus::store::{Identity, Stored};
use crate::state::{Admin, State};

const RELEASES: [&str; 7] = ["3b59fad", "c129c41", "9434252", "754d506", "816c27a", "251f8fd", "3d69b17"];

fn folder(release: &str, node: u64) -> PathBuf {
    crate::repository().join(format!("ha/fixtures/released/{release}/lb{node}"))
}

/// The log of a node, opened in a copy.
fn stored(release: &str, node: u64) -> Stored {
    let copy = tempfile::tempdir().unwrap();
    fs::copy(folder(release, node).join(FILE_NAME), copy.path().join(FILE_NAME)).unwrap();
    let identity = Identity { cluster: "released".into(), node };
    RedbStore::open(copy.path(), &identity).unwrap().load().unwrap().expect("it has a log")
}

fn cipher(release: &str) -> SecretCipher {
    SecretCipher::new(&Credentials::load(&folder(release, 1)).unwrap().signer.unwrap(), "released").unwrap()
}

/// The text of a stored certificate or password.
fn decrypted(release: &str, state: &State, name: &str) -> String {
    let (_, kept) = state.certificates().iter().find(|(known, _)| *known == name).expect("it is stored");
    String::from_utf8(cipher(release).decrypt_certificate(name, &kept.encrypted).expect("it still opens"))
        .unwrap()
}

/// Opens a pair, checks what all releases have stored and that the pair goes on, and returns its state.
fn opened(release: &str) -> State {
    let mut group = Group::new(2, vec![], 1);
    [1, 2].into_iter().for_each(|id| group.stop(id));
    for id in [1, 2] {
        group.set_back(id, Some(stored(release, id)));
        group.start(id);
    }
    group.run_until(SETTLED, Group::settled).expect("they agree");
    let state = group.core(1).state().clone();
    assert_eq!(state, *group.core(2).state());
    assert_eq!(State::restore(&state.snapshot()).unwrap(), state);
    let configuration = state.configuration();
    assert_eq!(configuration.history().map(|version| version.version).collect::<Vec<_>>(), [1, 2, 3, 4, 5]);
    assert!(
        configuration
            .get(3)
            .unwrap()
            .text
            .contains("version 3 of a configuration, with a comment and an umlaut: Grüße")
    );
    assert_eq!(configuration.current().unwrap().text, configuration.get(2).unwrap().text, "a rollback");
    let file = fs::read_to_string(folder(release, 1).with_file_name("cluster.toml")).unwrap();
    assert_eq!(*configuration.current().unwrap().text, file);
    assert_eq!(state.clients().len(), 41);
    assert_eq!(state.servers().iter().collect::<Vec<_>>(), [("web", "s2", Admin::Drain)]);
    assert_eq!(state.members().voters(), [1, 2]);
    assert!(state.members().tokens().iter().any(|token| token.witness));
    assert!(state.chronicle().after(0).any(|event| event.event.kind == "active"));
    assert!(decrypted(release, &state, "shop").contains("PRIVATE KEY"));
    assert!(
        state
            .tickets()
            .current()
            .is_some_and(|key| cipher(release).decrypt(key.number, &key.encrypted).is_some())
    );
    group.agree_on("a new configuration");
    state
}

#[test]
fn a_pair_of_the_first_release_is_opened_whole_and_goes_on() {
    opened("3b59fad");
}

/// As [`opened`], for the releases that also store names, machines and passwords. `machine`: the name that the release
/// reported for the drained one.
fn opened_with_machines(release: &str, machine: &str) -> State {
    let state = opened(release);
    let resolved = state.names().get("app.released.example").and_then(|places| places.first());
    assert_eq!(resolved.map(|place| place.address), Some([10, 77, 0, 50].into()));
    let drain = state.machines().get([10, 77, 0, 51].into()).expect("a drained machine");
    assert_eq!((drain.name.as_str(), drain.comment.as_str()), (machine, "new disk"));
    assert!(decrypted(release, &state, "chat").contains("Bearer not-a-real-secret"));
    state
}

#[test]
fn a_pair_of_the_second_release_has_its_names_machines_and_passwords_too() {
    opened_with_machines("c129c41", "db2");
}

#[test]
fn a_pair_of_each_later_release_has_its_acme_records_too() {
    for release in &RELEASES[2..] {
        let state = opened_with_machines(release, "10.77.0.51");
        assert!(state.acme().iter().count() >= 2, "{release} has an account and a certificate");
    }
}

#[test]
fn identity_files_of_releases_still_load() {
    for (release, id) in RELEASES.into_iter().flat_map(|release| [(release, 1), (release, 2)]) {
        let identity = IdentityFile::load(&folder(release, id)).unwrap().expect("it is in a cluster");
        let names: Vec<&str> = identity.members.iter().map(|member| member.name.as_str()).collect();
        assert_eq!(
            (identity.id, identity.name.as_str(), names),
            (id, ["lb1", "lb2"][id as usize - 1], vec!["lb1", "lb2"])
        );
        assert!(identity.cluster == "released" && identity.secure && !identity.witness);
        // Written again, the state is the same, except for the additions of later versions.
        let copy = tempfile::tempdir().unwrap();
        identity.save(copy.path()).unwrap();
        let read = |folder: &Path| -> serde_json::Value {
            serde_json::from_slice(&fs::read(folder.join("identity.json")).unwrap()).unwrap()
        };
        assert_eq!(read(copy.path()), read(&folder(release, id)));
    }
}
