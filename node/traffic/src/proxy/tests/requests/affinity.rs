//! Requests that belong to one server: by a cookie, a sticky entry, or an authenticated connection.

use super::*;
use crate::plan::Admission;

const CHALLENGE: &str =
    "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=x, NTLM\r\nContent-Length: 0\r\n\r\n";
const LOGIN: &str = "GET / HTTP/1.1\r\nHost: h\r\nAuthorization: Negotiate YIIG\r\n\r\n";

fn with_cookie(http: &mut Http) {
    (http.cookie, http.pool_timeout) = (Some("lb".to_owned()), Duration::ZERO);
}

fn get_with(cookie: &str) -> String {
    format!("GET / HTTP/1.1\r\nHost: h\r\nCookie: xlb=1; {cookie}; b=2\r\n\r\n")
}

/// The server that gets a request with this cookie, and the cookie that the response sets.
fn visit(stand: &Stand, origins: &[Origin], cookie: &str) -> (usize, Option<String>) {
    let mut client = stand.client(&get_with(cookie));
    let (position, mut server) = accept_any(origins);
    server.serve(OK);
    let response = client.message();
    let set = response.header("set-cookie").map(|value| {
        assert_eq!(response.header("cache-control"), Some("private"));
        value.strip_suffix("; Path=/; HttpOnly; SameSite=Lax").unwrap().to_owned()
    });
    (position, set)
}

#[test]
fn a_cookie_keeps_its_server_on_every_node_and_is_set_only_when_it_changes() {
    let (mut stand, origins) = running::<2>(with_cookie);
    let (own, cookie) = visit(&stand, &origins, "lb=forged");
    let cookie = cookie.unwrap();
    let mut other_node = Stand::with_workers(1, &[], None);
    other_node.service().servers = stand.service().servers.iter().rev().cloned().collect();
    other_node.service().http = stand.service().http.clone();
    other_node.apply();
    for node in [&stand, &stand, &other_node, &other_node] {
        assert_eq!(visit(node, &origins, &cookie), (own, None));
    }
    stand.drained.push(["s0", "s1"][own]);
    stand.apply();
    assert_eq!(visit(&stand, &origins, &cookie), (own, None), "a drained server keeps its clients");
    let (service, now) = (&stand.workers.plan().services[0], stand.workers.now());
    assert!(service.has_bound_clients(&service.servers[own], now));
    assert!(!service.has_bound_clients(&service.servers[own], now + Duration::from_secs(121)));
    stand.server(own).address = nobody().into();
    stand.apply();
    let (other, changed) = visit(&stand, &origins, &cookie);
    assert!(
        other != own && changed.is_some_and(|changed| changed != cookie && changed.len() == cookie.len())
    );
}

#[test]
fn the_applications_cookie_binds_its_client_and_returns_unchanged() {
    let (stand, origins) = running::<2>(|http| {
        with_cookie(http);
        http.cookie_prefix = true;
    });
    // Returns the server, the cookies that it gets, and the one that the client gets.
    let exchange = |cookie: &str, set: &str| {
        let mut client = stand.client(&get_with(cookie));
        let (position, mut server) = accept_any(&origins);
        let request =
            server.serve(&format!("HTTP/1.1 200 OK\r\nSet-Cookie: {set}\r\nContent-Length: 0\r\n\r\n"));
        let response = client.message();
        assert_eq!(response.head.matches("Set-Cookie").count(), 1);
        (
            position,
            request.header("cookie").unwrap().to_owned(),
            response.header("set-cookie").unwrap().to_owned(),
        )
    };
    let (own, _, set) = exchange("a=1", "lb=first; Path=/shop");
    let prefix = set.strip_suffix("~first; Path=/shop").unwrap();
    let cookie = format!("{prefix}~first");
    let original = "xlb=1; lb=first; b=2".to_owned();
    for (set, expected) in [
        ("xlb=2", "xlb=2".to_owned()),
        ("lb=second", format!("{prefix}~second")),
        ("lb=; Max-Age=0", "lb=; Max-Age=0".to_owned()),
    ] {
        assert_eq!(exchange(&cookie, set), (own, original.clone(), expected));
    }
    for _ in 0..2 {
        assert_eq!(exchange("lb=s1~first", "a=1"), (1, original.clone(), "a=1".to_owned()), "from HAProxy");
    }
}

#[test]
fn a_cookie_counts_in_another_service_of_its_scope() {
    let (stand, origins) = running::<2>(with_cookie);
    let (own, cookie) = visit(&stand, &origins, "a=1");
    let cookie = cookie.unwrap();
    let (mut other, other_origins) = running::<2>(with_cookie);
    let scope = std::mem::replace(&mut other.service().name, "upload".to_owned());
    other.apply();
    assert!(visit(&other, &other_origins, &cookie).1.is_some());
    other.http().cookie_scope = Some(scope);
    other.apply();
    for _ in 0..2 {
        assert_eq!(visit(&other, &other_origins, &cookie), (own, None));
    }
}

#[test]
fn a_cookie_keeps_its_server_while_all_servers_are_a_last_resort() {
    let (stand, origins) = running::<2>(with_cookie);
    let (own, cookie) = visit(&stand, &origins, "a=1");
    for server in &stand.workers.plan().services[0].servers {
        server.state.set_admission(Admission::LastResort);
    }
    for _ in 0..2 {
        assert_eq!(visit(&stand, &origins, cookie.as_ref().unwrap()), (own, None));
    }
}

