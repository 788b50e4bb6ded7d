use flate2::write::GzDecoder;

use super::*;

const GZIP: &str = "Accept-Encoding: br, GZIP;q=0.5";

/// Decodes pieces until there are `length` bytes.
fn decode(client: &mut Party, decoder: &mut GzDecoder<Vec<u8>>, length: usize) {
    while decoder.get_ref().len() < length {
        let piece = piece(client);
        assert!(!piece.is_empty());
        decoder.write_all(&piece).and_then(|()| decoder.flush()).unwrap();
    }
}

#[test]
fn a_pause_flushes_and_a_truncated_body_gets_no_checksum() {
    for_each_pair("http.compress = true", |pair| {
        let (mut client, mut decoder) = (pair.request(&head("GET /", GZIP)), GzDecoder::new(Vec::new()));
        let mut server = pair.accept().0;
        server.respond(200, "Content-Type: application/ld+json; charset=utf-8\r\n");
        expect(&client.head().head, "content-encoding: gzip|vary: accept-encoding");
        server.send("first");
        decode(&mut client, &mut decoder, 5);
        assert_eq!(decoder.get_ref(), b"first");
        server.close();
        client.expect_abort();
        assert!(decoder.finish().is_err());
    });
}

#[test]
fn an_encoder_serves_one_file_after_another() {
    let (root, body) = (tempfile::tempdir().unwrap(), numbers(400_000));
    std::fs::write(root.path().join("a.js"), &body).unwrap();
    for_each_pair(&format!("rule = [{{ files = {:?}, compress = true }}]", root.path()), |pair| {
        for count in 1..=2 {
            let (mut client, mut decoder) =
                (pair.request(&head("GET /a.js", GZIP)), GzDecoder::new(Vec::new()));
            expect(&client.head().head, "gzip|!content-length|!accept-ranges");
            for piece in std::iter::repeat_with(|| piece(&mut client)).take_while(|piece| !piece.is_empty()) {
                decoder.write_all(&piece).unwrap();
            }
            assert!(decoder.finish().unwrap() == body.as_bytes());
            assert!(pair.logged(count)[count - 1]["bytes_out"].as_u64().unwrap() < 200_000);
        }
    });
}

#[test]
fn responses_that_must_keep_their_bytes_stay_plain() {
    for_each_pair("http.compress = true", |pair| {
        for (accept, status, headers, texts) in [
            ("Accept-Encoding: gzip;q=0.0, *", 200, "Content-Type: text/html", "vary"),
            ("", 200, "Content-Type: text/html", "vary"),
            (GZIP, 206, "Content-Type: text/html", "vary"),
            (GZIP, 200, "Content-Type: image/png", "!vary"),
            (GZIP, 200, "Content-Type: text/event-stream", "!vary"),
            (GZIP, 200, "Content-Type: text/html|Content-Encoding: br", "!vary"),
            (GZIP, 200, "Content-Type: text/html|Cache-Control: public, No-Transform", "!vary"),
            (GZIP, 200, "Content-Type: text/html|Repr-Digest: sha-256=:AA==:", "!vary"),
        ] {
            expect(&heads(pair, &head("GET /", accept), status, headers).1, &format!("!gzip|{texts}"));
        }
    });
}

#[test]
fn the_server_gets_its_own_entity_tag_back() {
    for_each_pair("http.compress = true", |pair| {
        expect(
            &heads(pair, &head("HEAD /", GZIP), 200, "Content-Type: text/html|ETag: \"v\"").1,
            "etag: \"v-cygz\"|gzip",
        );
        expect(&heads(pair, &head("PUT /", "If-Match: \"v-cygz\""), 204, "").0, "if-match: \"v\"\r");
        let request = head("GET /", &format!("{GZIP}|If-None-Match: \"u\", W/\"v-cygz\""));
        let (at_server, at_client) = heads(pair, &request, 304, "ETag: \"v\"");
        expect(&at_server, "if-none-match: \"u\", w/\"v\"\r");
        expect(&at_client, "etag: \"v-cygz\"|vary|!gzip");
    });
}
