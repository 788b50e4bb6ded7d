//! Requests whose server fails.

use cygnet_config::model::Retry;

use super::*;
use crate::plan::Streak;

const BUSY: &str = "HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy";

fn retry_503(http: &mut Http) {
    http.retry_statuses = vec![503];
}

fn put(size: usize) -> String {
    format!("PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: {size}\r\n\r\n{}", "x".repeat(size))
}

#[test]
fn an_idempotent_request_is_retried_with_its_body_on_another_server() {
    let (stand, origins) = running::<2>(|http| http.pool_timeout = Duration::ZERO);
    for request in [GET.replace("GET", "PROPFIND"), put(64 * 1024)] {
        let mut client = stand.client(&request);
        let (first, mut server) = accept_any(&origins);
        let sent = server.message();
        server.reset();
        let again = origins[1 - first].accept().serve(OK);
        assert_eq!((again.head, again.body), (sent.head, sent.body));
        assert_eq!(client.message().status(), 200);
    }
    assert_eq!(stand.stats().failovers, 2);
}

#[test]
fn other_requests_get_502_and_are_not_sent_twice() {
    for (retry, request, response) in [
        (Retry::Idempotent, POST.to_owned(), ""),
        (Retry::Idempotent, put(64 * 1024 + 1), ""),
        (Retry::Idempotent, GET.to_owned(), "HTTP/1.1 2"),
        (Retry::Unsent, GET.to_owned(), ""),
    ] {
        let (stand, origins) = running::<2>(|http| http.retry = retry);
        let mut client = stand.client(&request);
        accept_any(&origins).1.serve(response);
        let response = client.message();
        assert!(response.status() == 502 && !response.closes(), "{response:?}");
        assert!(origins.iter().all(Origin::has_no_connection));
        assert_eq!(stand.events_with("a request to server"), 1);
    }
}

#[test]
fn a_request_is_not_retried_after_an_interim_response() {
    let (stand, origins) = running::<2>(|_| {});
    let mut client = stand.client(GET);
    accept_any(&origins).1.serve("HTTP/1.1 102 Processing\r\n\r\n");
    assert_eq!([client.head().status(), client.message().status()], [102, 502]);
}

#[test]
fn a_request_that_kills_its_servers_reaches_two_and_takes_none_out() {
    let (stand, origins) = running::<3>(|_| {});
    let mut client = stand.client(GET);
    for _ in 0..2 {
        accept_any(&origins).1.message();
    }
    assert_eq!(client.message().status(), 502);
    assert!(origins.iter().all(Origin::has_no_connection));
    assert!(stand.stats().servers.iter().all(|server| server.blacklisted_ms.is_none() && server.failed == 0));
}

#[test]
fn a_close_that_crosses_a_request_leads_to_a_new_connection_and_not_to_the_emergency_server() {
    let (mut stand, [origin, sorry]) = balancer();
    stand.service().emergency = stand.service().servers.pop().map(Box::new);
    stand.apply();
    let (mut client, mut server) = stand.warm(&origin);
    client.send(GET);
    server.message();
    drop(server);
    origin.accept().serve(OK);
    assert_eq!(client.message().status(), 200);
    assert!(sorry.has_no_connection());
}

#[test]
fn any_request_goes_to_the_next_server_after_a_refused_connect() {
    let (mut stand, [_, origin]) = balancer();
    stand.server(0).address = nobody().into();
    stand.apply();
    let mut client = stand.client(POST);
    assert_eq!(origin.accept().serve(OK).body, "data");
    assert_eq!(client.message().status(), 200);
    assert!(stand.server_stats(0).blacklisted_ms.is_some());
}

#[test]
fn closing_a_server_retries_or_fails_its_requests_and_empties_its_pool() {
    let (mut stand, [down, other]) = balancer();
    stand.drained.push("s1");
    stand.apply();
    let mut in_flight = [GET, POST].map(|request| {
        let client = stand.client(request);
        let mut server = down.accept();
        server.message();
        (client, server)
    });
    let (_, mut idle) = stand.warm(&down);
    stand.drained.clear();
    stand.apply();
    assert_eq!(stand.workers.close_server(&stand.workers.plan().services[0].servers[0].state), 2);
    other.accept().serve(OK);
    assert_eq!(in_flight.each_mut().map(|(client, _)| client.message().status()), [200, 502]);
    in_flight.iter_mut().for_each(|(_, server)| server.expect_end());
    idle.expect_end();
    assert_eq!(stand.server_stats(0).connections, 0);
}

#[test]
fn a_retried_status_is_hidden_from_the_client_and_counts_against_its_server() {
    let unfinished = format!("HTTP/1.1 503 Busy\r\nContent-Length: 900000\r\n\r\n{}", "x".repeat(30_000));
    for (request, response) in [(GET, BUSY), (&put(64 * 1024), BUSY), (GET, &unfinished)] {
        let (mut stand, origins) = running::<2>(retry_503);
        stand.service().max_fails = 1;
        stand.apply();
        let mut client = stand.client(request);
        let (first, mut server) = accept_any(&origins);
        let sent = server.serve(response);
        let again = origins[1 - first].accept().serve(OK);
        assert_eq!((again.head, again.body), (sent.head, sent.body));
        assert_eq!(client.message().body, "ok");
        assert_eq!(stand.server_stats(first).responses, [0, 0, 0, 0, 1]);
        assert_eq!(stand.workers.plan().services[0].servers[first].state.passive.streak(1), Streak::Failing);
        wait_for("the client's status", || stand.stats().responses == [0, 1, 0, 0, 0]);
    }
}

