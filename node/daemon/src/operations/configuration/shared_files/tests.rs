use std::fs;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime};

use cygnet_config::parse_cluster;
use cygnet_config::shared_files::{BYTES_MAX, used};
use cygnet_ha::state::{Command, FileContents, Kind, PutConfig, State, StoredFile};

use super::sources::{Attached, attach};
use super::{access, contents, copies, warnings};
use crate::types::configuration::ConfigText;

const SITE: &str =
    "[[site]]\nnames = ['a.test']\nservers = ['10.0.0.1:80']\nhttp.basic_auth = 'shared:users'\n";

/// Reads `text` on a machine whose file `users` has this content.
fn read(text: &str, users: Option<&str>, running: &str) -> (ConfigText, Attached) {
    let directory = tempfile::tempdir().unwrap();
    if let Some(users) = users {
        fs::write(directory.path().join("users"), users).unwrap();
    }
    let mut config = ConfigText::new(text.to_owned(), "c".to_owned());
    let attached = attach(&mut config, directory.path(), running);
    (config, attached)
}

#[test]
fn the_text_changes_with_the_content_and_not_with_the_directory() {
    let (running, _) = read(SITE, Some("anna"), "");
    assert_eq!(read(SITE, Some("anna"), &running.text).0.text, running.text);
    let (edited, _) = read(SITE, Some("bert"), &running.text);
    assert_ne!(edited.text, running.text);
    assert_eq!(serde_json::from_str::<ConfigText>(&serde_json::to_string(&edited).unwrap()).unwrap(), edited);
}

#[test]
fn only_a_missing_source_keeps_the_stored_content() {
    let running = read(SITE, Some("anna"), "").0.text;
    for (text, users, warnings) in [(SITE, None, 1), (&*running, None, 0)] {
        let (config, attached) = read(text, users, &running);
        assert_eq!(config.text, running);
        assert_eq!(attached.into_warnings().unwrap().len(), warnings);
    }
    let (config, _) = read(&running, Some("bert"), &running);
    assert_eq!(config.text, read(SITE, Some("bert"), "").0.text);
    assert!(config.sources["users"].contradicts_name);
    assert!(read(SITE, Some("a\n<<<<<<< your copy\n"), &running).1.errors[0].error.contains("conflict"));
}

#[test]
fn a_new_file_must_exist_and_fit() {
    assert!(read(SITE, None, "").1.errors[0].error.contains("cannot read"));
    assert!(read(SITE, Some(&"x".repeat(BYTES_MAX)), "").1.errors.is_empty());
    assert!(read(SITE, Some(&"x".repeat(BYTES_MAX + 1)), "").1.errors[0].error.contains("2 MiB"));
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

    let other = read(&SITE.replace("a.test", "b.test"), Some("bert"), "").0;
    assert!(collect(&(text + &other.text), &other.files.0).unwrap_err().error.contains("two different"));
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
fn an_earlier_content_is_harm_only_if_it_lets_someone_in() {
    let site = SITE.replace("http.basic_auth = 'shared:users'", "");
    let check = |usage: &str, now: &str, earlier: &str, earlier_name: &str| {
        let text = format!("{site}{usage}");
        let [now, earlier] = [now, earlier].map(|content| read(&text, Some(content), "").0);
        let from = parse_cluster(&now.text, "c").unwrap();
        let to = parse_cluster(&earlier.text.replace("shared:users", earlier_name), "c").unwrap();
        let content = |digest: &str| now.files.0.get(digest).or(earlier.files.0.get(digest)).cloned();
        access::admitted(&from, &to, |_| true, content).into_iter().map(|(_, what)| what).collect::<String>()
    };
    let passwords = "http.basic_auth = 'shared:users'";
    for name in ["shared:users", "shared:renamed"] {
        assert!(check(passwords, "anna:x", "anna:y\nbert:z", name).ends_with("passwords: anna, bert"));
        assert_eq!(check(passwords, "anna:x\nbert:z", "anna:x", name), "");
    }
    for (usage, admits) in [
        ("policy = [{ allow_clients = 'shared:users' }]", true),
        ("policy = [{ unless_clients = 'shared:users', deny = true }]", true),
        ("rule = [{ clients = 'shared:users', respond = 200 }]", true),
        ("http.trusted_proxies = ['shared:users']", true),
        ("policy = [{ clients = 'shared:users', deny = true }]", false),
        ("rule = [{ clients = 'shared:users', respond = 403 }]", false),
    ] {
        let added = check(usage, "10.0.0.1", "10.0.0.1\n10.0.0.2", "shared:users");
        let dropped = check(usage, "10.0.0.1\n10.0.0.2", "10.0.0.1", "shared:users");
        let (harm, harmless) = if admits { (added, dropped) } else { (dropped, added) };
        assert!(harm.ends_with(": 10.0.0.2") && harmless.is_empty(), "{usage}: {harm}, {harmless}");
    }
    assert_eq!(check("rule = [{ path = 'shared:users', respond = 200 }]", "/a", "/b", "shared:users"), "");
}

#[test]
fn only_a_change_from_shared_to_local_files_gets_a_warning() {
    let shared = parse_cluster(&read(SITE, Some("anna"), "").0.text, "c").unwrap();
    let local = parse_cluster(&SITE.replace("shared:", "/etc/"), "c").unwrap();
    assert!(warnings::no_longer_shared(&shared, &local).unwrap().contains("its own /etc/users"));
    assert_eq!(warnings::no_longer_shared(&local, &shared), None);
    assert_eq!(warnings::no_longer_shared(&shared, &parse_cluster("", "c").unwrap()), None);
}
