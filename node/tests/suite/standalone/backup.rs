//! `cygnet backup` and `cygnet restore` on one machine.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use super::assert_fails;
use super::user::User;
use crate::backup::during;

/// A site that responds with `text`, to the clients of a local list.
fn site(user: &User, text: &str) -> String {
    format!(
        "[[site]]\nnames = ['localhost']\nlisten = ['{}']\ntls = false\n\
         rule = [{{ clients = 'file:{}', respond = 200, text = '{text}' }}]\n",
        user.listen,
        user.path("clients").display()
    )
}

fn start(text: &str) -> User {
    let mut user = User::ordinary();
    user.write("clients", "127.0.0.0/8\n");
    user.serve(&site(&user, text));
    user
}

fn lose_machine(user: &mut User) {
    user.end("KILL");
    assert!(user.run("rm -rf .local clients site.toml*").ok());
}

#[test]
fn backups_during_a_stream_of_edits_restore_to_committed_versions() {
    let mut user = start("v1");
    let edit = |version: u64| {
        user.write("site.toml", &site(&user, &format!("v{version}")));
        assert!(user.cygnet("reload").ok());
    };
    let count =
        during(|| (2..=12).for_each(edit), |number| assert!(user.cygnet(&format!("backup {number}")).ok()));
    user.write("site.toml", &site(&user, "never applied"));
    assert!(user.cygnet(&format!("backup {count}")).ok());

    for number in 0..=count {
        lose_machine(&mut user);
        let restored = user.cygnet(&format!("restore {number} --json"));
        assert!(restored.ok(), "{restored:?}");
        let version = serde_json::from_str::<Value>(&restored.out).unwrap()["version"].take();
        user.start("cygnet run site.toml");
        assert_eq!(user.get().unwrap().trim(), format!("v{version}"));
    }
    assert!(fs::read_to_string(user.path("site.toml.saved")).unwrap().contains("never applied"));
}

#[test]
fn a_backup_is_private_and_a_refused_restore_changes_nothing() {
    let mut user = start("page");
    user.write("passphrase", "right\n");
    user.write("wrong", "wrong\n");
    user.write("empty", "\n");
    assert_fails(&user.cygnet("backup saved --passphrase-file empty"), 2, &["no passphrase"]);
    assert!(user.cygnet("backup saved --passphrase-file passphrase").ok());
    assert_eq!(fs::metadata(user.path("saved")).unwrap().permissions().mode() & 0o777, 0o600);
    assert_fails(&user.cygnet("backup saved"), 6, &["saved exists"]);
    let key = fs::read(user.state("node/authority.key")).unwrap();
    assert_fails(&user.cygnet("restore saved --passphrase-file passphrase"), 6, &["already"]);

    lose_machine(&mut user);
    assert!(user.run("head -c -1 saved >cut").ok());
    for (arguments, cause) in [
        ("saved", "is encrypted"),
        ("saved --passphrase-file wrong", "another passphrase"),
        ("cut --passphrase-file passphrase", "damaged"),
        ("/dev/zero", "no backup"),
    ] {
        assert_fails(&user.cygnet(&format!("restore {arguments}")), 1, &[cause]);
        assert!(
            [".local", "site.toml", "clients"].iter().all(|name| !user.path(name).exists()),
            "{arguments}"
        );
    }

    user.write("clients", "0.0.0.0/0\n");
    let restored = user.cygnet("restore saved --passphrase-file - <passphrase");
    assert!(restored.code == Some(3) && restored.out.contains("clients was kept"), "{restored:?}");
    assert_eq!(user.run("cat clients clients.restored").out, "0.0.0.0/0\n127.0.0.0/8\n");
    assert_eq!(fs::read(user.state("node/authority.key")).unwrap(), key);
}

#[test]
fn only_a_file_with_an_edit_that_does_not_run_is_set_aside() {
    let mut user = User::ordinary();
    user.write("clients", "127.0.0.0/8\n");
    let text = site(&user, "v1").replace("file:", "shared:");
    user.serve(&text);
    for (name, edited) in
        [("commented", format!("# A comment.\n{text}")), ("edited", text.replace("v1", "v2"))]
    {
        user.write("site.toml", &edited);
        assert!(user.cygnet(&format!("backup {name}")).ok());
    }
    for name in ["commented", "edited"] {
        lose_machine(&mut user);
        assert!(user.cygnet(&format!("restore {name}")).ok());
        assert_eq!(user.path("site.toml.saved").exists(), name == "edited");
        assert_eq!(fs::read_to_string(user.path("clients")).unwrap(), "127.0.0.0/8\n");
        user.start("cygnet run site.toml");
        assert_eq!(user.get().unwrap().trim(), "v1");
    }
}
