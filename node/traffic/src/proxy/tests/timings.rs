//! Tests of the counters for the durations and the ends of connections.

use cygnet_config::model::Http;

use super::*;
use crate::plan::{BOUNDS, Distribution};

/// How often connections have ended in this way.
fn ended(stand: &Stand, word: &str) -> u64 {
    stand.course().ends.iter().find(|(known, _)| *known == word).map(|(_, count)| *count).unwrap()
}

fn count(spread: &Distribution) -> u64 {
    spread.counts.iter().sum()
}

/// How many took at least as long as this bound.
fn above(spread: &Distribution, bound: Duration) -> u64 {
    BOUNDS.iter().zip(spread.counts).filter(|(at, _)| **at > bound).map(|(_, count)| count).sum()
}

#[tokio::test]
async fn each_phase_and_the_closing_side_are_counted() {
    const SLOW: Duration = Duration::from_millis(25);
    let server = backend(|mut stream| async move {
        match stream.read_u8().await {
            Ok(b'!') => stream.set_zero_linger().unwrap(),
            Ok(b'?') => {
                tokio::time::sleep(2 * SLOW).await;
                stream.write_all(b"late").await.unwrap();
            }
            _ => std::future::pending().await,
        }
    });
    let stand = Stand::running(&[nobody(), server.await]);
    assert_eq!(stand.ask().await.unwrap(), "late");
    until("its end", || ended(&stand, "done") == 1).await;
    let course = stand.course();
    assert_eq!([&course.connect, &course.first_byte, &course.duration].map(count), [1, 1, 1]);
    assert_eq!([above(&course.first_byte, SLOW), above(&course.duration, SLOW)], [1, 1], "{course:?}");
    assert!(course.duration.total >= 2 * SLOW, "{course:?}");
    let mut client = stand.connect().await;
    client.write_all(b"!").await.unwrap();
    assert!(client.read_u8().await.is_err());
    until("the failure", || ended(&stand, "server") == 1).await;
    let mut client = stand.connect().await;
    client.write_all(b".").await.unwrap();
    until("the relay", || stand.workers.connections(9).iter().any(|one| one.from_client == 1)).await;
    client.set_zero_linger().unwrap();
    drop(client);
    until("its going", || ended(&stand, "client") == 1).await;
    assert_eq!(stand.course().ends.iter().map(|(_, count)| count).sum::<u64>(), 3);
}

#[tokio::test]
async fn clients_without_a_server_are_counted_as_such() {
    let stand = Stand::running(&[nobody()]);
    assert!(stand.ask().await.is_err());
    until("the refusal", || ended(&stand, "server") == 1).await;
    let course = stand.course();
    assert_eq!([&course.connect, &course.first_byte, &course.duration].map(count), [0, 0, 1]);
}

#[tokio::test]
async fn each_request_has_its_own_time_to_the_first_byte_and_an_idle_client_is_no_failure() {
    const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
    let server = backend(|mut stream| async move {
        let mut request = [0; 512];
        while stream.read(&mut request).await.is_ok_and(|count| count > 0) {
            stream.write_all(ANSWER).await.unwrap();
        }
    });
    let mut stand = Stand::new(&[server.await]);
    stand.service().http = Some(Http::default());
    stand.service().idle_timeout = Some(SAFE_TIMEOUT);
    stand.apply();
    let mut client = stand.connect().await;
    for _ in 0..3 {
        client.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut answer = vec![0; ANSWER.len()];
        client.read_exact(&mut answer).await.unwrap();
        assert_eq!(answer, ANSWER);
    }
    // Counted after it was sent.
    until("the third answer", || count(&stand.course().first_byte) == 3).await;
    until("the timeout", || ended(&stand, "done") == 1).await;
    let mut client = stand.connect().await;
    client.write_all(b"GET nonsense\r\n\r\n").await.unwrap();
    until("the refusal", || ended(&stand, "refused") == 1).await;
}

const REQUEST: &[u8] = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n";
const HALF_A_REQUEST: &[u8] = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9\r\n\r\nhalf";
const HALF_A_RESPONSE: &[u8] = b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhalf";

/// A proxy before a server that sends `response` on a request, and closes or resets when its client has closed.
async fn before_a_slow_server(is_http: bool, response: &'static [u8], resets: bool) -> Stand {
    let server = backend(move |mut stream| async move {
        let _ = stream.read_u8().await;
        let _ = stream.write_all(response).await;
        let _ = stream.read_to_end(&mut Vec::new()).await;
        if resets {
            stream.set_zero_linger().unwrap();
        }
    });
    let mut stand = Stand::new(&[server.await]);
    stand.service().http = is_http.then(Http::default);
    stand
}

#[tokio::test]
async fn a_client_that_gives_up_is_no_failure_of_the_server() {
    let http = [(REQUEST, &b""[..]), (REQUEST, HALF_A_RESPONSE), (HALF_A_REQUEST, b"")];
    let http = http.into_iter().flat_map(|exchange| [(true, exchange, false), (true, exchange, true)]);
    for (is_http, (request, response), resets) in http.chain([(false, (REQUEST, HALF_A_RESPONSE), true)]) {
        let stand = before_a_slow_server(is_http, response, resets).await;
        stand.apply();
        let mut client = stand.connect().await;
        client.write_all(request).await.unwrap();
        client.read_exact(&mut vec![0; response.len()]).await.unwrap();
        drop(client);
        until("the end", || count(&stand.course().duration) == 1).await;
        until("its cause", || stand.course().ends.iter().any(|(_, count)| *count == 1)).await;
        assert_eq!(ended(&stand, "client"), 1, "{is_http} {resets} {response:?}: {:?}", stand.course().ends);
    }
}

#[tokio::test]
async fn a_timeout_is_attributed_to_the_side_that_should_send() {
    for (request, word) in [(REQUEST, "server-timeout"), (HALF_A_REQUEST, "client-timeout")] {
        let mut stand = before_a_slow_server(true, b"", false).await;
        stand.service().idle_timeout = Some(Duration::from_millis(300));
        stand.apply();
        let mut client = stand.connect().await;
        client.write_all(request).await.unwrap();
        until(word, || ended(&stand, word) == 1).await;
    }
}