#[test]
fn responses_that_break_off_in_a_row_count_against_their_server() {
    for framing in ["Content-Length: 9", "Transfer-Encoding: chunked"] {
        let head = &format!("HTTP/1.1 200 OK\r\n{framing}\r\n\r\n");
        let (mut stand, [origin]) = balancer();
        stand.service().max_fails = 3;
        stand.apply();
        let streak = || stand.workers.plan().services[0].servers[0].state.passive.streak(3);
        for _ in 0..3 {
            let mut client = stand.client(GET);
            let mut server = origin.accept();
            server.serve(head);
            client.head();
            drop(server);
            client.expect_end();
        }
        assert_eq!(streak(), Streak::Failing);
        stand.warm(&origin);
        wait_for("the success", || streak() == Streak::Clean);
    }
}

#[test]
fn a_restart_that_breaks_many_requests_is_one_failure() {
    let (mut stand, [origin]) = balancer();
    stand.service().max_fails = 3;
    stand.service().counted_failures = cygnet_config::model::CountedFailures::Broken;
    stand.apply();
    let begin = |head: &str| {
        let client = stand.client(POST);
        let mut server = origin.accept();
        server.serve(head);
        (client, server)
    };
    let heads = ["", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"].repeat(3);
    let (clients, servers): (Vec<Peer>, Vec<Peer>) = heads.into_iter().map(begin).unzip();
    drop(servers);
    for mut client in clients {
        if client.head().status() == 200 {
            client.expect_end();
        }
    }
    assert_eq!(stand.workers.plan().services[0].servers[0].state.passive.streak(2), Streak::Short);
}

#[test]
fn a_buffered_body_of_any_length_is_sent_again() {
    // The first stays in memory, and the second goes to the disk.
    for size in [200_000, 1_000_000] {
        let (stand, origins) = running::<3>(|http| {
            retry_503(http);
            http.buffer = true;
        });
        let body: String = (0..size / 8).map(|number| format!("{number:07} ")).collect();
        let mut client =
            stand.client(&format!("PUT / HTTP/1.1\r\nHost: h\r\nContent-Length: {size}\r\n\r\n{body}"));
        assert!(accept_any(&origins).1.serve(BUSY).body == body);
        let (_, mut second) = accept_any(&origins);
        second.head();
        second.reset();
        assert!(accept_any(&origins).1.serve(OK).body == body);
        assert_eq!(client.message().body, "ok");
    }
}

#[test]
fn the_client_gets_the_status_of_the_last_server_or_of_the_fifth() {
    for (servers, attempts) in [(1, 1), (3, 3), (6, 5)] {
        let (mut stand, origins) = running::<6>(retry_503);
        stand.service().servers.truncate(servers);
        stand.apply();
        let mut client = stand.client(GET);
        let mut tried = Vec::new();
        for _ in 0..attempts {
            let (position, mut server) = accept_any(&origins);
            assert!(!tried.contains(&position));
            tried.push(position);
            server.serve(BUSY);
        }
        assert_eq!(client.message().body, "busy");
    }
}

#[test]
fn a_status_is_passed_on_where_a_retry_is_not_safe_or_not_wanted() {
    for (retry, request, response) in [
        (Retry::Idempotent, POST, BUSY),
        (Retry::Idempotent, &put(64 * 1024 + 1), BUSY),
        (Retry::Idempotent, GET, &BUSY.replace("503", "500")),
        (Retry::Unsent, GET, BUSY),
    ] {
        let (stand, origins) = running::<2>(|http| {
            retry_503(http);
            http.retry = retry;
        });
        let mut client = stand.client(request);
        accept_any(&origins).1.serve(response);
        assert_eq!(client.message().body, "busy");
    }
}

#[test]
fn a_client_is_bound_to_the_server_of_the_retry_and_a_status_does_not_move_it() {
    let (stand, origins) = running::<2>(|http| {
        retry_503(http);
        http.cookie = Some("lb".to_owned());
    });
    let mut client = stand.client(GET);
    accept_any(&origins).1.serve(BUSY);
    let (_, mut own) = accept_any(&origins);
    own.serve(OK);
    let response = client.message();
    let cookie = response.header("set-cookie").unwrap().split(';').next().unwrap();
    client.send(&format!("GET / HTTP/1.1\r\nHost: h\r\nCookie: {cookie}\r\n\r\n"));
    own.serve(BUSY);
    assert_eq!(client.message().body, "busy");
}

#[test]
fn a_retry_does_not_use_up_the_turn_of_the_server_that_works() {
    let (stand, origins) = running::<2>(|http| {
        retry_503(http);
        http.pool_timeout = Duration::ZERO;
    });
    let mut client = stand.client(GET);
    let (failing, mut server) = accept_any(&origins);
    server.serve(BUSY);
    origins[1 - failing].accept().serve(OK);
    client.message();
    let _next = stand.client(POST);
    assert_ne!(accept_any(&origins).0, failing);
}

#[test]
fn the_close_of_an_idle_connection_is_no_reason_to_overflow() {
    let (mut stand, origins) = balancer::<2>();
    stand.service().overflow = true;
    stand.server(1).tier = 1;
    stand.apply();
    let (mut client, mut server) = stand.warm(&origins[0]);
    client.send(GET);
    server.message();
    drop(server);
    let (position, mut server) = accept_any(&origins);
    server.serve(OK);
    assert_eq!((position, client.message().status()), (0, 200));
}
