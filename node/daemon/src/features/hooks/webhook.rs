//! Sends an event to the URL of a hook.

use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderName, HeaderValue, Request, Uri};
use cygnet_config::model::Hook;
use cygnet_traffic::health::Password;
use hyper::body::Bytes;
use tokio::time::timeout;

use super::Delivery;
use super::core::HookFailure;
use super::message::Message;
use crate::base::http_client::{self, HttpClient};

/// Maximum number of bytes that are read of a response body.
const RESPONSE_BYTES_MAX: usize = 2048;

/// Sends the event, and gives up after the hook's time limit.
pub(super) async fn send(hook: &Hook, secret: Option<Password>, message: &Message) -> Delivery {
    match timeout(hook.timeout, exchange(hook, secret, message)).await {
        Ok(Ok(delivery)) => delivery,
        Ok(Err(why)) => Delivery::failed(why),
        Err(_) => Delivery::failed(format!("no response within {:?}", hook.timeout)),
    }
}

async fn exchange(hook: &Hook, secret: Option<Password>, message: &Message) -> Result<Delivery, String> {
    let url: Uri = hook.url.as_deref().unwrap_or_default().parse().map_err(|_| "it has no URL".to_owned())?;
    let mut request = Request::post(&url)
        .header(CONTENT_TYPE, "application/json")
        .body(Bytes::from(message.json()))
        .map_err(|error| error.to_string())?;
    if let Some(secret) = secret {
        let name: HeaderName = hook.header.parse().map_err(|_| "its header has no good name".to_owned())?;
        let value = HeaderValue::from_bytes(secret.as_bytes());
        let mut value = value.map_err(|_| "the secret has characters that no header can have".to_owned())?;
        value.set_sensitive(true);
        request.headers_mut().insert(name, value);
    }
    let (head, body) =
        HttpClient::new(hook.tls.clone()).send(request, RESPONSE_BYTES_MAX).await?.into_parts();
    let failed = (!head.status.is_success()).then(|| HookFailure {
        why: format!("{} responds with {}", http_client::host(&url), head.status),
        retry_after: http_client::retry_after(&head.headers),
    });
    // A body that is too long is ignored; the status still counts.
    Ok(Delivery { failed, output: String::from_utf8_lossy(&body.unwrap_or_default()).trim_end().to_owned() })
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::pin::Pin;
    use std::time::Duration;

    use cygnet_base::events::{Event, Severity};
    use cygnet_config::model::{ClusterConfig, TlsConnect, Trigger};
    use openssl::asn1::Asn1Time;
    use openssl::hash::MessageDigest;
    use openssl::nid::Nid;
    use openssl::pkey::PKey;
    use openssl::rsa::Rsa;
    use openssl::ssl::{Ssl, SslAcceptor, SslMethod};
    use openssl::x509::extension::SubjectAlternativeName;
    use openssl::x509::{X509, X509NameBuilder};
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_openssl::SslStream;

    use super::*;
    use crate::features::hooks::message::Origin;

    fn message() -> Message {
        let text = |text: &str| text.to_owned();
        let event = Event {
            sequence: 1,
            unix_ms: 0,
            severity: Severity::Info,
            subject: text("vip www"),
            kind: text("active"),
            what: text("active"),
            why: String::new(),
        };
        let (hook, cluster, node, id) = (text("chat"), text("demo"), text("lb2"), text("1"));
        Message::new(Origin { hook, cluster, node, id, attempt: 1 }, &event, &ClusterConfig::default())
    }

    fn hook(url: String) -> Hook {
        let timeout = Duration::from_secs(60);
        Hook { events: vec![Trigger::Active], url: Some(url), timeout, ..Hook::new("chat") }
    }

    /// Responds to one request with this status, and returns the request.
    async fn respond(mut stream: impl AsyncRead + AsyncWrite + Unpin, status: &str) -> String {
        let (mut connected_reports, mut buffer) = (Vec::new(), [0; 4096]);
        while !connected_reports.ends_with(b"}") {
            match stream.read(&mut buffer).await {
                Ok(count @ 1..) => connected_reports.extend_from_slice(&buffer[..count]),
                _ => break,
            }
        }
        let delivery = format!("HTTP/1.1 {status}\r\nContent-Length: 4\r\n\r\ntold");
        stream.write_all(delivery.as_bytes()).await.unwrap();
        String::from_utf8(connected_reports).unwrap()
    }

    #[tokio::test]
    async fn the_webhook_sends_the_secret_and_the_status_decides_success() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let secret = Password::of_file(b"Bearer s3cret\n").unwrap();
        for (status, failed) in
            [("204 No Content", None), ("403 Forbidden", Some("127.0.0.1 responds with 403 Forbidden"))]
        {
            let hook = hook(format!("http://{at}/hooks?to=us"));
            let message = message();
            let server = async { respond(listener.accept().await.unwrap().0, status).await };
            let (connected_reports, delivery) =
                tokio::join!(server, send(&hook, Some(secret.clone()), &message));
            assert_eq!(delivery.failed.map(|failure| failure.why).as_deref(), failed);
            let connected_reports = connected_reports.to_lowercase();
            assert!(connected_reports.starts_with("post /hooks?to=us http/1.1\r\n"), "{connected_reports}");
            assert!(
                connected_reports.contains("\r\nauthorization: bearer s3cret\r\n")
                    && connected_reports.contains("\"kind\":\"active\""),
                "{connected_reports}"
            );
        }
        drop(listener);
        let refused = send(&hook(format!("http://{at}/")), None, &message()).await;
        assert!(refused.failed.unwrap().why.contains("Connection refused"));
    }

    #[tokio::test]
    async fn a_failure_carries_retry_after() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (hook, message) = (hook(format!("http://{}/", listener.local_addr().unwrap())), message());
        let server = async {
            respond(listener.accept().await.unwrap().0, "429 Too Many Requests\r\nRetry-After: 60").await
        };
        let (_, delivery) = tokio::join!(server, send(&hook, None, &message));
        assert_eq!(delivery.failed.unwrap().retry_after, Some(Duration::from_secs(60)));
    }

    /// A self-signed certificate for 127.0.0.1, in a file.
    fn certificate(file: &Path) -> SslAcceptor {
        let key = PKey::from_rsa(Rsa::generate(2048).unwrap()).unwrap();
        let mut name = X509NameBuilder::new().unwrap();
        name.append_entry_by_nid(Nid::COMMONNAME, "chat").unwrap();
        let name = name.build();
        let mut builder = X509::builder().unwrap();
        builder.set_version(2).unwrap();
        builder.set_subject_name(&name).unwrap();
        builder.set_issuer_name(&name).unwrap();
        builder.set_pubkey(&key).unwrap();
        builder.set_not_before(&Asn1Time::days_from_now(0).unwrap()).unwrap();
        builder.set_not_after(&Asn1Time::days_from_now(1).unwrap()).unwrap();
        let names =
            SubjectAlternativeName::new().ip("127.0.0.1").build(&builder.x509v3_context(None, None)).unwrap();
        builder.append_extension(names).unwrap();
        builder.sign(&key, MessageDigest::sha256()).unwrap();
        let signed = builder.build();
        std::fs::write(file, signed.to_pem().unwrap()).unwrap();
        let mut acceptor = SslAcceptor::mozilla_intermediate_v5(SslMethod::tls()).unwrap();
        acceptor.set_certificate(&signed).unwrap();
        acceptor.set_private_key(&key).unwrap();
        acceptor.build()
    }

    #[tokio::test]
    async fn nothing_is_sent_to_a_server_with_an_untrusted_certificate() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("chat.crt");
        let acceptor = certificate(&file);
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let at = listener.local_addr().unwrap();
        let known = TlsConnect { authorities: Some(file), ..TlsConnect::default() };
        for (tls, is_notified) in [(None, false), (Some(known), true)] {
            let hook = Hook { tls, ..hook(format!("https://{at}/")) };
            let message = message();
            let server = async {
                let stream = listener.accept().await.unwrap().0;
                let mut stream = SslStream::new(Ssl::new(acceptor.context()).unwrap(), stream).unwrap();
                match Pin::new(&mut stream).accept().await {
                    Ok(()) => respond(stream, "200 OK").await,
                    Err(_) => String::new(),
                }
            };
            let (connected_reports, delivery) = tokio::join!(server, send(&hook, None, &message));
            assert_eq!(
                (delivery.failed.is_none(), connected_reports.contains("active")),
                (is_notified, is_notified),
                "{:?}",
                delivery.failed
            );
            if let Some(HookFailure { why, .. }) = delivery.failed {
                assert!(why.contains("the certificate of 127.0.0.1 is refused"), "{why}");
            }
        }
    }
}
