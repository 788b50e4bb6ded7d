//! `cygnet run FILE`: one machine, one file, no root.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on has failed")]

mod backup;
mod certificates;
mod files;
mod findings;
mod new_process;
mod reload;
mod sites;
mod user;

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use cygnet_netlink::process::daemon::is_root;
use cygnet_netlink::sockets::stream::{self, Listening};
use serde_json::Value;

use crate::node::{CommandOutput, Node, signal, until};
use user::{Client, User, server};

const README: &str = include_str!("../../../../README.md");

/// A client that sends requests on new connections, until it is finished.
struct Traffic {
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<Vec<String>>,
}

impl Traffic {
    fn to(address: SocketAddr) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_over);
        let thread = thread::spawn(move || {
            let mut outcomes = Vec::new();
            for _ in 0..20_000 {
                let is_last = ends.load(Ordering::Relaxed);
                let response = Client::connect(address).and_then(|mut client| client.get("/"));
                outcomes.push(response.unwrap_or_else(|error| error.kind().to_string()));
                if is_last {
                    break;
                }
                thread::sleep(Duration::from_millis(2));
            }
            outcomes.dedup();
            outcomes
        });
        Self { is_over, thread }
    }

    /// The servers that have responded and the errors, in order and without repetitions.
    fn finish(self) -> Vec<String> {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.join().unwrap()
    }
}

#[track_caller]
fn assert_fails(output: &CommandOutput, code: i32, expected: &[&str]) {
    assert!(output.code == Some(code) && expected.iter().all(|text| output.err.contains(text)), "{output:?}");
}

fn serves(user: &User, server: &str) {
    until(server, || user.get().unwrap() == server);
}

/// The address of the page, as the start has printed it.
fn page(user: &User) -> SocketAddr {
    let log = user.log();
    log.split("Status page: http://").nth(1).and_then(|rest| rest.split('/').next()).unwrap().parse().unwrap()
}

#[test]
fn an_ordinary_user_gets_from_the_readme_to_a_served_request() {
    let mut user = User::ordinary();
    let file = README.split("```toml\n").nth(1).and_then(|rest| rest.split("```").next()).unwrap();
    let line =
        |start| README.lines().find_map(|line| line.strip_prefix("$ ").filter(|it| it.starts_with(start)));
    let (run, curl) = (line("cygnet run ").unwrap(), line("curl ").unwrap());
    assert!(curl.starts_with("curl http://localhost:8080/") && file.contains("\"127.0.0.1:8080\""), "{curl}");
    // Only the addresses differ, because the machine may use those of the README.
    let file = file.replace("127.0.0.1:8080", &user.listen.to_string());
    user.write(
        run.split_whitespace().nth(2).unwrap(),
        &file.replace("127.0.0.1:3000", &server("app").to_string()),
    );
    user.start(run);
    assert_eq!(Client::connect(user.listen).unwrap().get_with("/", "Host: localhost:8080").unwrap(), "app");

    let log = user.log();
    assert!(log.contains(&format!("localhost: http on {}", user.listen)) && !log.contains("INFO"), "{log}");
    let status = user.cygnet("status --check");
    assert!(status.ok() && status.out.starts_with("OK  standalone="), "{status:?}");
    assert_eq!(fs::metadata(user.state("")).unwrap().permissions().mode() & 0o777, 0o700);
    assert_eq!(listening_ports(user.pid()), [page(&user).port(), 8080]);
    assert_fails(&user.cygnet("token create"), 6, &["to-a-pair.md"]);
    assert!(user.end("INT").success());
    assert!(user.get().is_err() && !user.state("pid").exists() && !user.state("cygnet.sock").exists());
}

/// The benchmark counts instructions with valgrind, which maps no vDSO and lacks some system calls.
#[test]
fn a_request_is_served_under_valgrind() {
    let mut user = User::ordinary();
    user.write("site.toml", &user.site(server("app")));
    // valgrind reads all symbols and translates all code first.
    user.start_within(Duration::from_secs(150), "valgrind --tool=none cygnet run site.toml");
    assert_eq!(user.get().unwrap(), "app");
    assert!(user.end("TERM").success(), "{}", user.log());
}

