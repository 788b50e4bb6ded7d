//! HTTP clients and drains in the first seconds of a new process.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::user::{Client, User, server, server_on};
use crate::node::until;

/// Lets a client keep its request incomplete during several commands.
const SLOW_HEADS: &str = "http = { head_timeout = '60s' }\n";

/// A site with these servers, and more keys.
fn site(user: &User, servers: &[SocketAddr], keys: &str) -> String {
    let servers: Vec<String> = servers.iter().map(ToString::to_string).collect();
    let listen = user.listen;
    format!(
        "[[site]]\nnames = ['localhost']\nlisten = ['{listen}']\ntls = false\nservers = {servers:?}\n{keys}"
    )
}

#[track_caller]
fn run(user: &User, arguments: &str) {
    let output = user.cygnet(arguments);
    assert!(output.ok(), "{output:?}\n{}", user.log());
}

fn open_connections(user: &User, server: &str) -> Vec<Client> {
    let mut clients: Vec<Client> = (0..20).map(|_| Client::connect(user.listen).unwrap()).collect();
    assert!(clients.iter_mut().all(|client| client.get("/").unwrap() == server));
    clients
}

/// Sends requests until all connections are closed. No response may be an error.
fn send_until_closed(user: &User, mut clients: Vec<Client>) {
    until("the old process has closed all connections", || {
        clients.retain_mut(|client| {
            let error = client.get("/").err().map(|error| error.to_string());
            assert!(!error.as_ref().is_some_and(|it| it.starts_with("HTTP/")), "{error:?}\n{}", user.log());
            error.is_none()
        });
        clients.is_empty()
    });
}

#[test]
fn a_drained_server_serves_the_old_process_while_its_clients_leave_for_a_server_that_it_lacks() {
    let (mut user, blue, green) = (User::ordinary(), server("blue"), server("green"));
    user.serve(&site(&user, &[blue, green], SLOW_HEADS));
    run(&user, &format!("server drain {green} --yes"));
    let clients = open_connections(&user, "blue");
    // The old process keeps a client that has not sent a request yet.
    let mut late = Client::connect(user.listen).unwrap();
    late.send("GET / HTTP/1.1\r\n");
    run(&user, "upgrade");
    run(&user, &format!("server ready {green} --yes"));
    run(&user, &format!("server drain {blue} --yes"));
    let drained = Instant::now();
    send_until_closed(&user, clients);
    assert!(drained.elapsed() < Duration::from_secs(4), "they have left after {:?}", drained.elapsed());
    late.send("Host: localhost\r\n\r\n");
    assert_eq!((late.response().unwrap(), user.get().unwrap()), ("blue".into(), "green".into()));
}

#[test]
fn the_old_process_makes_a_client_retry_if_only_the_new_one_has_a_server() {
    let (mut user, blue, green) = (User::ordinary(), server_on("127.0.0.2", "blue"), server("green"));
    user.serve(&site(&user, &[blue], SLOW_HEADS));
    let clients = open_connections(&user, "blue");
    let mut late = Client::connect(user.listen).unwrap();
    late.send("GET / HTTP/1.1\r\n");
    user.write("site.toml", &site(&user, &[blue, green], SLOW_HEADS));
    run(&user, "upgrade");
    run(&user, "server drain 127.0.0.2 --yes --move");
    send_until_closed(&user, clients);
    late.send("Host: localhost\r\n\r\n");
    assert_eq!(late.response().unwrap_err().to_string(), "", "the connection ends without a response");
    assert_eq!(user.get().unwrap(), "green");
}

#[test]
fn a_new_process_calls_a_server_with_cookies_idle_only_after_keep_alive() {
    let (mut user, blue) = (User::ordinary(), server("blue"));
    let text = site(&user, &[blue, server("green")], "http = { cookie = 'lb', keep_alive = '8s' }\n");
    let wait = |user: &User, time: &str| user.cygnet(&format!("server drain {blue} --yes --wait={time}"));
    let assert_unknown = |user: &User| {
        let waited = wait(user, "1s");
        assert!(waited.code == Some(7) && waited.err.contains("to rule out cookie"), "{waited:?}");
    };
    user.serve(&text);
    assert!(wait(&user, "3s").ok(), "the first process of a node has seen all clients");
    run(&user, "upgrade");
    assert_unknown(&user);
    assert!(user.end("TERM").success());
    user.serve(&text);
    assert_unknown(&user);
    assert!(wait(&user, "20s").ok());
}

#[test]
fn an_upgrade_is_in_the_history_of_commands() {
    let mut user = User::ordinary();
    user.serve(&site(&user, &[server("blue")], ""));
    run(&user, "upgrade");
    let events = user.cygnet("events --cluster --kind command");
    assert!(events.out.contains("cygnet upgrade: started"), "{events:?}");
}

#[test]
fn an_upgrade_applies_an_edited_file_as_a_reload_does() {
    let mut user = User::ordinary();
    user.serve(&site(&user, &[server("blue")], ""));
    user.write("site.toml", &site(&user, &[server("green")], ""));
    run(&user, "upgrade");
    assert_eq!(user.get().unwrap(), "green");
    // The console is quiet until the process is in charge, and a reload before that would wait for its timeout.
    until("the new version is logged", || user.log().contains("configuration v2 runs"));
}
