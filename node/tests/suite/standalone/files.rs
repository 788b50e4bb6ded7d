//! Lists, pages and CAs that break, across restarts, upgrades and rollbacks.

use super::*;

#[track_caller]
fn succeeds(user: &User, arguments: &str) -> String {
    let output = user.cygnet(arguments);
    assert!(output.ok(), "{output:?}\n{}", user.log());
    output.out + &output.err
}

fn get(user: &User, path: &str) -> String {
    Client::connect(user.listen).unwrap().get(path).unwrap()
}

/// A user with the files `paths`, `page` and `ca`.
fn user_with_files() -> User {
    let user = User::ordinary();
    user.write("paths", "/listed\n");
    user.write("page", "first");
    let made = user.run("openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 999 -keyout key -out ca -subj /CN=ca");
    assert!(made.ok(), "{made:?}");
    user
}

/// A second site, whose server is verified with these settings.
fn verifying_site(user: &User, tls: &str) -> String {
    format!(
        "[[site]]\nnames = ['tls.test']\nlisten = ['{}']\ntls = false\n\
         server = [{{ name = 's', address = '{}', tls = {{ {tls} }} }}]\n",
        user.listen,
        server("tls")
    )
}

#[test]
fn an_upgrade_loses_no_working_file() {
    let mut user = user_with_files();
    let rule = format!(
        "rule = [{{ path = 'file:{}', respond = 200, file = 'page' }}]\n",
        user.path("paths").display()
    );
    user.serve(&(user.site(server("app")) + &rule + &verifying_site(&user, "authorities = 'ca'")));
    user.write("paths", "<html>\n");
    fs::remove_file(user.path("page")).unwrap();
    for _ in 0..2 {
        succeeds(&user, "upgrade");
        assert_eq!([get(&user, "/"), get(&user, "/listed")], ["app", "first"]);
    }
    user.write("ca", "");
    assert_fails(&user.cygnet("upgrade"), 6, &["could not connect to a server"]);
}

fn write_revocations(user: &User, year: u32) {
    user.write("index", "");
    user.write("ca.cnf", "[ca]\ndefault_ca = own\n[own]\ndatabase = index\ndefault_md = sha256\n");
    let made = user.run(&format!("openssl ca -config ca.cnf -gencrl -cert ca -keyfile key -crldays 9999 -crl_lastupdate {year}0101000000Z -out crl"));
    assert!(made.ok(), "{made:?}");
}

fn serve_shared_files() -> User {
    let mut user = user_with_files();
    write_revocations(&user, 2021);
    let rule = "rule = [{ path = 'shared:paths', respond = 200, file = 'shared:page' }]\n";
    let verifying = verifying_site(&user, "authorities = 'shared:ca', revocations = 'shared:crl'");
    user.serve(&(user.site(server("app")) + rule + &verifying));
    user
}

fn digest_of_revocations(user: &User) -> String {
    succeeds(user, "config show").split_once("shared:crl#").unwrap().1[..32].to_owned()
}

#[test]
fn a_start_with_a_refused_shared_file_runs_the_stored_version_and_is_degraded() {
    let mut user = serve_shared_files();
    let stored = digest_of_revocations(&user);
    let stored_list = fs::read_to_string(user.path("crl")).unwrap();
    user.end("TERM");
    user.write("paths", "<html>\n");
    user.write("page", "second");
    write_revocations(&user, 2020);
    assert!(user.run("chmod 0 ca").ok());
    user.start("cygnet run site.toml");
    assert_eq!([get(&user, "/"), get(&user, "/listed")], ["app", "first"]);
    assert_eq!(digest_of_revocations(&user), stored);
    let status = user.cygnet("status").out;
    for expected in ["DEGRADED", "Permission denied", "cygnet config apply"] {
        assert!(status.contains(expected), "{status}");
    }

    assert!(user.run("chmod 600 ca").ok());
    assert!(user.cygnet("status").out.contains("DEGRADED"), "the other files are still wrong");
    assert_fails(&user.cygnet("reload"), 1, &["paths: line 1", "is older"]);

    // The refusal ends without a command once the files are those that run.
    user.write("paths", "/listed\n");
    user.write("page", "first");
    user.write("crl", &stored_list);
    until("the refusal ends", || user.cygnet("status --check").ok());

    user.write("paths", "");
    write_revocations(&user, 2022);
    let refused = user.cygnet("config apply --yes --force");
    assert!(!refused.ok() && refused.err.contains("the shared file paths is empty"), "{refused:?}");
    user.write("paths", "# none\n");
    succeeds(&user, "config check");
    succeeds(&user, "reload");
    succeeds(&user, "status --check");
}

#[test]
fn only_the_rollback_of_a_trial_restores_an_older_revocation_list() {
    let user = serve_shared_files();
    let older = digest_of_revocations(&user);
    user.write("page", "second");
    write_revocations(&user, 2022);
    let trial = "config apply site.toml --yes --confirm-within 1h";
    assert_fails(&user.cygnet(trial), 6, &["certificates that were revoked since"]);
    succeeds(&user, &format!("{trial} --force"));
    succeeds(&user, "config rollback --yes");
    assert!(succeeds(&user, "events").contains("restores the former revocation list crl"));
    assert_eq!(digest_of_revocations(&user), older);

    succeeds(&user, "reload");
    let newer = digest_of_revocations(&user);
    assert_eq!(user.cygnet("config rollback --dry-run").code, Some(3));
    assert!(succeeds(&user, "config rollback --yes").contains("the newer revocation list crl stays"));
    assert_eq!(digest_of_revocations(&user), newer);
    until("the former page is back", || get(&user, "/listed") == "first");
}