#[test]
fn an_idle_node_sleeps_and_then_keeps_its_timeouts() {
    let mut user = User::ordinary();
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let (listen, server) = (user.listen, silent.local_addr().unwrap());
    user.serve(&format!(
        "[[service]]\nname = 'echo'\nlisten = '{listen}'\nservers = ['{server}']\nidle_timeout = '1s'\n"
    ));
    // With their ticks, these threads would wake 10 or 20 times a second.
    let threads = ["worker-0", "vip", "cygnet-raft"];
    until("a quiet period", || {
        let before = threads.map(|name| wakeups(user.pid(), name));
        thread::sleep(Duration::from_secs(2));
        threads.iter().zip(before).all(|(name, before)| wakeups(user.pid(), name) - before <= 8)
    });
    let mut client = std::net::TcpStream::connect(listen).unwrap();
    // With the tick of an idle worker, the timeout would take 12 s.
    client.set_read_timeout(Some(Duration::from_secs(8))).unwrap();
    let read = std::io::Read::read(&mut client, &mut [0]).map_err(|error| error.kind());
    assert!(matches!(read, Ok(0) | Err(std::io::ErrorKind::ConnectionReset)), "{read:?}");
}

/// How often the thread with this name has waited.
fn wakeups(pid: u32, name: &str) -> u64 {
    let tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let mut statuses = tasks.filter_map(|task| fs::read_to_string(task.path().join("status")).ok());
    let status = statuses.find(|status| status.starts_with(&format!("Name:\t{name}\n"))).unwrap();
    status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:\t")).unwrap().parse().unwrap()
}

/// The TCP ports on which a process listens, sorted.
fn listening_ports(pid: u32) -> Vec<u16> {
    let links = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let sockets: Vec<_> = links.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
    let tables =
        ["tcp", "tcp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")).unwrap_or_default());
    let port = |line: &str| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let is_ours = words[3] == "0A" && sockets.contains(&format!("socket:[{}]", words[9]).into());
        is_ours.then(|| u16::from_str_radix(words[1].rsplit(':').next().unwrap(), 16).unwrap())
    };
    let mut ports: Vec<u16> = tables.concat().lines().filter_map(port).collect();
    ports.sort_unstable();
    ports.dedup();
    ports
}

#[test]
fn sighup_follows_a_good_file_and_refuses_a_wrong_one_under_traffic() {
    let mut user = User::ordinary();
    let [one, two] = [server("one"), server("two")].map(|server| user.site(server));
    user.serve(&one);
    let (traffic, mut kept) = (Traffic::to(user.listen), Client::connect(user.listen).unwrap());
    assert_eq!(kept.get("/").unwrap(), "one");

    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let wrong = [
        (format!("{two}colour = 1\n"), "site.toml:6:1: site[localhost].colour: unknown key"),
        (String::new(), "nothing to serve"),
        (two.replace("tls = false", "tls.certificate = 'none.pem'"), "none.pem"),
        (two.replace(&user.listen.to_string(), &taken.local_addr().unwrap().to_string()), "has the port"),
    ];
    for (text, why) in wrong {
        user.write("site.toml", &text);
        user.signal("HUP");
        until(why, || user.log().contains(why) && user.cygnet("status").out.contains(why));
        let status = user.cygnet("status --check");
        assert!(status.code == Some(4) && status.out.contains("v1 still runs"), "{status:?}");
        assert_eq!(kept.get("/").unwrap(), "one");
    }

    user.write("site.toml", &two);
    let status = user.cygnet("status --check");
    assert!(status.ok() && status.out.contains("cygnet config apply"), "{status:?}");
    user.signal("HUP");
    serves(&user, "two");
    assert_eq!(kept.get("/").unwrap(), "two");
    assert_eq!(traffic.finish(), ["one", "two"]);
    let status = user.cygnet("status --check");
    assert!(status.ok() && !status.out.contains("NOTE"), "{status:?}");
}

