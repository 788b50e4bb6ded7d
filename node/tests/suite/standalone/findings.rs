//! Every way to change the configuration finds the same harm, and a start survives any edit.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};

use cygnet_netlink::sockets::stream::{self, Listening};

use super::user::{Client, User, server};
use super::{assert_fails, serves};
use crate::node::until;

/// A port that refuses connections, for as long as its socket lives.
fn closed_port() -> (TcpListener, SocketAddr) {
    let bound = TcpListener::from(stream::listen(([127, 0, 0, 1], 0).into(), Listening::default()).unwrap());
    let address = bound.local_addr().unwrap();
    (bound, address)
}

fn with_servers(user: &User, servers: &str) -> String {
    let site = user.site(([127, 0, 0, 1], 1).into());
    site.replace("servers = ['127.0.0.1:1']", servers)
}

fn restart(user: &mut User) {
    user.end("TERM");
    user.start("cygnet run site.toml");
}

#[track_caller]
fn assert_runs_stored_version(user: &User, why: &str) {
    serves(user, "app");
    until(why, || {
        let status = user.cygnet("status --check");
        status.out.starts_with("DEGRADED") && status.out.contains(why)
    });
}

#[test]
fn each_command_a_signal_an_upgrade_and_a_start_refuse_the_same_harm() {
    let mut user = User::ordinary();
    let app = server("app");
    let sorry = server("sorry");
    let (_bound, dead) = closed_port();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let with_backup = |address: SocketAddr| {
        let servers = format!(
            "server = [{{ name = 'app', address = '{address}' }}, {{ name = 'sorry', address = '{sorry}', backup = true }}]"
        );
        with_servers(&user, &servers)
    };
    let working = with_backup(app);
    let edits = [
        (user.site(dead), "would leave no server"),
        (user.site(dead) + "check = { type = 'http' }\n", "would leave no server"),
        (with_backup(dead), "would leave only backups"),
        (working.clone() + "check = { type = 'http', expect = 204 }\n", "would take out app"),
        (working.replace(&user.listen.to_string(), &taken.local_addr().unwrap().to_string()), "site.toml:3:"),
        (working.replace("localhost", "other.test"), "keeps none of the former sites"),
    ];
    user.serve(&working);
    for (text, why) in &edits {
        user.write("site.toml", text);
        for command in
            ["config check", "config diff", "config apply --dry-run", "config apply --yes", "reload"]
        {
            assert_fails(&user.cygnet(command), 6, &[why, "--force"]);
        }
        restart(&mut user);
        assert_runs_stored_version(&user, why);
    }
    let (text, why) = &edits[0];
    user.write("site.toml", text);
    user.signal("HUP");
    assert_runs_stored_version(&user, why);
    assert!(user.cygnet("upgrade").out.contains(why));
    assert_runs_stored_version(&user, why);
    assert_eq!(user.cygnet("config show").out, working);
}

#[test]
fn a_switch_to_a_service_whose_servers_are_down_is_refused() {
    let mut user = User::ordinary();
    let (_bound, dead) = closed_port();
    let colours = [("blue", server("blue")), ("green", server("green")), ("red", dead)];
    let services = colours.map(|(name, at)| {
        format!("[[service]]\nname = '{name}'\nservers = ['{at}']\nhttp = {{ balance = 'request' }}\n")
    });
    let previews = colours.map(|(name, _)| format!("{{ path = '/{name}', service = '{name}' }}")).join(", ");
    let site = with_servers(&user, "RULES");
    let live = |name: &str| {
        site.replace("RULES", &format!("rule = [{previews}, {{ service = '{name}' }}]")) + &services.concat()
    };
    user.serve(&live("blue"));
    user.write("site.toml", &live("red"));
    assert_fails(
        &user.cygnet("config apply --yes"),
        6,
        &["leads clients elsewhere", "would leave no server"],
    );
    serves(&user, "blue");
    assert!(user.cygnet("config apply --yes --force").ok());
    user.write("site.toml", &live("green"));
    assert!(user.cygnet("config apply --yes").ok());
    serves(&user, "green");
}

/// The user anna, whose password no test needs.
const PASSWORDS: &str = "anna:$2y$05$abcdefghijklmnopqrstuuMgfJbRE1PeMZ/7tLz3yB6lCk3M1mZ9a\n";

