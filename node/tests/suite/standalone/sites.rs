//! The default site, the servers and files of rules, and the page's compression, through the real program.

use std::fs;

use super::page;
use super::user::{Client, User, server};
use crate::node::until;

#[test]
fn unknown_and_missing_server_names_get_the_default_site_or_an_alert() {
    let mut user = User::current();
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout any.key";
    assert!(user.run(&format!("openssl req -x509 -subj /CN=fallback {key} -out any.crt")).ok());
    let listen = user.listen;
    let named = user.site(server("app")).replace("tls = false\n", "");
    let with_default = |keys: &str| format!("{named}[[site]]\nnames = ['*']\nlisten = ['{listen}']\n{keys}");
    let serving = "tls = { certificate = 'any.crt', key = 'any.key' }\nrule = [{ respond = 404 }]";
    user.serve(&named);
    for (keys, expected) in [(serving, "fallback"), ("tls = 'refuse'", "alert number 112")] {
        user.write("site.toml", &with_default(keys));
        let reload = user.cygnet("reload");
        assert!(reload.ok(), "{reload:?}");
        let connect =
            |name: &str| user.run(&format!("openssl s_client -connect {listen} {name} </dev/null 2>&1"));
        for name in ["-noservername", "-servername other.test"] {
            until(expected, || connect(name).out.contains(expected));
        }
        let known = connect("-servername localhost");
        assert!(known.ok() && !known.out.contains(expected), "{known:?}");
        let status = user.cygnet("status --check");
        assert!(status.ok(), "{status:?}");
    }
}

#[test]
fn the_drain_of_a_rules_server_survives_a_new_rule() {
    let mut user = User::current();
    let drained = server("drained");
    let site = user.site(server("app"));
    let rule = format!("[[site.rule]]\npath = '/api'\nservers = ['{drained}', '{}']\n", server("api"));
    user.serve(&format!("{site}{rule}"));
    let drain = user.cygnet(&format!("server drain localhost-api 127.0.0.1-{}", drained.port()));
    assert!(drain.ok(), "{drain:?}");
    user.write(
        "site.toml",
        &format!("{site}[[site.rule]]\npath = '/new'\nservers = ['{}']\n{rule}", server("new")),
    );
    assert!(user.cygnet("reload").ok());
    let mut client = Client::connect(user.listen).unwrap();
    until("the new rule applies", || client.get("/new").unwrap() == "new");
    assert_eq!(["/", "/api", "/api"].map(|path| client.get(path).unwrap()), ["app", "api", "api"]);
}

#[test]
fn a_root_must_exist_and_must_not_have_the_state() {
    let mut user = User::current();
    let listen = user.listen;
    let site = |root: &str| {
        format!(
            "[[site]]\nnames = ['*']\nlisten = ['{listen}']\ntls = false\nrule = [{{ files = '{root}' }}]"
        )
    };
    fs::create_dir(user.path("www")).unwrap();
    fs::write(user.path("www/index.html"), "home").unwrap();
    user.serve(&site("www"));
    assert!(user.cygnet("status --check").ok());
    fs::remove_dir_all(user.path("www")).unwrap();
    until("the site is down", || {
        let status = user.cygnet("status").out;
        status.starts_with("DOWN") && status.contains("cannot open the directory")
    });
    fs::create_dir(user.path("www")).unwrap();
    fs::write(user.path("www/index.html"), "home").unwrap();
    until("the site is back", || user.cygnet("status --check").ok());
    for (root, error) in [("missing", "cannot open the directory"), ("/", "state_dir")] {
        user.write("site.toml", &site(root));
        let reload = user.cygnet("reload");
        assert!(!reload.ok() && reload.err.contains(error), "{reload:?}");
    }
}

#[test]
fn the_page_and_the_metrics_are_compressed() {
    let mut user = User::current();
    user.serve(&user.site(server("app")));
    for (path, text) in [("metrics", "cygnet_verdict"), ("page/main.js", "import"), ("v1/status", "verdict")]
    {
        let got = user.run(&format!("curl --noproxy '*' -sSi --compressed http://{}/{path}", page(&user)));
        assert!(got.ok() && got.out.contains("content-encoding: gzip") && got.out.contains(text), "{got:?}");
    }
}

#[test]
fn a_large_response_passes_through_a_pipe() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("x".repeat(1 << 20).leak())));
    let pipes = || {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", user.pid())).unwrap();
        let targets = descriptors.filter_map(|entry| fs::read_link(entry.ok()?.path()).ok());
        targets.filter(|target| target.to_string_lossy().starts_with("pipe:")).count()
    };
    let before = pipes();
    assert_eq!(user.get().unwrap().len(), 1 << 20);
    assert!(pipes() > before);
}

#[test]
fn a_dead_server_stays_down_through_an_upgrade() {
    let mut user = User::ordinary();
    user.serve(&user.site("127.0.0.1:1".parse().unwrap()));
    let is_down = || user.cygnet("status").out.contains("DOWN");
    until("the server is down", is_down);
    assert!(user.cygnet("upgrade").ok());
    assert!(is_down());
}

#[test]
fn an_address_is_drained_and_restored_in_many_sites_by_one_command() {
    let mut user = User::ordinary();
    let listen = user.listen;
    let leaving = server("leaving");
    let staying = server("staying");
    let site = |number: usize| {
        format!(
            "[[site]]\nnames = ['s{number}.test']\nlisten = ['{listen}']\ntls = false\n\
             servers = ['{leaving}', '{staying}']\n"
        )
    };
    user.serve(&(0..100).map(site).chain([user.site(staying)]).collect::<String>());
    for (verb, drained) in [("drain", 100), ("ready", 0)] {
        let set = user.cygnet(&format!("server {verb} {leaving} --wait"));
        assert!(set.ok(), "{set:?}");
        assert_eq!(user.cygnet("server list").out.matches(" drain ").count(), drained);
        let commands = user.cygnet("events --kind command").out;
        assert_eq!(commands.matches(&format!("cygnet server {verb}")).count(), 1, "{commands}");
    }
}