#[test]
fn a_restart_serves_the_changed_file_and_never_the_stored_one() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("first")));
    for (end, name) in [("TERM", "second"), ("KILL", "third")] {
        // A trial that is still open must not block the file.
        user.write("trial.toml", &user.site(server("trial")));
        let trial = user.cygnet("config apply trial.toml --yes --overwrite --force --confirm-within 1h");
        assert!(trial.ok(), "{trial:?}");
        user.end(end);
        let traffic = Traffic::to(user.listen);
        user.serve(&user.site(server(name)));
        let mut outcomes = traffic.finish();
        outcomes.retain(|outcome| outcome != "connection refused");
        assert_eq!(outcomes, [name]);
        assert!(user.cygnet("status --check").ok());
    }
}

#[test]
fn the_missing_files_of_other_sites_block_no_start_reload_or_upgrade() {
    let mut user = User::ordinary();
    let (listen, secret) = (user.listen, server("secret"));
    let others = format!(
        "[[site]]\nnames = ['guarded.test']\nlisten = ['{listen}']\ntls = false\nservers = ['{secret}']\n\
         log = '/nonexistent/log'\nrule = [{{ path = '/', basic_auth = 'users' }}]\n\
         [[site]]\nnames = ['old.test']\nlisten = ['{}:8443']\ntls.certificate = 'none.pem'\nservers = ['{secret}']\n",
        listen.ip()
    );
    let refusal =
        || Client::connect(listen).unwrap().get_with("/", "Host: guarded.test").unwrap_err().to_string();
    user.serve(&(user.site(server("one")) + &others));
    serves(&user, "one");
    user.write("site.toml", &(user.site(server("two")) + &others));
    user.signal("HUP");
    serves(&user, "two");
    let upgraded = user.cygnet("upgrade");
    assert!(upgraded.ok(), "{upgraded:?}");
    let status = user.cygnet("status --check");
    assert!(!status.ok() && status.out.contains("none.pem"), "{status:?}");
    assert!(refusal().contains("503"));
    user.write("users", "");
    until("the password file is in use", || refusal().contains("401"));
    user.write("users", "no entry");
    until("an upgrade warns", || user.cygnet("upgrade --dry-run").out.contains("users: line 1"));
}

#[test]
fn the_public_page_shows_no_secret_and_no_way_past_a_guard() {
    let mut user = User::ordinary();
    let site =
        user.site(server("one")) + "rule = [{ path_regex = '^/secret/(.*)', redirect = 'https://{1}' }]\n";
    let hook = "[[hook]]\nname = 'chat'\nevents = ['alert']\ncommand = ['/bin/sh', '-c', 'echo secret-token; exit 3']\n";
    user.serve(&(user.site(server("one")) + hook));
    user.write("site.toml", &format!("{site}{hook}"));
    assert!(user.cygnet("config apply --yes --force").ok());
    user.write("site.toml", &format!("{site}check = {{ type = 'http', path = '/?key=secret 1' }}\n{hook}"));
    user.signal("HUP");
    let shown = || {
        ["/v1/status", "/v1/events"]
            .map(|path| Client::connect(page(&user)).unwrap().get(path).unwrap())
            .concat()
    };
    until("both failures are shown", || {
        ["exit status 3", "valid URL path"].iter().all(|it| shown().contains(it))
    });
    assert!(!shown().contains("secret"), "{}", shown());
    assert!(
        user.log().contains("secret-token")
            && user.cygnet("status -o wide").out.contains("GET localhost/secret")
    );
}

#[test]
fn the_status_shows_the_directory_of_a_static_site_and_the_public_page_does_not() {
    let mut user = User::ordinary();
    assert!(user.run("mkdir htdocs").ok());
    user.write("htdocs/index.html", "home");
    let listen = user.listen;
    user.serve(&format!(
        "[[site]]\nnames = ['localhost']\nlisten = ['{listen}']\ntls = false\nrule = [{{ files = 'htdocs' }}]\n"
    ));
    serves(&user, "home");
    let status = user.cygnet("status");
    assert!(status.out.contains("/htdocs ") && !status.out.contains(" 0/0"), "{status:?}");
    let get = |path: &str| Client::connect(page(&user)).unwrap().get(path);
    until("the statistics have started", || get("/v1/stats").is_ok());
    let stats: Value = serde_json::from_str(&get("/v1/stats").unwrap()).unwrap();
    assert_eq!(stats["services"][0]["serves_files"], true);
    for path in ["/v1/status", "/v1/stats", "/v1/stats?service=localhost"] {
        let body = get(path).unwrap();
        assert!(!body.contains("htdocs"), "{path}: {body}");
    }
}