#[test]
fn a_served_source_of_a_shared_password_file_is_a_mistake() {
    let mut user = User::ordinary();
    let site = user.site(server("app"));
    user.serve(&site);
    assert!(user.run("mkdir public").ok());
    user.write("public/staff", PASSWORDS);
    let root = user.path("public");
    let rule = format!("rule = [{{ path = '/static', files = '{}' }}]\n", root.display());
    user.write(
        "site.toml",
        &(site + &rule + "policy = [{ path = '/staff', basic_auth = 'shared:public/staff' }]\n"),
    );
    for command in ["config apply --yes --force", "reload"] {
        assert_fails(&user.cygnet(command), 1, &["clients can download", "/static/staff"]);
    }
}

#[test]
fn dead_servers_are_replaced_without_force() {
    let mut user = User::ordinary();
    user.serve(&with_servers(&user, "servers = ['127.0.0.2:1', '127.0.0.3:1', '127.0.0.4:1']"));
    user.write("site.toml", &user.site(server("app")));
    assert!(user.cygnet("config apply --yes").ok());
    serves(&user, "app");
}

#[test]
fn any_number_of_failed_servers_is_removed_without_force() {
    let mut user = User::ordinary();
    let app = server("app");
    user.serve(&with_servers(&user, &format!("servers = ['{app}', '127.0.0.1:1', '127.0.0.1:2']")));
    user.write("site.toml", &user.site(app));
    until("the checks to find the failed servers", || user.cygnet("config apply --yes").ok());
}

#[test]
fn a_rule_or_a_login_that_leads_all_requests_to_dead_servers_is_refused() {
    let mut user = User::ordinary();
    let (_bound, dead) = closed_port();
    let site = user.site(server("app"));
    user.serve(&site);
    let other =
        format!("[[service]]\nname = 'other'\nservers = ['{dead}']\nhttp = {{ balance = 'request' }}\n");
    for way in
        ["rule = [{ path = '/', service = 'other' }]", "http.auth = { service = 'other', path = '/a' }"]
    {
        user.write("site.toml", &format!("{site}{way}\n{other}"));
        assert_fails(&user.cygnet("config apply --yes"), 6, &["would leave no server"]);
    }
}

#[test]
fn some_paths_lose_their_working_servers_only_with_force() {
    let mut user = User::ordinary();
    let (_bound, dead) = closed_port();
    let app = server("app");
    user.serve(&user.site(app));
    for edited in [
        format!("{}rule = [{{ path = '/api', servers = ['{dead}'] }}]\n", user.site(app)),
        with_servers(&user, &format!("rule = [{{ path = '/api', servers = ['{app}'] }}]")),
    ] {
        user.write("site.toml", &edited);
        assert_fails(&user.cygnet("config apply --yes"), 6, &["would leave no server"]);
    }
    user.write("site.toml", &with_servers(&user, "rule = [{ redirect = 'https://example.org{uri}' }]"));
    assert!(user.cygnet("config apply --yes").ok());
}

#[test]
fn a_remedy_names_a_shared_file_as_the_operator_does() {
    let mut user = User::ordinary();
    let app = server("app");
    user.write("staff", PASSWORDS);
    user.serve(&user.site(app));
    let rules = format!(
        "{{ path = '/api/a', basic_auth = 'shared:staff' }}, {{ path = '/api', servers = ['{app}'] }}"
    );
    user.write("site.toml", &format!("{}rule = [{rules}]\n", user.site(app)));
    assert_fails(&user.cygnet("reload"), 1, &["basic_auth = \"shared:staff\""]);
}

#[test]
fn a_password_file_is_no_response() {
    let mut user = User::ordinary();
    user.write("staff", PASSWORDS);
    let file = user.path("staff").display().to_string();
    let site =
        user.site(server("app")) + &format!("policy = [{{ path = '/staff', basic_auth = '{file}' }}]\n");
    user.serve(&site);
    for way in [
        format!("rule = [{{ path = '/s', respond = 200, file = '{file}' }}]"),
        format!("http.pages = {{ 503 = '{file}' }}"),
    ] {
        user.write("site.toml", &format!("{site}{way}\n"));
        assert_fails(&user.cygnet("config apply --yes --force"), 1, &["as a response"]);
    }
}

#[test]
fn a_change_after_which_a_site_cannot_be_served_does_not_succeed() {
    let mut user = User::ordinary();
    let site = user.site(server("app"));
    user.serve(&site);
    assert!(user.run("mkdir empty").ok());
    let edited = format!("{site}rule = [{{ files = '{}' }}]\n", user.path("empty").display());
    for command in ["config apply --yes", "reload"] {
        user.write("site.toml", &edited);
        assert_fails(&user.cygnet(command), 3, &["since this change", "cannot serve"]);
        user.write("site.toml", &site);
        assert!(user.cygnet(command).ok());
        serves(&user, "app");
    }
}

