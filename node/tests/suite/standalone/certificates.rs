//! Certificate files that break while the node runs.

use super::*;

const SITES: [&str; 5] = ["good", "mismatched", "truncated", "deleted", "misnamed"];

fn issue(user: &User, file: &str, name: &str, version: &str) {
    let issued = user.run(&format!(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 99 -keyout {file}.key \
         -out {file}.crt -subj /CN={name}-{version} -addext subjectAltName=DNS:{name}.test"
    ));
    assert!(issued.ok(), "{issued:?}");
}

fn all_present(user: &User, version: &str) -> bool {
    SITES.iter().all(|name| {
        let shown = user
            .run(&format!("openssl s_client -connect {} -servername {name}.test </dev/null", user.listen));
        shown.out.contains(&format!("{name}-{version}"))
    })
}

#[test]
fn upgrades_keep_the_certificates_whose_files_have_broken_until_these_are_repaired() {
    let mut user = User::ordinary();
    let (listen, server) = (user.listen, server("one"));
    let sites = SITES.map(|name| {
        issue(&user, name, name, "first");
        format!(
            "[[site]]\nnames = ['{name}.test']\nlisten = ['{listen}']\nservers = ['{server}']\n\
             tls = {{ certificate = '{name}.crt', key = '{name}.key' }}\n"
        )
    });
    user.serve(&sites.concat());
    fs::copy(user.path("good.key"), user.path("mismatched.key")).unwrap();
    fs::write(user.path("truncated.crt"), "-----BEGIN CERTIFICATE-----\nMIIB").unwrap();
    fs::remove_file(user.path("deleted.crt")).unwrap();
    issue(&user, "misnamed", "other", "first");

    let checked = user.cygnet("config check site.toml");
    assert!(
        !checked.ok() && SITES[1..].iter().all(|name| checked.err.contains(&format!("{name}.crt"))),
        "{checked:?}"
    );
    for _ in 0..2 {
        let upgraded = user.cygnet("upgrade");
        assert!(upgraded.ok() && all_present(&user, "first"), "{upgraded:?}\n{}", user.log());
    }
    let is_reported = || user.cygnet("status").out.contains("a file cannot be used");
    until("the files are reported", is_reported);
    SITES.iter().for_each(|name| issue(&user, name, name, "second"));
    until("the repaired files are in use", || all_present(&user, "second") && !is_reported());
}

#[test]
fn an_upgrade_keeps_the_broken_certificates_of_a_directory_and_warns_if_they_are_too_many() {
    let mut user = User::ordinary();
    assert!(user.run("mkdir names").ok());
    issue(&user, "default", "default", "first");
    SITES.iter().for_each(|name| issue(&user, &format!("names/{name}.test"), name, "first"));
    let copies = || (0..300).map(|number| format!("names/copy{number}.test"));
    for (copy, extension) in copies().flat_map(|copy| [(copy.clone(), "crt"), (copy, "key")]) {
        let pem = fs::read_to_string(user.path(&format!("default.{extension}"))).unwrap();
        user.write(&format!("{copy}.{extension}"), &pem);
    }
    user.serve(&format!(
        "[[service]]\nname = 'web'\nlisten = ['{}']\nservers = ['{}']\n\
         tls = {{ certificate = 'default.crt', key = 'default.key', names = 'names' }}\n",
        user.listen,
        server("one")
    ));
    fs::write(user.path("names/truncated.test.crt"), "").unwrap();
    let upgraded = user.cygnet("upgrade");
    assert!(upgraded.ok() && all_present(&user, "first"), "{upgraded:?}\n{}", user.log());
    assert!(!format!("{upgraded:?}").contains("too many"), "{upgraded:?}");

    copies().for_each(|copy| fs::write(user.path(&format!("{copy}.crt")), "").unwrap());
    let rehearsed = user.cygnet("upgrade --dry-run");
    assert!(format!("{rehearsed:?}").contains("too many certificate files"), "{rehearsed:?}");
}

#[test]
fn a_large_start_serves_first_and_never_hides_a_certificate_that_is_not_verified() {
    let mut user = User::ordinary();
    let (listen, server) = (user.listen, server("one"));
    issue(&user, "good", "*.good", "first");
    let for_clients = user.run(
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 99 -keyout bad.key -out bad.crt \
         -subj /CN=bad -addext subjectAltName=DNS:bad.test -addext extendedKeyUsage=clientAuth",
    );
    assert!(for_clients.ok(), "{for_clients:?}");
    let site = |name: &str, file: &str| {
        format!(
            "[[site]]\nnames = ['{name}.test']\nlisten = ['{listen}']\nservers = ['{server}']\n\
             tls = {{ certificate = '{file}.crt', key = '{file}.key' }}\n"
        )
    };
    let good = (0..300).map(|number| site(&format!("s{number}.good"), "good"));
    user.serve(&good.chain([site("bad", "bad"), site("lost", "missing")]).collect::<String>());
    until("the verification", || {
        let status = user.cygnet("status --json").out;
        let is_reported = status.contains("does not verify as the certificate of a TLS server");
        assert!(is_reported || status.contains("not verified yet"), "{status}");
        is_reported && !status.contains("not verified yet")
    });
    let status = user.cygnet("status").out;
    assert!(status.contains("missing.crt") && user.log().contains("missing.crt"), "{status}\n{}", user.log());
    let shown = user.run(&format!("openssl s_client -connect {listen} -servername s7.good.test </dev/null"));
    assert!(shown.out.contains("good-first"), "{shown:?}");
}