#[test]
fn after_upgrades_the_first_process_still_takes_the_signals() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("one")));
    let traffic = Traffic::to(user.listen);
    for text in [user.site(server("two")), "[[site".to_owned()] {
        let before = user.pid();
        user.write("site.toml", &text);
        let upgraded = user.cygnet("upgrade");
        let code = if text == "[[site" { 3 } else { 0 };
        assert!(upgraded.code == Some(code) && user.pid() != before, "{upgraded:?} {}", user.log());
        assert_eq!(upgraded.out.contains("cannot be served"), text == "[[site", "{upgraded:?}");
        assert_eq!(user.get().unwrap(), "two", "the file is applied when the command returns");
        assert!(!user.cygnet("status").out.contains("no leader"));
    }
    until("the wrong file is reported", || user.cygnet("status").out.contains("the files are refused"));
    user.write("site.toml", &user.site(server("three")));
    user.signal("HUP");
    serves(&user, "three");
    assert_eq!(traffic.finish(), ["one", "two", "three"]);
    assert_eq!(listening_ports(user.pid()), [page(&user).port(), 8080]);
    assert!(user.end("TERM").success(), "{}", user.log());
    assert!(user.get().is_err());

    user.start("cygnet run site.toml");
    assert!(user.cygnet("upgrade").ok());
    signal("KILL", user.pid());
    assert_eq!(user.ended().code(), Some(1), "{}", user.log());
}

#[test]
fn an_upgrade_that_replaces_the_server_fails_no_request_on_open_connections() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("one")));
    let mut clients: Vec<Client> = (0..20).map(|_| Client::connect(user.listen).unwrap()).collect();
    assert!(clients.iter_mut().all(|client| client.get("/").unwrap() == "one"));
    user.write("site.toml", &user.site(server("two")));
    assert!(user.cygnet("upgrade").ok());
    serves(&user, "two");
    until("the old process has closed all connections", || {
        clients.retain_mut(|client| match client.get("/") {
            Err(error) if error.to_string().starts_with("HTTP/") => panic!("{error}\n{}", user.log()),
            response => response.is_ok(),
        });
        clients.is_empty()
    });
}

#[test]
fn signals_reach_the_node_after_an_upgrade_that_cannot_write_the_pid_file() {
    let mut user = User::ordinary();
    user.serve(&user.site(server("one")));
    assert!(user.run(&format!("chmod a-w {}", user.state("pid").display())).ok());
    let first = user.pid();
    assert!(user.cygnet("upgrade").ok() && user.pid() == first, "{}", user.log());
    assert!(user.end("TERM").success(), "{}", user.log());
    assert!(user.get().is_err());
}

#[test]
fn a_server_that_returns_to_the_file_with_its_drain_is_announced() {
    let (mut user, blue) = (User::ordinary(), server("blue"));
    user.serve(&user.site(blue));
    let drained = user.cygnet(&format!("server drain {blue} --yes"));
    assert!(drained.ok(), "{drained:?}");
    user.write("site.toml", &user.site(server("green")));
    user.signal("HUP");
    until("green serves", || user.get().is_ok_and(|server| server == "green"));

    user.write("site.toml", &user.site(blue));
    let difference = user.cygnet("config diff site.toml").out;
    let remedy = difference.split('`').nth(1).and_then(|line| line.strip_prefix("cygnet "));
    assert!(difference.contains("is still drained"), "{difference}");
    assert_fails(&user.cygnet("reload"), 6, &["would leave no server", "it is drained"]);
    assert!(user.cygnet("config apply --yes --force").ok());
    until("the remedy works", || user.cygnet(remedy.unwrap()).ok());
    serves(&user, "blue");

    assert!(user.cygnet(&format!("server drain {blue} --yes")).ok());
    user.write("site.toml", &format!("{}\nname = 'renamed'\n", user.site(blue)));
    user.signal("HUP");
    until("the end of the drain is refused", || user.log().contains("would get clients as renamed/"));
}