#[test]
fn no_command_succeeds_while_a_local_password_file_is_empty() {
    let mut user = User::ordinary();
    user.write("staff", PASSWORDS);
    let policy =
        format!("policy = [{{ path = '/staff', basic_auth = '{}' }}]\n", user.path("staff").display());
    user.serve(&(user.site(server("app")) + &policy));
    user.write("staff", "");
    for command in ["config apply --yes", "reload"] {
        assert_fails(&user.cygnet(command), 3, &["staff is empty"]);
    }
    user.write("staff", "# none\n");
    assert!(user.cygnet("reload").ok());
}

#[test]
fn force_names_all_harm_and_the_repair_needs_none() {
    let mut user = User::ordinary();
    let app = server("app");
    let (_bound, dead) = closed_port();
    let (_also_bound, also_dead) = closed_port();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let page = format!("[page]\nlisten = ['{}']\ntls = false\npublic = true\n", taken.local_addr().unwrap());
    user.serve(&user.site(app));
    user.write("site.toml", &(user.site(dead) + &page));
    assert_fails(
        &user.cygnet("config apply --yes"),
        6,
        &["2 reasons", "would leave no server", "has the port"],
    );
    let forced = user.cygnet("config apply --yes --force");
    assert!(forced.ok() && forced.out.matches("overridden by --force").count() == 2, "{forced:?}");

    // During the outage, a server that has not started yet is no worse.
    for server in [also_dead, app] {
        user.write("site.toml", &(user.site(server) + &page));
        let reloaded = user.cygnet("reload");
        assert!(reloaded.ok(), "{reloaded:?}");
    }
    serves(&user, "app");
    assert_fails(&user.cygnet("config rollback --yes"), 6, &["would leave no server"]);
}

#[test]
fn a_start_with_wrong_files_runs_the_stored_version_until_they_are_right() {
    let mut user = User::ordinary();
    let site = user.site(server("app"));
    user.serve(&site);
    for (text, why) in [
        (format!("{site}stiky = '30m'\n"), "site.toml:6:1"),
        (site.replace("tls = false", "tls.certificate = 'none.pem'"), "site.toml:4:"),
        (format!("{site}rule = [{{ path = '/', basic_auth = 'shared:none' }}]\n"), "none"),
        (String::new(), "nothing to serve"),
    ] {
        user.write("site.toml", &text);
        restart(&mut user);
        assert_runs_stored_version(&user, why);
        assert!(user.log().contains("Cygnet serves the stored v1"), "{}", user.log());
    }
    fs::remove_file(user.path("site.toml")).unwrap();
    restart(&mut user);
    assert_runs_stored_version(&user, "cannot read");

    user.write("site.toml", &site);
    until("the right files end the condition", || user.cygnet("status --check").ok());
}

#[test]
fn a_start_takes_an_edit_while_no_server_is_up_yet() {
    let mut user = User::ordinary();
    let (_bound, former) = closed_port();
    let (_also_bound, next) = closed_port();
    user.serve(&user.site(former));
    let edited = user.site(next) + "check = { type = 'http' }\n";
    user.write("site.toml", &edited);
    restart(&mut user);
    assert_eq!(user.cygnet("config show").out, edited);
}

#[test]
fn the_version_of_another_file_neither_stands_in_nor_counts_as_removed() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("app")));
    user.end("TERM");
    let other = user.site(server("other")).replace("localhost", "other.test");
    user.write("other.toml", &format!("{other}stiky = '30m'\n"));
    assert_fails(&user.run("cygnet run other.toml"), 78, &["other.toml:6:1"]);
    user.write("other.toml", &other);
    user.start("cygnet run other.toml");
    assert_eq!(Client::connect(user.listen).unwrap().get_with("/", "Host: other.test").unwrap(), "other");
}

#[test]
fn a_port_that_another_program_has_taken_since_the_stop_costs_only_its_own_clients() {
    let mut user = User::ordinary();
    let app = server("app");
    let second = SocketAddr::new(user.listen.ip(), 8081);
    user.serve(&format!(
        "{}[[service]]\nname = 'more'\nlisten = ['{second}']\nservers = ['{app}']\n",
        user.site(app)
    ));
    user.end("TERM");
    let taken = TcpListener::bind(second).unwrap();
    user.start("cygnet run site.toml");
    serves(&user, "app");
    drop(taken);
    until("the port is opened", || Client::connect(second).is_ok());
}