#[test]
fn a_page_that_breaks_its_connections_moves_no_other_session() {
    for (broken, stays) in [(["/crash?1", "/crash?2", "/crash?3"], true), (["/a", "/b", "/c"], false)] {
        let (mut stand, origins) = running::<2>(with_cookie);
        stand.service().max_fails = 3;
        stand.service().counted_failures = cygnet_config::model::CountedFailures::Broken;
        stand.apply();
        let (own, cookie) = visit(&stand, &origins, "a=1");
        let cookie = cookie.unwrap();
        for path in broken {
            let mut client = stand.client(&get_with(&cookie).replace("GET /", &format!("POST {path}")));
            origins[own].accept().serve("");
            assert_eq!(client.message().status(), 502);
        }
        let plan = stand.workers.plan();
        let passive = &plan.services[0].servers[own].state.passive;
        passive.eject(stand.workers.now() + Duration::from_secs(3600));
        assert_ne!(visit(&stand, &origins, "a=1").0, own);
        assert_eq!(visit(&stand, &origins, &cookie).0 == own, stays);
    }
}

#[test]
fn refused_connects_do_not_eject_a_drained_server_for_its_other_clients() {
    let (mut stand, origins) = running::<2>(with_cookie);
    let (own, cookie) = visit(&stand, &origins, "a=1");
    stand.service().max_fails = 1;
    stand.service().counted_failures = cygnet_config::model::CountedFailures::Broken;
    stand.server(own).address = nobody().into();
    stand.drained.push(["s0", "s1"][own]);
    stand.apply();
    assert_ne!(visit(&stand, &origins, &cookie.unwrap()).0, own);
    let plan = stand.workers.plan();
    let service = &plan.services[0];
    assert!(service.servers[own].state.outage(&service.settings).is_some());
    assert_eq!(service.servers[own].state.passive.streak(1), crate::plan::Streak::Clean);
}

#[test]
fn a_cookie_counts_before_the_sticky_entry_and_leaves_it_alone() {
    let (mut stand, origins) = running::<2>(with_cookie);
    let (own, cookie) = visit(&stand, &origins, "a=1");
    stand.service().sticky = Some(Duration::from_secs(600));
    stand.apply();
    for _ in 0..2 {
        assert_eq!(visit(&stand, &origins, "a=1").0, 1 - own);
        assert_eq!(visit(&stand, &origins, "a=1").0, 1 - own);
        assert_eq!(visit(&stand, &origins, cookie.as_ref().unwrap()).0, own);
    }
}

#[test]
fn a_client_with_a_cookie_keeps_its_server_when_an_idle_close_crosses_its_request() {
    let (stand, origins) = running::<2>(|http| http.cookie = Some("lb".to_owned()));
    let mut client = stand.client(GET);
    let (own, mut server) = accept_any(&origins);
    server.serve(OK);
    let request = get_with(client.message().header("set-cookie").unwrap());
    client.send(&request);
    server.message();
    drop(server);
    let mut server = origins[own].accept();
    server.serve(OK);
    assert_eq!(client.message().header("set-cookie"), None);
    // A dying server may still accept the new connection.
    client.send(&request);
    server.message();
    drop(server);
    origins[own].accept().reset();
    origins[1 - own].accept().serve(OK);
    assert!(client.message().header("set-cookie").is_some());
}

#[test]
fn a_client_with_a_cookie_queues_for_its_full_server_and_delays_no_other() {
    let (mut stand, origins) = balancer::<2>();
    with_cookie(stand.http());
    (stand.server(0).max, stand.server(1).max, stand.service().queue) = (1, 1, 9);
    stand.service().queue_timeout = LIMIT;
    stand.apply();
    let (own, cookie) = visit(&stand, &origins, "a=1");
    let request = get_with(&cookie.unwrap());
    let _first = stand.client(&request);
    let mut busy = origins[own].accept();
    let mut second = stand.client(&request);
    wait_for("the queue", || stand.stats().waiting == 1);
    assert_eq!(visit(&stand, &origins, "a=1").0, 1 - own);
    busy.serve(OK);
    origins[own].accept().serve(OK);
    assert_eq!(second.message().header("set-cookie"), None);
}

#[test]
fn an_authenticated_connection_serves_only_its_client_and_ends_with_it() {
    for (request, response) in [(GET, CHALLENGE), (LOGIN, OK)] {
        let (stand, origins) = running::<2>(|_| {});
        let mut alice = stand.client(request);
        let (_, mut pinned) = accept_any(&origins);
        pinned.serve(response);
        alice.message();
        for _ in 0..2 {
            let mut bob = stand.client(GET);
            accept_any(&origins).1.serve(OK);
            bob.message();
            alice.send(POST);
            assert_eq!(pinned.serve(OK).body, "data");
            alice.message();
        }
        drop(alice);
        pinned.expect_end();
    }
}

#[test]
fn a_client_is_closed_with_its_authenticated_connection() {
    let (mut stand, [origin]) = running(|http| http.pool_timeout = Duration::ZERO);
    let login = |stand: &Stand| {
        let mut client = stand.client(LOGIN);
        let mut server = origin.accept();
        server.serve(OK);
        client.message();
        (client, server)
    };
    let (mut client, server) = login(&stand);
    drop(server);
    client.expect_end();
    let (mut client, mut server) = login(&stand);
    client.send(GET);
    server.serve(&OK.replace("OK\r\n", "OK\r\nConnection: close\r\n"));
    assert!(client.message().closes());
    let (mut client, mut server) = login(&stand);
    stand.drained.push("s0");
    stand.apply();
    server.expect_end();
    client.expect_end();
}
