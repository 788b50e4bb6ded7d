//! A client of `h2` with any table and windows must get the responses that our server was given.

use bytes::Bytes;
use cygnet_traffic::http2::{BufferPool, Progress, ServerSession};
use h2::client::{Builder, Connection};
use tokio::io::DuplexStream;

use super::{Choices, Wire, fields_of_map, fields_of_text, poll, turn};

const NAMES: [&str; 6] = ["Date", "date", "ETag", "Set-Cookie", "X-A", "X-B"];

struct Pair {
    wire: Wire,
    client: Connection<DuplexStream, Bytes>,
    server: ServerSession,
    piece: usize,
}

impl Pair {
    fn exchange(&mut self) {
        assert!(poll(&mut self.client).is_none(), "the client has closed");
        let (output, progress) = turn(&mut self.server, &self.wire.read(), self.piece);
        assert!(matches!(progress, Progress::Idle | Progress::More), "{progress:?}");
        self.wire.write(&output);
        assert!(poll(&mut self.client).is_none(), "the client has closed");
    }
}

fn lines(choices: &mut Choices<'_>) -> Vec<u8> {
    let mut lines = Vec::new();
    for _ in 0..choices.below(6) {
        // Visible ASCII, and all bytes above it, which have the long Huffman codes.
        let byte = if choices.one_in(4) { choices.byte().max(b'!') } else { b'a' };
        let length = choices.pick(&[0, 1, 1, 2, 127, 128, 900, 3100]);
        let value = vec![if byte == 0x7f { b'b' } else { byte }; length];
        lines.extend([choices.pick(&NAMES).as_bytes(), b": ", &value, b"\r\n"].concat());
    }
    lines
}

pub(crate) fn compare(bytes: &[u8]) {
    let choices = &mut Choices(bytes);
    let (wire, socket) = Wire::new();
    let window = choices.pick(&[65_535, 1, 1000, 20_000]);
    let table = choices.pick(&[4096, 0, 100, 1 << 20]);
    let handshake = Builder::new().header_table_size(table).initial_window_size(window).handshake(socket);
    let (sender, client) = poll(handshake).expect("room").expect("a connection");
    let server = ServerSession::new(&BufferPool::default(), 100);
    let mut pair = Pair { wire, client, server, piece: choices.below(256) + 20 };
    pair.exchange();

    let (mut open, mut head) = (Vec::new(), Vec::new());
    for _ in 0..choices.below(6) {
        let (lines, trailer, status) = (lines(choices), lines(choices), choices.pick(&[200, 404, 418]));
        let fields = fields_of_text(&lines);
        let request = fields
            .iter()
            .fold(http::Request::get("/"), |request, (name, value)| request.header(&name[..], &value[..]));
        let (response, _) =
            sender.clone().send_request(request.body(()).expect("valid"), true).expect("a stream");
        pair.exchange();
        let slot = pair.server.accept(&mut head).expect("a request").slot;
        assert_eq!(fields_of_text(&head["GET / HTTP/1.1\r\n".len()..]), fields);

        let mut stream = pair.server.stream(slot).expect("accepted");
        assert_eq!(
            stream.send_head(&[format!("HTTP/1.1 {status} \r\n").as_bytes(), &lines].concat(), false),
            Ok(())
        );
        let mut data = Vec::new();
        for _ in 0..choices.below(4) {
            let chunk = vec![choices.byte(); choices.below(256) * window as usize / 128];
            stream.send_data(&chunk);
            data.extend(chunk);
        }
        stream.send_end(&trailer);
        pair.exchange();
        let (got, body) = poll(response).expect("a response").expect("a valid one").into_parts();
        assert_eq!((got.status.as_u16(), fields_of_map(&got.headers)), (status, fields));
        open.push((body, Bytes::from(data), fields_of_text(&trailer)));
    }
    for round in 0.. {
        open.retain_mut(|(body, expected, trailer)| {
            while let Some(Some(data)) = poll(body.data()) {
                let data = data.expect("no reset");
                assert!(data == expected.split_to(data.len()));
                body.flow_control().release_capacity(data.len()).expect("received");
            }
            let Some(got) = poll(body.trailers()) else { return true };
            assert_eq!(
                (expected.len(), &fields_of_map(&got.expect("no reset").unwrap_or_default())),
                (0, &*trailer)
            );
            false
        });
        if open.is_empty() {
            return;
        }
        assert!(round < 200, "a response is stalled");
        pair.exchange();
    }
}
