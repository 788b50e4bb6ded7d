use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use cygnet_config::parse_cluster;
use cygnet_config::shared_files::{BYTES_MAX, used};
use cygnet_ha::state::configuration::HISTORY_VERSIONS;
use cygnet_ha::state::{Command, FileContents, Kind, Lineage, PutConfig, State, StoredFile};

use super::sources::{Attached, attach};
use super::{contents, copies, lineage, stale_edits, warnings};
use crate::types::configuration::{ConfigEntry, ConfigText, ConfigVersion};

const SITE: &str =
    "[[site]]\nnames = ['a.test']\nservers = ['10.0.0.1:80']\nhttp.basic_auth = 'shared:users'\n";

/// Reads `text` on a machine whose file `users` has this content, and is older than the running version.
fn read(text: &str, users: Option<&str>, running: &str) -> (ConfigText, Attached) {
    read_after(cygnet_base::clock::unix_ms() + 3_600_000, text, users, running)
}

fn read_after(applied_ms: u64, text: &str, users: Option<&str>, running: &str) -> (ConfigText, Attached) {
    let directory = tempfile::tempdir().unwrap();
    if let Some(users) = users {
        fs::write(directory.path().join("users"), users).unwrap();
    }
    let mut config = ConfigText::new(text.to_owned(), "c".to_owned());
    let entry = ConfigEntry { unix_ms: applied_ms, ..ConfigEntry::default() };
    let attached = attach(
        &mut config,
        directory.path(),
        &ConfigVersion { entry, text: running.to_owned(), ..ConfigVersion::default() },
    );
    (config, attached)
}

#[test]
fn the_text_changes_with_the_content_and_not_with_the_directory() {
    let (running, _) = read(SITE, Some("anna"), "");
    assert_eq!(read(SITE, Some("anna"), &running.text).0, running);
    let (edited, attached) = read(SITE, Some("bert"), &running.text);
    assert_ne!(edited.text, running.text);
    assert!(attached.changed[0].ends_with("users"));
    assert_eq!(serde_json::from_str::<ConfigText>(&serde_json::to_string(&edited).unwrap()).unwrap(), edited);
}

#[test]
fn a_machine_with_a_missing_or_outdated_source_keeps_the_stored_content() {
    let running = read(SITE, Some("anna"), "").0.text;
    for (text, users, warnings) in [(SITE, None, 1), (&*running, None, 0), (&*running, Some("old"), 1)] {
        let (config, attached) = read(text, users, &running);
        assert_eq!(config.text, running);
        assert_eq!(attached.into_warnings().unwrap().len(), warnings);
    }
}

#[test]
fn a_digest_in_the_text_does_not_hide_an_edit() {
    let running = read(SITE, Some("anna bert"), "").0.text;
    assert!(read_after(0, &running, Some("anna bert"), &running).1.errors.is_empty());
    assert!(read_after(0, &running, Some("anna"), &running).1.errors[0].1.error.contains("was edited"));
}

#[test]
fn a_new_file_must_exist_and_fit() {
    assert!(read(SITE, None, "").1.errors[0].1.error.contains("cannot read"));
    assert!(read(SITE, Some(&"x".repeat(BYTES_MAX)), "").1.errors.is_empty());
    assert!(read(SITE, Some(&"x".repeat(BYTES_MAX + 1)), "").1.errors[0].1.error.contains("2 MiB"));
}

#[test]
fn stored_passwords_are_used_again_but_never_as_a_page() {
    let ConfigText { text, files: sent, .. } = read(SITE, Some("anna"), "").0;
    let (digest, bytes) = sent.0.clone().pop_first().unwrap();
    let files = vec![StoredFile { digest: digest.clone(), bytes, ..StoredFile::default() }];
    let mut state = State::default();
    let put = PutConfig { text: text.clone(), files, ..PutConfig::default() };
    state.apply(1, &Command::new(Kind::PutConfig(put))).unwrap();
    let collect = |text: &str, sent: &FileContents| {
        contents::collect(&parse_cluster(text, "c").unwrap(), sent, state.configuration(), |files| {
            files.iter().map(|file| (file.digest.clone(), file.bytes.clone())).collect()
        })
    };
    let forged = FileContents::from([(digest, b"eve".to_vec())]);
    assert_eq!(collect(&text, &forged).unwrap(), sent.0);
    let page = text.replace("basic_auth", "pages.503");
    assert!(collect(&page, &forged).is_err());
    assert!(collect(&page, &sent.0).is_ok());
    assert!(collect(SITE, &sent.0).is_err(), "it has no digest");

    let twice = read(&(text + &SITE.replace("a.test", "b.test")), Some("bert"), "").0;
    assert!(collect(&twice.text, &twice.files.0).unwrap_err().error.contains("two different"));
}