#[test]
fn a_closed_terminal_ends_the_node_unless_it_was_detached() {
    let mut user = User::ordinary();
    user.write("site.toml", &user.site(server("one")));
    // `script` runs the command in a terminal, which closes when `script` dies.
    user.start("script -qfc 'exec cygnet run site.toml' /dev/null");
    user.write("site.toml", &user.site(server("two")));
    signal("HUP", user.pid());
    serves(&user, "two");
    user.end("KILL");
    until("the node stops", || !user.state("pid").exists() && user.get().is_err());

    let mut user = User::ordinary();
    user.write("site.toml", &user.site(server("one")));
    user.start("script -qfc 'exec setsid --fork --wait cygnet run site.toml' /dev/null");
    user.end("KILL");
    // The node checks its terminal every second, and needs two checks.
    thread::sleep(Duration::from_secs(4));
    user.write("site.toml", &user.site(server("two")));
    signal("HUP", user.pid());
    serves(&user, "two");
    assert!(user.cygnet("status --check").ok());
}

#[test]
fn commands_find_the_node_and_prefer_that_of_the_system() {
    let mut user = User::current();
    user.serve(&user.site(server("one")));
    fs::create_dir_all(user.path("run/cygnet")).unwrap();
    // The commands get a /run of their own.
    let unshare = if is_root() { "unshare --mount" } else { "unshare --mount --map-root-user" };
    let status = |user: &User| user.run(&format!("{unshare} sh -c 'mount --bind run /run && cygnet status'"));
    let found = status(&user);
    assert!(found.out.starts_with("OK  standalone=") && found.err.is_empty(), "{found:?}");

    let mut system = Node::new("");
    system.start();
    symlink(system.api(), user.path("run/cygnet/cygnet.sock")).unwrap();
    let found = status(&user);
    let option = format!("--api {}", user.state("cygnet.sock").display());
    assert!(found.out.contains("  node=lb1 config=v0\n") && found.err.contains(&option), "{found:?}");

    system.kill();
    let found = status(&user);
    assert!(found.out.contains("standalone=") && found.err.contains("not accessible"), "{found:?}");
    user.end("KILL");
    assert_fails(&status(&user), 1, &["cygnet run FILE"]);
}

#[test]
fn a_second_node_needs_a_directory_of_its_own_and_gets_its_own_page() {
    let (mut first, mut second) = (User::ordinary(), User::ordinary());
    first.serve(&first.site(server("one")));
    let again = first.run("cygnet run site.toml");
    assert_fails(&again, 1, &["already running", &format!("process {}", first.pid()), "XDG_STATE_HOME"]);
    assert!(first.cygnet("status --check").ok());

    // This path is too long for the address of a socket.
    let state = second.path(&"x".repeat(120));
    second.write("site.toml", &second.site(server("two")));
    second.start(&format!("env -u HOME XDG_STATE_HOME={} cygnet run site.toml", state.display()));
    let upgraded = second.run(&format!("cygnet --api {}/cygnet/cygnet.sock upgrade", state.display()));
    assert!(upgraded.ok(), "{upgraded:?}");
    assert_eq!((first.get().unwrap(), second.get().unwrap()), ("one".into(), "two".into()));

    assert!(page(&first) != page(&second) && page(&first).ip().is_loopback());
    let mut browser = Client::connect(page(&first)).unwrap();
    assert!(browser.get("/").unwrap().contains("<html"));
    assert!(browser.get("/v1/status").unwrap().contains(first.path("site.toml").to_str().unwrap()));
    let rebound = browser.get_with("/v1/status", "Host: other.test\r\nAccept-Language: en").unwrap_err();
    assert!(rebound.to_string().contains("403"), "{rebound}");
}