#[test]
fn a_certificate_that_clients_refuse_stops_a_change_only_if_they_accept_the_present_one() {
    let mut user = User::ordinary();
    let (listen, server) = (user.listen, server("one"));
    issue(&user, "good", "good", "first");
    let site = |name: &str| {
        format!(
            "[[site]]\nnames = ['{name}.test']\nlisten = ['{listen}']\nservers = ['{server}']\n\
             tls = {{ certificate = 'good.crt', key = 'good.key' }}\n"
        )
    };
    user.serve(&site("good"));
    user.write("site.toml", &(site("good") + &site("other")));
    let reloaded = user.cygnet("reload");
    assert!(reloaded.ok() && format!("{reloaded:?}").contains("not valid for other.test"), "{reloaded:?}");

    issue(&user, "wrong", "wrong", "first");
    let swapped =
        |name: &str| site(name).replace("'good.crt', key = 'good.key'", "'wrong.crt', key = 'wrong.key'");
    user.write("site.toml", &(site("good") + &swapped("other")));
    assert!(user.cygnet("reload").ok());
    user.write("site.toml", &(swapped("good") + &swapped("other")));
    assert_fails(&user.cygnet("reload"), 6, &["not valid for good.test", "--force"]);
}

#[test]
fn a_stored_certificate_is_replaced_by_one_that_clients_refuse_only_by_force() {
    let mut user = User::ordinary();
    issue(&user, "good", "good", "first");
    issue(&user, "wrong", "wrong", "first");
    let site = user.site(server("one")).replace("localhost", "good.test");
    user.serve(&site);
    let put = |verb: &str, file: &str| {
        user.cygnet(&format!("certificate {verb} www --certificate {file}.crt --key {file}.key"))
    };
    assert!(put("add", "good").ok());
    user.write("site.toml", &site.replace("tls = false", "tls.certificate = 'cluster:www'"));
    assert!(user.cygnet("reload").ok());
    assert_fails(&put("replace", "wrong"), 6, &["not valid for good.test", "--force"]);
    assert!(user.cygnet("certificate list").out.contains("good.test"));
    let forced = put("replace --force", "wrong");
    assert!(forced.ok() && forced.out.contains("not valid for good.test"), "{forced:?}");
    assert!(put("replace", "good").ok());
}

#[test]
fn a_renewed_certificate_is_in_use_when_a_command_returns_or_the_command_names_it() {
    let mut user = User::ordinary();
    issue(&user, "good", "good", "first");
    let tls = "tls = { certificate = 'good.crt', key = 'good.key' }";
    user.serve(&user.site(server("one")).replace("localhost", "good.test").replace("tls = false", tls));
    let show = format!("openssl s_client -connect {} -servername good.test </dev/null", user.listen);
    for command in ["config apply --yes", "reload", "reload --upgrade"] {
        let version = command.replace(' ', "");
        issue(&user, "good", "good", &version);
        let renewed = user.cygnet(command);
        assert!(renewed.ok() && renewed.err.is_empty(), "{renewed:?}");
        assert!(user.run(&show).out.contains(&format!("good-{version}\n")));

        issue(&user, "other", "good", "other");
        assert!(user.run("mv other.crt good.crt").ok());
        let mismatched = user.cygnet(command);
        assert!(mismatched.code == Some(3) && mismatched.err.contains("is unusable"), "{mismatched:?}");
        assert!(user.run(&show).out.contains(&format!("good-{version}\n")));
    }
}

#[test]
fn a_restart_keeps_a_local_certificate() {
    let mut user = User::ordinary();
    let site = user.site(server("one")).replace("tls = false", "tls = true");
    let show = format!("openssl s_client -connect {} </dev/null | openssl x509", user.listen);
    user.serve(&site);
    let first = user.run(&show);
    assert!(first.out.contains("BEGIN CERTIFICATE"), "{first:?}");
    until("the certificate is saved", || user.state("node/local-certificates.json").exists());
    user.end("TERM");
    user.serve(&site);
    assert_eq!(user.run(&show).out, first.out);
}