#[test]
fn copies_are_private_repaired_and_removed_when_long_unused() {
    let state = tempfile::tempdir().unwrap();
    let write = |users| {
        let config = read(SITE, Some(users), "").0;
        let cluster = parse_cluster(&config.text, "c").unwrap();
        copies::write(state.path(), &cluster, &config.files.0).unwrap();
        let copy = used(&cluster).pop_first().unwrap().copy_in(state.path()).unwrap();
        (cluster, copy)
    };
    let (_, old) = write("anna");
    let (running, new) = write("bert");
    fs::write(&new, "").unwrap();
    write("bert");
    assert_eq!(fs::read(&new).unwrap(), b"bert");
    assert_eq!(fs::metadata(&new).unwrap().mode() & 0o077, 0);

    copies::remove_unused(state.path(), &running, SystemTime::now());
    assert!(old.exists());
    copies::remove_unused(state.path(), &running, SystemTime::now() + Duration::from_secs(3600));
    assert!(new.exists() && !old.exists());
}

#[test]
fn a_file_that_loses_all_entries_gets_one_warning() {
    for (site, expected) in [
        (SITE.to_owned(), 1),
        (SITE.replace("basic_auth = 'shared:users'", "trusted_proxies = ['shared:users']"), 1),
        (SITE.replace("basic_auth", "pages.503"), 0),
    ] {
        let running = read(&site, Some("entry"), "").0.text;
        for empty in ["", "\u{feff}# none\r\n\r\n"] {
            let (emptied, attached) = read(&site, Some(empty), &running);
            assert_eq!(attached.warnings.len(), expected, "{site}");
            assert!(read(&site, Some(empty), &emptied.text).1.warnings.is_empty());
        }
        assert!(read(&site, Some("# one\nother"), &running).1.warnings.is_empty());
    }
}

#[test]
fn an_outdated_source_is_known_beyond_the_history_and_an_undone_one_is_not_outdated() {
    let mut state = State::default();
    let mut commit = |users: &str, is_sent: bool, unix_ms: u64| {
        let ConfigText { text, files: sent, .. } = read(SITE, Some(users), "").0;
        let sent = if is_sent { sent.0 } else { FileContents::new() };
        let mut files =
            vec![StoredFile { digest: contents::digest_of(users.as_bytes()), ..StoredFile::default() }];
        lineage::record(
            &mut files,
            &parse_cluster(&text, "c").unwrap(),
            &sent,
            "root@lb1",
            state.configuration(),
            unix_ms,
        );
        let recorded = files[0].lineage.clone().unwrap();
        let put = PutConfig { text, files, ..PutConfig::default() };
        state.apply(state.configuration().version() + 1, &Command::new(Kind::PutConfig(put))).unwrap();
        recorded
    };
    commit("first", true, 10);
    commit("second", true, 20);
    for _ in 0..HISTORY_VERSIONS {
        commit("second", true, 30);
    }
    commit("undone", true, 40);
    let stored = commit("second", false, 50);
    for (users, modified_ms, changed_ms, expected) in [
        ("first", 9, 9, true),
        ("first", 9, 60, true),
        ("first", 25, 25, false),
        ("unknown", 5, 5, true),
        ("unknown", 5, 25, false),
        ("undone", 39, 39, false),
    ] {
        let digest = contents::digest_of(users.as_bytes());
        assert_eq!(
            lineage::is_outdated(&stored, &digest, modified_ms, changed_ms),
            expected,
            "{users} {changed_ms}"
        );
    }
}

/// Applies each content of `users` as its author, and returns the refusal of the last one.
fn refusal(site: &str, changes: &[(&str, &str)]) -> Option<String> {
    refusal_of(changes.iter().map(|(author, users)| (*author, read(site, Some(users), "").0)))
}

fn refusal_of<'a>(changes: impl IntoIterator<Item = (&'a str, ConfigText)>) -> Option<String> {
    let mut state = State::default();
    let mut result = Ok(());
    for (author, ConfigText { text, files: sent, .. }) in changes {
        let new = parse_cluster(&text, "c").unwrap();
        result = stale_edits::check(&new, &sent.0, author, state.configuration(), |files| {
            files.iter().map(|file| (file.digest.clone(), file.bytes.clone())).collect()
        });
        let Some((digest, bytes)) = sent.0.clone().pop_first() else { continue };
        let mut files = vec![StoredFile { digest, bytes, ..StoredFile::default() }];
        lineage::record(&mut files, &new, &sent.0, author, state.configuration(), 1);
        let put = PutConfig { text, files, ..PutConfig::default() };
        state.apply(state.configuration().version() + 1, &Command::new(Kind::PutConfig(put))).unwrap();
    }
    result.err().map(|refused| refused.error)
}