#[test]
fn relative_paths_start_at_the_file() {
    let mut user = User::ordinary();
    assert!(user.run("mkdir web").ok());
    user.write("web/site.toml", &format!("{}log = 'access.log'\n", user.site(server("one"))));
    user.start("cygnet run web/site.toml");
    serves(&user, "one");
    until("the request is logged", || {
        fs::metadata(user.path("web/access.log")).is_ok_and(|log| log.len() > 0)
    });
    assert!(!user.cygnet("status").out.contains("NOTE"));
}

#[test]
fn the_status_counts_the_connections_that_a_rule_leads_to_a_service() {
    let mut user = User::ordinary();
    let api =
        format!("[[service]]\nname = 'api'\nhttp.balance = 'request'\nservers = ['{}']\n", server("api"));
    user.serve(&format!("{}rule = [{{ path = '/api', service = 'api' }}]\n{api}", user.site(server("www"))));
    for paths in [&["/", "/api", "/api"][..], &["/api"], &["/"]] {
        let mut client = Client::connect(user.listen).unwrap();
        paths.iter().for_each(|path| drop(client.get(path).unwrap()));
    }
    let status: Value = serde_json::from_str(&user.cygnet("status -o json").out).unwrap();
    let total = |service: &Value| format!("{} {}", service["name"].as_str().unwrap(), service["total"]);
    let totals: Vec<_> = status["services"].as_array().unwrap().iter().map(total).collect();
    assert_eq!(totals, ["api 2", "localhost 3"]);
}

#[test]
fn a_start_that_cannot_work_names_cause_and_remedy() {
    let user = User::ordinary();
    let site = user.site(server("one"));
    user.write("site.toml", &site);
    let member = "insecure = true\nmember = [{ id = 1, name = 'lb1', address = '127.0.0.1:7300' }]";
    let node = |lines: &str| format!("name = 'lb1'\n{lines}\n[cluster]\nname = 'demo'\n{member}\n");
    user.write("node.toml", &node(""));
    assert_fails(&user.run("cygnet run node.toml"), 78, &["cygnet run --config", "node.toml"]);
    assert_fails(&user.run("cygnet run --config site.toml"), 78, &["`cygnet run site.toml`"]);
    assert_fails(&user.run("cygnet run none.toml"), 78, &["cannot read", "none.toml"]);
    assert_fails(&user.run("cygnet run bin"), 78, &["has no cluster file"]);
    assert_fails(&user.run("cygnet run /dev/null"), 78, &["not a regular file"]);
    assert_fails(&user.run("cygnet --api own.sock run site.toml"), 2, &["--api", "XDG_STATE_HOME"]);
    assert!(!user.path(".local").exists(), "a wrong file leaves no state");

    assert!(user.run("mkdir -m 500 closed").ok());
    assert_fails(&user.run("XDG_STATE_HOME=$HOME/closed cygnet run site.toml"), 78, &["XDG_STATE_HOME"]);
    let (closed, open) = (user.path("closed/x"), user.path("x"));
    for (state, api, key) in [(&closed, &open, "`state_dir`"), (&open, &closed, "`api`")] {
        user.write("node.toml", &node(&format!("state_dir = {state:?}\napi = {api:?}")));
        assert_fails(&user.run("cygnet run --config node.toml"), 1, &[key, "cygnet run FILE"]);
    }

    // With SO_REUSEPORT, a node of the same user could share this port.
    let same = User::current();
    same.write("site.toml", &site);
    let _taken = stream::listen(user.listen, Listening { backlog: Some(1), ..Listening::default() }).unwrap();
    for user in [&user, &same] {
        assert_fails(&user.run("cygnet run site.toml"), 1, &["site.toml:3:10", "has the port", "`listen`"]);
    }
}

#[test]
fn a_low_port_without_the_privilege_names_the_remedy() {
    let user = User::current();
    user.write("site.toml", "[[site]]\nnames = ['localhost']\ntls = false\nservers = ['127.0.0.1:3000']\n");
    // In a new network namespace, ports below 1024 are privileged whatever the machine's setting is.
    let unshare = if is_root() { "unshare --net" } else { "unshare --net --map-root-user" };
    let started = user.run(&format!("{unshare} setpriv --bounding-set=-all cygnet run site.toml"));
    assert_fails(&started, 78, &["0.0.0.0:80", "below 1024", "setcap"]);
}
