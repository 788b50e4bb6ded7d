use super::*;

/// Sends all of `data`, whatever the stream's window.
fn upload(client: &mut Party, data: &str) {
    client.send(data);
    if let Party::Client(client, stream) = client {
        client.until("the upload", |_| (stream.pending() == 0).then_some(()));
    }
}

#[test]
fn a_server_gets_only_a_complete_body_and_with_its_length() {
    for length in [0, 7, 200_000, 1_500_000] {
        let body = numbers(length);
        for_each_pair("http.buffer = true", |pair| {
            let mut client = pair.request(&head("POST /", "Transfer-Encoding: chunked|Expect: 100-continue"));
            assert_eq!(client.head().status(), 100);
            if length > 0 {
                upload(&mut client, &body);
            }
            assert!(pair.origin.has_no_connection());
            client.end("");
            let (mut server, at_server) = pair.accept();
            expect(&at_server, &format!("content-length: {length}\r|!chunked|!expect"));
            assert!(sized_body(&mut server, length) == body);
            server.respond(201, "");
            assert_eq!(client.head().status(), 201);
        });
    }
}

#[test]
fn the_limits_of_a_body_apply_before_any_server_sees_it() {
    for_each_pair("http = { buffer = true, max_body = 5, body_timeout = '1s' }", |pair| {
        for (data, status) in [("too long", 413), ("half", 408)] {
            let mut client = pair.request(CHUNKED_POST);
            client.send(data);
            assert_eq!(client.head().status(), status);
        }
        assert!(pair.origin.has_no_connection());
    });
}

#[test]
fn a_grpc_call_is_not_buffered() {
    for_each_pair("http.buffer = true", |pair| {
        let mut client =
            pair.request(&head("POST /", "Transfer-Encoding: chunked|Content-Type: application/grpc"));
        client.send("first");
        assert_eq!(pair.accept().0.data(), "first");
    });
}
