//! HTTP clients that get their response from the balancer, because there is no server.

use cygnet_config::model::{Http, Redirect, TlsListen};

use super::*;
use crate::proxy::tests::layers::{blocking, certificate, client};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_server_an_http_client_gets_a_status_whatever_it_has_sent() {
    let mut stand = Stand::new(&[nobody()]);
    stand.service().http = Some(Http::default());
    stand.apply();
    for body in [0, 5_000_000] {
        let mut stream = stand.connect().await;
        let head = format!("POST / HTTP/1.1\r\nHost: a\r\nContent-Length: {body}\r\n\r\n");
        stream.write_all(head.as_bytes()).await.unwrap();
        stream.write_all(&vec![7; body]).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        let (head, text) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.1 503 Service Unavailable\r\nConnection: close\r\n"), "{answer}");
        assert!(head.ends_with(&format!("Content-Length: {}", text.len())), "{answer}");
    }
    assert_eq!(stand.stats().refused, 2);
    assert!(stand.events_with("client 127.0.0.1 was refused: no server is left; 1 failed") > 0);
    // The protocol of a lenient service may not be HTTP.
    stand.service().http = Some(Http { lenient: true, ..Http::default() });
    stand.apply();
    assert_eq!(stand.ask().await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_a_server_the_status_is_sent_over_tls_too() {
    let (_folder, path) = certificate();
    let mut stand = Stand::new(&[]);
    stand.service().http = Some(Http::default());
    stand.service().tls = Some(TlsListen::new(path));
    stand.apply();
    let listen = stand.listen;
    let answer = blocking(move || {
        let mut stream = client(listen, "web.test");
        io::Write::write_all(&mut stream, b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").unwrap();
        io::read_to_string(stream).unwrap()
    });
    assert!(answer.await.starts_with("HTTP/1.1 503 "));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_close_without_a_response_is_a_502_for_the_first_request_and_a_close_for_later_ones() {
    for with_reset in [false, true] {
        // Responds to the first request for `/1`, and to nothing else.
        let server = backend(move |mut stream: TcpStream| async move {
            let mut buffer = [0; 1000];
            while let Ok(count @ 1..) = stream.read(&mut buffer).await {
                if !buffer[..count].starts_with(b"GET /1 ") {
                    break;
                }
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
            }
            if with_reset {
                socket2::SockRef::from(&stream).set_linger(Some(Duration::ZERO)).unwrap();
            }
        })
        .await;
        let mut stand = Stand::new(&[server]);
        stand.service().http = Some(Http::default());
        stand.apply();
        let asked = async |paths: &[&str]| {
            let (mut stream, mut answers) = (stand.connect().await, Vec::new());
            for path in paths {
                let request = format!("GET {path} HTTP/1.1\r\nHost: a\r\n\r\n");
                stream.write_all(request.as_bytes()).await.unwrap();
                let mut answer = [0; 1000];
                let count = stream.read(&mut answer).await.unwrap_or(0);
                answers.push(String::from_utf8_lossy(&answer[..count]).into_owned());
            }
            answers
        };
        let answer = &asked(&["/2"]).await[0];
        assert!(answer.starts_with("HTTP/1.1 502 Bad Gateway\r\nConnection: close\r\n"), "{answer}");
        let answers = asked(&["/1", "/2"]).await;
        assert!(answers[0].starts_with("HTTP/1.1 204 ") && answers[1].is_empty(), "{answers:?}");
        assert!(stand.events_with("the server closed the connection without a response") > 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_request_is_redirected_to_https() {
    let mut stand = Stand::new(&[]);
    stand.service().http = Some(Http { redirect: Some(Redirect::Https), ..Http::default() });
    stand.apply();
    let mut stream = stand.connect().await;
    for request in 0..3 {
        let text = format!("GET /{request} HTTP/1.1\r\nHost: a.test:80\r\n\r\n");
        let (one, other) = text.split_at(20);
        stream.write_all(one.as_bytes()).await.unwrap();
        stream.flush().await.unwrap();
        tokio::time::sleep(Duration::from_millis(20)).await;
        stream.write_all(other.as_bytes()).await.unwrap();
        let expected = format!(
            "HTTP/1.1 301 Moved Permanently\r\nLocation: https://a.test/{request}\r\nContent-Length: 0\r\nDate: "
        );
        let mut answer = vec![0; expected.len() + "Thu, 01 Jan 1970 00:00:00 GMT\r\n\r\n".len()];
        stream.read_exact(&mut answer).await.unwrap();
        let answer = String::from_utf8(answer).unwrap();
        let date = httpdate::parse_http_date(answer.strip_prefix(&expected).unwrap().trim_end()).unwrap();
        assert!(date.elapsed().unwrap() < Duration::from_secs(60), "{answer}");
    }
    // More responses than any buffer holds, for a client that reads only after its last request.
    let many = 100_000;
    let asking = stream.into_split();
    let (mut from, mut to) = asking;
    let asked = tokio::spawn(async move {
        to.write_all("GET / HTTP/1.1\r\nHost: a\r\n\r\n".repeat(many).as_bytes()).await.unwrap();
        to.shutdown().await.unwrap();
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    let mut answers = String::new();
    from.read_to_string(&mut answers).await.unwrap();
    asked.await.unwrap();
    assert_eq!(answers.matches("Location: https://a/\r\n").count(), many);
    until("it has left", || stand.workers.connections(1).is_empty()).await;
    assert_eq!((stand.stats().refused, stand.stats().aborted), (0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lenient_service_relays_a_server_greeting_at_once() {
    let greeting = |mut stream: TcpStream| async move {
        stream.write_all(b"220 mail\r\n").await.unwrap();
        let _ = stream.read_u8().await;
    };
    let mut stand = Stand::new(&[backend(greeting).await]);
    stand.service().http = Some(Http { lenient: true, ..Http::default() });
    stand.apply();
    let mut stream = stand.connect().await;
    let mut banner = [0; 10];
    let read = tokio::time::timeout(Duration::from_secs(3), stream.read_exact(&mut banner)).await;
    read.expect("without a word of the client").unwrap();
    assert_eq!(&banner, b"220 mail\r\n");
}