#[test]
fn an_edit_must_not_undo_the_changes_from_another_machine() {
    let past = [("a@lb1", "anna\nbob:hash\n"), ("a@lb1", "anna\n"), ("a@lb1", "anna\ndora\n")];
    let page = SITE.replace("basic_auth", "pages.503");
    for (site, author, users, is_refused) in [
        (SITE, "a@lb2", "anna\nbob:hash\ndora\n", true),
        (SITE, "a@lb2", "anna\ncarl\n", true),
        (SITE, "a@lb2", "dora\r\ncarl\r\n", false),
        (SITE, "b@lb1", "anna\nbob:hash\n", false),
        (page.as_str(), "a@lb2", "anna\nbob:hash\ncarl\n", true),
        (page.as_str(), "a@lb2", "anna\ndora\ncarl\n", false),
        (page.as_str(), "a@lb2", "renewed\n", false),
    ] {
        let error = refusal(site, &[past[0], past[1], past[2], (author, users)]);
        assert_eq!(error.is_some(), is_refused, "{author} {users}");
        assert!(error.is_none_or(|it| it.contains("users (last changed from lb1)") && !it.contains("hash")));
    }
    let undoes_own = [past[0], ("a@lb2", "anna\n"), past[2], ("a@lb2", "anna\nbob:hash\ndora\n")];
    assert_eq!(refusal(SITE, &undoes_own), None);
}

#[test]
fn an_old_text_with_digests_readmits_no_removed_user() {
    let with_bob = read(SITE, Some("anna\nbob\n"), "").0;
    let without_bob = read(SITE, Some("anna\n"), "").0;
    let shown = |config: &ConfigText| ConfigText::new(config.text.clone(), "c".to_owned());
    let after_removal = |author, last| {
        refusal_of([("a@lb1", with_bob.clone()), ("a@lb1", without_bob.clone()), (author, last)])
    };
    for author in ["a@lb1", "a@lb2"] {
        assert!(after_removal(author, shown(&with_bob)).unwrap().contains("names a former content"));
        assert_eq!(after_removal(author, shown(&without_bob)), None);
    }

    // A source that matches the old digest is not sent, so the same refusal follows.
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("users"), "anna\nbob\n").unwrap();
    let past = Lineage { replaced: vec![contents::digest_of(b"anna\nbob\n")], ..Lineage::default() };
    let lineages = [(contents::digest_of(b"anna\n"), past)].into();
    let running = ConfigVersion { text: without_bob.text.clone(), lineages, ..ConfigVersion::default() };
    let mut backup = shown(&with_bob);
    attach(&mut backup, directory.path(), &running);
    assert!(backup.files.is_empty());
}

#[test]
fn another_path_does_not_hide_an_outdated_source() {
    let change = |author, name: &str, users| {
        let mut config = read(SITE, Some(users), "").0;
        config.text = config.text.replace("shared:users", &format!("shared:{name}"));
        (author, config)
    };
    for (name, users, is_refused) in [
        ("/etc/cygnet/users", "anna\nbob\n", true),
        ("./users", "anna\nbob\ncarl\n", true),
        ("staff", "anna\nbob\n", true),
        ("./users", "anna\ncarl\n", false),
        ("staff", "dora\n", false),
    ] {
        let past = [change("a@lb1", "users", "anna\nbob\n"), change("a@lb1", "users", "anna\n")];
        let error = refusal_of(past.into_iter().chain([change("a@lb2", name, users)]));
        assert_eq!(error.is_some(), is_refused, "{name} {users}");
    }
}

#[test]
fn a_backup_that_is_moved_back_counts_only_on_the_machine_of_the_last_change() {
    let folder = tempfile::tempdir().unwrap();
    let directory = folder.path();
    let backup = directory.join("users.bak");
    fs::write(&backup, "anna").unwrap();
    fs::File::open(&backup).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    fs::rename(&backup, directory.join("users")).unwrap();
    let is_applied = |machine: &str| {
        let replaced = vec![contents::digest_of(b"anna")];
        let past = Lineage { applied_ms: 1000, replaced, machine: machine.to_owned() };
        let running = ConfigVersion {
            text: read(SITE, Some("anna bob"), "").0.text,
            lineages: [(contents::digest_of(b"anna bob"), past)].into(),
            ..ConfigVersion::default()
        };
        let mut config = ConfigText::new(SITE.to_owned(), "c".to_owned());
        !attach(&mut config, directory, &running).changed.is_empty()
    };
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    assert!(is_applied(host.trim()));
    assert!(!is_applied("another machine"));
    fs::File::open(directory).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    assert!(!is_applied(host.trim()), "the whole directory was restored");
}

#[test]
fn only_a_change_from_shared_to_local_files_gets_a_warning() {
    let shared = parse_cluster(&read(SITE, Some("anna"), "").0.text, "c").unwrap();
    let local = parse_cluster(&SITE.replace("shared:", "/etc/"), "c").unwrap();
    assert!(warnings::no_longer_shared(&shared, &local).unwrap().contains("its own /etc/users"));
    assert_eq!(warnings::no_longer_shared(&local, &shared), None);
    assert_eq!(warnings::no_longer_shared(&shared, &parse_cluster("", "c").unwrap()), None);
}