#[test]
fn the_sticky_clients_of_a_drained_server_do_not_hide_that_no_server_is_usable() {
    let mut user = User::ordinary();
    let app = server("app");
    let (_bound, dead) = closed_port();
    let listen = user.listen;
    user.serve(&format!(
        "[[service]]\nname = 'web'\nlisten = ['{listen}']\nsticky = '1h'\ncheck = {{ type = 'tcp', interval = '200ms' }}\n\
         server = [{{ name = 'app', address = '{app}' }}, {{ name = 'dead', address = '{dead}' }}]\n"
    ));
    until("the client is served", || user.get().is_ok_and(|server| server == "app"));
    let drain = user.cygnet("server drain web app --yes");
    assert!(drain.ok(), "{drain:?}");
    until("the status names the cause", || {
        assert_eq!(user.get().unwrap(), "app");
        let status = user.cygnet("status --check");
        status.out.starts_with("DOWN")
            && ["no usable server", "1 drained", "server ready"].iter().all(|it| status.out.contains(it))
    });
    // The served clients are counted once a second.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        assert_eq!(user.get().unwrap(), "app");
        let status = user.cygnet("status --check");
        assert!(status.out.starts_with("DOWN"), "{status:?}");
    }
}

#[test]
fn the_status_does_not_advise_to_return_a_drained_server_that_is_down() {
    let mut user = User::ordinary();
    let (_first, old) = closed_port();
    let (_second, dead) = closed_port();
    let listen = user.listen;
    user.serve(&format!(
        "[[service]]\nname = 'web'\nlisten = ['{listen}']\ncheck = {{ type = 'tcp', interval = '200ms' }}\n\
         server = [{{ name = 'old', address = '{old}' }}, {{ name = 'dead', address = '{dead}' }}]\n"
    ));
    let drain = user.cygnet("server drain web old --yes");
    assert!(drain.ok(), "{drain:?}");
    until("the status names the drained server, and does not advise its return", || {
        let status = user.cygnet("status --check");
        status.out.contains("1 drained (down as well: old)") && !status.out.contains("server ready")
    });
    let drain = user.cygnet("server drain web dead --yes");
    assert!(drain.ok(), "{drain:?}");
    until("the status advises a repair before the end of a drain", || {
        let status = user.cygnet("status --check");
        status.out.contains("2 drained (down as well: old, dead)")
            && status.out.contains("start or repair old, and then return it: cygnet server ready web old")
    });
}

#[test]
fn the_command_that_the_status_advises_ends_an_outage_by_drains() {
    let check = "check = { type = 'tcp', interval = '200ms' }";
    let cases = [
        (check, &["web dead app"][..]),
        (check, &["127.0.0.1"]),
        (check, &["web dead app", "127.0.0.1"]),
        ("", &["web dead app"]),
    ];
    for (check, drains) in cases {
        let mut user = User::ordinary();
        let app = server("app");
        let (_bound, dead) = closed_port();
        let listen = user.listen;
        user.serve(&format!(
            "[[service]]\nname = 'web'\nlisten = ['{listen}']\n{check}\n\
             server = [{{ name = 'dead', address = '{dead}' }}, {{ name = 'app', address = '{app}' }}]\n"
        ));
        for servers in drains {
            let drain = user.cygnet(&format!("server drain {servers} --yes"));
            assert!(drain.ok(), "{drain:?}");
        }
        let mut advice = String::new();
        until("the status advises to return the server that runs", || {
            let status = user.cygnet("status --check");
            let Some((_, rest)) = status.out.split_once("return app: ") else { return false };
            advice = rest.lines().next().unwrap().to_owned();
            true
        });
        for command in advice.split(" && ") {
            let ready = user.cygnet(command.strip_prefix("cygnet ").unwrap());
            assert!(ready.ok(), "{advice}: {ready:?}");
        }
        until("the client is served", || user.get().is_ok_and(|server| server == "app"));
    }
}

#[test]
fn a_server_that_has_failed_a_client_and_is_then_drained_counts_once() {
    let mut user = User::ordinary();
    let (_bound, dead) = closed_port();
    let listen = user.listen;
    user.serve(&format!(
        "[[service]]\nname = 'web'\nlisten = ['{listen}']\nconnect_retry = '0s'\nblacklist = '1h'\n\
         server = [{{ name = 'dead', address = '{dead}' }}]\n"
    ));
    until("a client has found the server", || {
        assert!(!user.get().is_ok_and(|server| !server.is_empty()));
        user.cygnet("status --check").out.contains("blacklisted")
    });
    let drain = user.cygnet("server drain web dead --yes");
    assert!(drain.ok(), "{drain:?}");
    until("the status counts it as drained", || {
        user.cygnet("status --check").out.contains("(1 drained, 0 failed)")
    });
}
